//! Decides whether a committed denial may have missed a certificate, so that its fence would prove too little.
//!
//! Commands, fence queries and fence events all use this decision.

use std::collections::BTreeSet;

use revoq_credentials::{
    Authority, AuthorityName, Certificate, DeviceName, Feature, Millis, Revision, Selector, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::{DenialTarget, aliases};
use crate::authorities::past_rules;
use crate::cluster::epoch;
use crate::compat::may_be_recovered;
use crate::compat::plan::{denied_only_in_format_4, misses_successors};
use crate::query;
use crate::query::future_dates::{self, FutureDate};

/// A reason why a denial may have missed a certificate.
#[derive(Debug)]
pub enum DenialDoubt {
    /// Before format 4, only a predecessor's row passes a denial on to its successors.
    Successors,
    /// A suspension by time of issue preceded the migration, which does not apply it to successors.
    EarlySuspensionByTime,
    /// Before format 4, broker nodes deny issued certificates by fingerprint, which only a row provides.
    LostCertificates,
    /// Before format 4, these certificates are not matched to their denied issuers.
    UnmatchedIssuers(Vec<Certificate>),
    /// See [`spared_by_upgrade`](query::lineages::spared_by_upgrade).
    SparedByUpgrade(Vec<(String, u64)>),
    /// The change preceded the migration, and its audit entries were pruned.
    Pruned,
    /// See [`epoch::unconfirmed_rules`].
    LostRegistrations(Vec<Authority>),
    /// See [`epoch::unconfirmed_issuers`].
    UnconfirmedIssuers(Vec<Authority>),
    /// See [`epoch::unknown_issuers`].
    UnknownIssuers(Vec<(epoch::UnknownIssuer, AuthorityName)>),
    /// See [`epoch::has_later_rule`].
    LaterRule,
    /// See [`epoch::has_later_issuer`].
    LaterIssuer,
    /// The denial may have selected the lost registrations of these devices. It does not select their new ones.
    Aliases(BTreeSet<(TenantName, DeviceName)>),
    /// See [`future_dates`].
    FutureDate(FutureDate),
}

/// Whether a denial at `revision` can be in doubt or await the migration. A replica that has not applied the revision
/// can tell too, because a recovery reaches it in its first snapshot, unless the denial is [by time](DenialTarget::is_by_time).
pub fn may_be_in_doubt(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(query::migration_end(reader)?.is_none_or(|end| revision < end)
        || !query::lineages::gaps(reader)?.is_empty()
        || future_dates::missed_at(reader, None, revision)?.is_some())
}

/// The doubts about the denial of `targets` at `revision`. If it [depends](depends_on_migration) on a running
/// migration, or [awaits templates](awaited_templates), they are incomplete. See [`may_be_recovered`] for `searched`.
pub fn denial_doubts(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    revision: Revision,
    now: Millis,
    searched: &mut u64,
) -> Result<Vec<DenialDoubt>, ReadError> {
    let (mut doubts, is_early) = (Vec::new(), query::precedes_migration(reader, revision)?);
    if is_early {
        doubts = doubts_of_format_3(reader, targets, searched)?;
    }
    // Only the denial of a device in format 4 reaches a certificate that is registered afterwards.
    let is_of_devices = !is_early
        && targets.iter().all(|target| {
            !matches!(
                target,
                DenialTarget::Selected(Selector::Label { .. } | Selector::IssuedBefore { .. }, _)
                    | DenialTarget::Pruned(_)
            )
        });
    for scope in scopes_by_registration(targets) {
        let rules = epoch::unconfirmed_rules(reader, scope)?;
        if !rules.is_empty() {
            doubts.push(DenialDoubt::LostRegistrations(rules));
        } else if !is_of_devices && epoch::has_later_rule(reader, scope, revision)? {
            doubts.push(DenialDoubt::LaterRule);
        }
    }
    if !matches!(doubts.last(), Some(DenialDoubt::LostRegistrations(_))) {
        doubts.extend(doubt_of_issuers(reader, targets, revision)?);
    }
    let devices = aliases::missed_devices(reader, targets, revision)?;
    doubts.extend((!devices.is_empty()).then_some(DenialDoubt::Aliases(devices)));
    for target in targets {
        doubts.extend(missed_date(reader, target, revision, now)?.map(DenialDoubt::FutureDate));
    }
    Ok(doubts)
}

/// A date that was in the future at `revision`. A dry run and a denial before format 4 leave no record, so they are
/// evaluated as of `now`.
fn missed_date(
    reader: &dyn Reader,
    target: &DenialTarget,
    revision: Revision,
    now: Millis,
) -> Result<Option<FutureDate>, ReadError> {
    match target {
        DenialTarget::Selected(selector @ Selector::IssuedBefore { tenant, time, .. }, _) => {
            let recorded =
                future_dates::missed_at(reader, Some(tenant), revision)?.filter(|date| *time <= date.time);
            let is_dry_run = query::audit_at(reader, revision, 1)?.is_empty();
            if recorded.is_none() && !is_dry_run && !query::precedes_migration(reader, revision)? {
                return Ok(None);
            }
            Ok(future_dates::missed_by(reader, selector, now, &query::lineages::gaps(reader)?)?.or(recorded))
        }
        DenialTarget::Pruned(scope) => future_dates::missed_at(reader, scope.as_ref(), revision),
        _ => Ok(None),
    }
}

/// The doubt that arises if a recovery may have lost the path from one authority to another.
fn doubt_of_issuers(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    revision: Revision,
) -> Result<Option<DenialDoubt>, ReadError> {
    let mut paths = Vec::new();
    for (tenant, upper) in BTreeSet::from_iter(targets.iter().filter_map(DenialTarget::by_path)) {
        let authority = upper.map(|name| query::authority(reader, tenant, name)).transpose()?.flatten();
        paths.extend(authority.is_none_or(|of| of.sealed_key.is_none()).then_some((tenant, upper)));
    }
    for scope in scopes_by_template(targets).into_iter().chain(paths.iter().map(|(tenant, _)| Some(*tenant)))
    {
        let found = epoch::unknown_issuers(reader, scope, Some(revision))?;
        if !found.is_empty() {
            return Ok(Some(DenialDoubt::UnknownIssuers(found)));
        }
    }
    for scope in scopes_by_template(targets) {
        let found = epoch::unconfirmed_issuers(reader, scope, None, Some(revision))?;
        if let Some(first) = found.first()
            && (matches!(targets, [DenialTarget::Pruned(_)]) || past_rules::differ(reader, &first.tenant)?)
        {
            return Ok(Some(DenialDoubt::UnconfirmedIssuers(found)));
        }
    }
    for (tenant, upper) in paths {
        let found = epoch::unconfirmed_issuers(reader, Some(tenant), upper, Some(revision))?;
        if !found.is_empty() {
            return Ok(Some(DenialDoubt::UnconfirmedIssuers(found)));
        }
        // A device can have chains to two authorities that both predate the recovery.
        let rules = epoch::possibly_below(reader, &epoch::unconfirmed_rules(reader, Some(tenant))?, upper)?;
        if !rules.is_empty() {
            return Ok(Some(DenialDoubt::LostRegistrations(rules)));
        }
        if epoch::has_later_issuer(reader, Some(tenant), revision)? {
            return Ok(Some(DenialDoubt::LaterIssuer));
        }
    }
    if let [DenialTarget::Pruned(scope)] = targets
        && epoch::has_later_issuer(reader, scope.as_ref(), revision)?
    {
        return Ok(Some(DenialDoubt::LaterIssuer));
    }
    Ok(None)
}

/// An authority whose new templates must be applied before the denial of `targets` can be assessed.
pub fn awaited_templates(
    reader: &dyn Reader,
    targets: &[DenialTarget],
) -> Result<Option<Authority>, ReadError> {
    let mut found =
        scopes_by_template(targets).into_iter().map(|scope| query::next_alias_update(reader, scope));
    found.find_map(Result::transpose).transpose()
}

/// Like [`scopes_by_registration`], but only for the names and labels that templates derive.
fn scopes_by_template(targets: &[DenialTarget]) -> BTreeSet<Option<&TenantName>> {
    scopes_by_registration(targets.iter().filter(|target| !target.is_by_time()))
}

/// The tenants in which `targets` may select certificates by their registration. `None` stands for all.
fn scopes_by_registration<'a>(
    targets: impl IntoIterator<Item = &'a DenialTarget>,
) -> BTreeSet<Option<&'a TenantName>> {
    let scopes = targets.into_iter().filter_map(|target| match target {
        DenialTarget::Pruned(scope) => Some(scope.as_ref()),
        _ => target.by_registration().map(Some),
    });
    scopes.collect()
}

/// The doubts about a denial that precedes the migration to format 4.
fn doubts_of_format_3(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    searched: &mut u64,
) -> Result<Vec<DenialDoubt>, ReadError> {
    let (mut doubts, is_unmigrated) = (Vec::new(), !query::derives_denials(reader)?);
    if let [DenialTarget::Pruned(_)] = targets {
        let may_have_missed = is_unmigrated
            || query::is_in_use(reader, Feature::Renewal)?
            || query::is_in_use(reader, Feature::Restore)?;
        return Ok(Vec::from_iter(may_have_missed.then_some(DenialDoubt::Pruned)));
    }
    if misses_successors(reader, targets)? {
        doubts.push(match targets {
            [DenialTarget::Selected(Selector::IssuedBefore { .. }, _)] => DenialDoubt::EarlySuspensionByTime,
            _ => DenialDoubt::Successors,
        });
    }
    if is_unmigrated && targets.iter().any(DenialTarget::is_indirect) && may_be_recovered(reader, searched)? {
        doubts.push(DenialDoubt::LostCertificates);
    }
    for tenant in BTreeSet::from_iter(targets.iter().filter_map(DenialTarget::by_issuer)) {
        if is_unmigrated {
            let missed = denied_only_in_format_4(reader, tenant)?;
            doubts.extend((!missed.is_empty()).then_some(DenialDoubt::UnmatchedIssuers(missed)));
        } else if may_be_exempt(reader, tenant, targets)? {
            let spared = query::lineages::spared_by_upgrade(reader, Some(tenant))?;
            doubts.extend((!spared.is_empty()).then_some(DenialDoubt::SparedByUpgrade(spared)));
        }
    }
    Ok(doubts)
}

/// Whether the migration may have exempted one of the targets.
fn may_be_exempt(
    reader: &dyn Reader,
    tenant: &TenantName,
    targets: &[DenialTarget],
) -> Result<bool, ReadError> {
    let [DenialTarget::Selected(authority, _)] = targets else { return Ok(true) };
    Ok(query::lineages::exemption(reader, tenant, &authority.to_string())?
        .is_some_and(|of| of.is_from_upgrade))
}

/// Whether the migration to format 4 may apply an earlier denial of `targets` to more certificates. The command and
/// the fence of such a denial wait for the migration. See [`may_be_recovered`] for `searched`.
pub fn depends_on_migration(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    searched: &mut u64,
) -> Result<bool, ReadError> {
    if targets.iter().any(|target| matches!(target, DenialTarget::Pruned(_)) || target.by_issuer().is_some())
    {
        return Ok(true);
    }
    if !targets.iter().any(DenialTarget::is_indirect) {
        return Ok(false);
    }
    // A running migration may not have found every gap yet.
    Ok(!query::lineages::gaps(reader)?.is_empty()
        || (!query::has_format_4(reader)? && may_be_recovered(reader, searched)?))
}

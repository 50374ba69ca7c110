//! Decides whether a committed denial may have missed a certificate, so that its fence would prove too little.
//!
//! Commands, fence queries and fence events all use this decision.

use std::collections::BTreeSet;

use revoq_credentials::{
    AuditEntry, Authority, Certificate, CrlSourceName, Feature, Revision, RevocationReason, RevokedSerial,
    Selector, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use crate::cluster::epoch;
use crate::command::Operation;
use crate::compat::plan::{denied_only_in_format_4, misses_successors};
use crate::compat::{may_be_recovered, replay};
use crate::limits::PAGE_SIZE_MAX;
use crate::query;

/// The credentials that a change denies.
#[derive(Debug, Clone)]
pub enum DenialTarget {
    /// Those that a suspension, revocation or deletion selects.
    Selected(Selector, Transition),
    /// The certificate with an unregistered serial number, and those below it.
    Serial(RevokedSerial),
    /// Those that a CRL source lists or locks out.
    Crl(TenantName, CrlSourceName),
}

/// A reason why a denial may have missed a certificate.
#[derive(Debug)]
pub enum DenialDoubt {
    /// Before format 4, only a predecessor's row passes a denial on to its successors.
    Successors,
    /// Before format 4, broker nodes deny issued certificates by fingerprint, which only a row provides.
    LostCertificates,
    /// Before format 4, these certificates are not matched to their denied issuers.
    UnmatchedIssuers(Vec<Certificate>),
    /// See [`spared_by_upgrade`](query::lineages::spared_by_upgrade).
    SparedByUpgrade(Vec<(String, u64)>),
    /// See [`epoch::unconfirmed_rules`].
    LostRegistrations(Vec<Authority>),
}

impl DenialTarget {
    /// Returns `None` if the operation is not a denial of a selection or a serial number.
    pub fn of(operation: &Operation) -> Option<DenialTarget> {
        match operation {
            Operation::Transition { transition: Transition::Reactivate, .. } => None,
            Operation::Transition { selector, transition, .. } => {
                Some(DenialTarget::Selected(selector.clone(), *transition))
            }
            Operation::RevokeSerial { serial, .. } | Operation::RevokeUnseenSerial { serial, .. } => {
                Some(DenialTarget::Serial(serial.clone()))
            }
            _ => None,
        }
    }

    /// The targets of the command at `revision`, according to the audit log.
    pub fn at(reader: &dyn Reader, revision: Revision) -> Result<Vec<DenialTarget>, ReadError> {
        let mut after = query::last_audit_where(reader, |entry| entry.revision < revision)?;
        let (mut targets, mut limit) = (Vec::new(), 2);
        loop {
            let page = query::audit(reader, after, limit)?;
            for entry in &page {
                if entry.revision != revision {
                    return Ok(targets);
                }
                targets.extend(DenialTarget::from_audit(reader, entry)?);
            }
            let Some(last) = page.last() else { return Ok(targets) };
            // Only a batch has many entries.
            (after, limit) = (last.number, PAGE_SIZE_MAX);
        }
    }

    fn from_audit(reader: &dyn Reader, entry: &AuditEntry) -> Result<Option<DenialTarget>, ReadError> {
        let Some((tenant, name)) = crl_source(entry) else {
            let operation = replay::action_for(entry).ok().and_then(|action| action.operation);
            return Ok(operation.as_ref().and_then(DenialTarget::of));
        };
        let is_denial = entry.action == "crl.import"
            || query::crls::source(reader, &tenant, &name)?.is_some_and(|source| source.is_locked_out);
        Ok(is_denial.then_some(DenialTarget::Crl(tenant, name)))
    }

    /// Whether it includes certificates that the change does not name: those of a device, or successors.
    fn is_indirect(&self) -> bool {
        use Selector::*;
        match self {
            DenialTarget::Selected(Device { .. } | Label { .. } | IssuedBefore { .. }, _)
            | DenialTarget::Crl(..) => true,
            DenialTarget::Selected(Id(_) | Fingerprint(_) | Serial { .. } | Authority { .. }, transition) => {
                *transition != Transition::Revoke(RevocationReason::Superseded)
            }
            DenialTarget::Serial(serial) => serial.reason != RevocationReason::Superseded,
            DenialTarget::Selected(Tenant(_) | Password { .. } | Token(_) | DeviceTokens { .. }, _) => false,
        }
    }

    /// The tenant in which certificates are selected by something that only their registration states.
    fn by_registration(&self) -> Option<&TenantName> {
        match self {
            DenialTarget::Selected(
                Selector::Device { tenant, .. }
                | Selector::Label { tenant, .. }
                | Selector::IssuedBefore { tenant, .. },
                _,
            ) => Some(tenant),
            _ => None,
        }
    }

    /// The tenant in which certificates are selected by their issuer.
    fn by_issuer(&self) -> Option<&TenantName> {
        match self {
            DenialTarget::Selected(Selector::Authority { tenant, .. }, _)
            | DenialTarget::Serial(RevokedSerial { tenant, .. })
            | DenialTarget::Crl(tenant, _) => Some(tenant),
            DenialTarget::Selected(..) => None,
        }
    }
}

/// Whether a denial at `revision` can be in doubt or await the migration. A replica that has not applied the revision
/// can tell too, because a recovery reaches it in its first snapshot.
pub fn may_be_in_doubt(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(query::migration_end(reader)?.is_none_or(|end| revision < end)
        || !query::lineages::gaps(reader)?.is_empty())
}

/// The doubts about the denial of `targets` at `revision`. They are incomplete while the migration to format 4
/// runs. See [`may_be_recovered`] for `searched`.
pub fn denial_doubts(
    reader: &dyn Reader,
    targets: &[DenialTarget],
    revision: Revision,
    searched: &mut u64,
) -> Result<Vec<DenialDoubt>, ReadError> {
    let (is_early, is_unmigrated) = (precedes_migration(reader, revision)?, !query::derives_denials(reader)?);
    let mut doubts = Vec::new();
    if (is_early || is_unmigrated) && misses_successors(reader, targets)? {
        doubts.push(DenialDoubt::Successors);
    }
    if is_unmigrated && targets.iter().any(DenialTarget::is_indirect) && may_be_recovered(reader, searched)? {
        doubts.push(DenialDoubt::LostCertificates);
    }
    for tenant in BTreeSet::from_iter(targets.iter().filter_map(DenialTarget::by_issuer)) {
        if is_unmigrated {
            let missed = denied_only_in_format_4(reader, tenant)?;
            doubts.extend((!missed.is_empty()).then_some(DenialDoubt::UnmatchedIssuers(missed)));
        } else if is_early {
            let spared = query::lineages::spared_by_upgrade(reader, Some(tenant))?;
            doubts.extend((!spared.is_empty()).then_some(DenialDoubt::SparedByUpgrade(spared)));
        }
    }
    for tenant in BTreeSet::from_iter(targets.iter().filter_map(DenialTarget::by_registration)) {
        let rules = epoch::unconfirmed_rules(reader, Some(tenant))?;
        doubts.extend((!rules.is_empty()).then_some(DenialDoubt::LostRegistrations(rules)));
    }
    Ok(doubts)
}

/// The end of the migration to format 4, if the fence of `revision` must [wait for it](query::unfenced_migration).
/// Of the changes before the migration, only the denials that it can complete must wait.
pub fn awaited_migration(reader: &dyn Reader, revision: Revision) -> Result<Option<Revision>, ReadError> {
    let end = query::unfenced_migration(reader, revision)?;
    if end.is_none() || !precedes_migration(reader, revision)? {
        return Ok(end);
    }
    let was_recovered = !query::lineages::gaps(reader)?.is_empty();
    let is_completed =
        |target: &DenialTarget| target.by_issuer().is_some() || (was_recovered && target.is_indirect());
    Ok(if DenialTarget::at(reader, revision)?.iter().any(is_completed) { end } else { None })
}

fn precedes_migration(reader: &dyn Reader, revision: Revision) -> Result<bool, ReadError> {
    Ok(query::in_use_since(reader, Feature::DerivedDenials)?.is_none_or(|since| revision < since))
}

/// The source of a successful import, lockout or change of configuration.
fn crl_source(entry: &AuditEntry) -> Option<(TenantName, CrlSourceName)> {
    let is_relevant = matches!(entry.action.as_str(), "crl.import" | "crl.lockout" | "crl.source");
    let name =
        entry.subject.strip_prefix("revocation list ").filter(|_| is_relevant && entry.outcome == "ok");
    let (tenant, name) = name?.split_once('/')?;
    Some((tenant.parse().ok()?, name.parse().ok()?))
}

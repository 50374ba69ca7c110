//! Keeps a denial from reporting success while it may miss a certificate.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use revoq_consensus::StateReader;
use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{Authority, Feature, FirstUse, Revision, TenantName};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::ACTOR;
use revoq_rows::{ReadError, Reader};
use revoq_state::cluster::epoch;
use revoq_state::plan::{self, DenialDoubt, DenialTarget};
use revoq_state::query::future_dates::FutureDate;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;
use crate::admin::certificates::serials::format_certificates;
use crate::admin::cluster::warnings::format_truncated_list;

const LATER_ISSUER: &str = "it followed a recovery and a CA became known later, so it may have missed the \
    certificates below that CA; repeat it";

/// The extent to which the fence of a denial proves it.
#[derive(Default)]
pub(crate) struct DenialAssessment {
    pub(crate) doubts: Vec<DenialDoubt>,
    /// The end of the migration to format 4 if that may have extended the denial, and otherwise zero. A revision that
    /// stands for the denial, such as that of a repeat, must not be lower.
    pub(crate) extended_at: Revision,
}

impl AdminOperations {
    /// Assesses a denial that was committed at `revision`. First finishes a running migration and applies new first-use
    /// templates, if the denial depends on them. For a dry run, the doubts are those that the current state shows.
    #[boxed]
    pub(crate) async fn assess_denial(
        &self,
        targets: Vec<DenialTarget>,
        revision: Revision,
        dry_run: bool,
    ) -> Result<DenialAssessment, Error> {
        let mut state = self.state.stale_read()?;
        let revision = if dry_run { Revision(state.applied() + 1) } else { revision };
        if targets.is_empty()
            || !(plan::may_be_in_doubt(&state, revision)? || targets.iter().any(DenialTarget::is_by_time))
            || (dry_run && self.needs_migration(&targets, true).await?)
        {
            return Ok(DenialAssessment::default());
        }
        if !dry_run {
            drop(state);
            state = Box::pin(self.await_migration(revision, targets.clone())).await?;
            while let Some(authority) = plan::awaited_templates(&state, &targets)? {
                drop(state);
                self.cluster.apply_templates(&authority).await?;
                state = self.state.read().await?;
            }
        }
        let fencing = Arc::clone(&self.fencing);
        run_blocking(move || {
            let extended_at = match query::migration_end(&state)? {
                Some(end) if revision < end && fencing.depends_on_migration(&state, &targets)? => end,
                _ => Revision(0),
            };
            Ok(DenialAssessment { doubts: fencing.doubts(&state, &targets, revision)?, extended_at })
        })
        .await
    }

    /// The targets of a committed change within `scope`. Returns none if the change cannot be in doubt.
    pub(super) async fn targets_to_assess(
        &self,
        revision: Revision,
        scope: Option<TenantName>,
    ) -> Result<Vec<DenialTarget>, Error> {
        if !plan::may_be_in_doubt(&self.state.stale_read()?, revision)? {
            return Ok(Vec::new());
        }
        let state = self.state.including(revision).await?;
        run_blocking(move || Ok(DenialTarget::at(&state, revision, scope.as_ref())?)).await
    }

    /// Returns a revision whose fence covers every change so far. It is not that of a denial, which may be in doubt.
    pub(crate) async fn covering_revision(&self, permit: AuthorizationProof<'_>) -> Result<Revision, Error> {
        let latest = Revision(self.read(permit).await?.applied());
        if self.targets_to_assess(latest, None).await?.is_empty() {
            return Ok(latest);
        }
        // Every release accepts this command, and it changes nothing.
        let empty = Operation::RecordUsage { used: Vec::new(), time: self.now() };
        Ok(self.cluster.propose(ACTOR, empty).await??.revision)
    }

    /// Returns a state that includes `revision`, and in which no migration is running that can extend its denial.
    async fn await_migration(
        &self,
        revision: Revision,
        targets: Vec<DenialTarget>,
    ) -> Result<StateReader, Error> {
        let state = self.state.including(revision).await?;
        if !query::is_migrating(&state)? {
            return Ok(state);
        }
        let fencing = Arc::clone(&self.fencing);
        let check = move || Ok((!fencing.depends_on_migration(&state, &targets)?).then_some(state));
        if let Some(unaffected) = run_blocking(check).await? {
            return Ok(unaffected);
        }
        self.cluster.migrate_to_format_4().await?;
        self.state.stale_read()
    }
}

/// Turns doubts into an error, or into the warnings of a dry run.
pub(crate) fn withhold_success(doubts: &[DenialDoubt], dry_run: bool) -> Result<Vec<String>, Error> {
    let reasons: Vec<_> = doubts.iter().map(describe).collect();
    if dry_run || reasons.is_empty() {
        return Ok(reasons);
    }
    Err(Error::Precondition(format!("the change is committed, but {}", reasons.join(". Also, "))))
}

/// The doubts that `cluster status` reports.
pub(crate) fn status_warnings(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<String>, ReadError> {
    let mut warnings = Vec::new();
    if query::has_format_4(reader)? {
        let spared = query::lineages::spared_by_upgrade(reader, scope)?;
        warnings.extend((!spared.is_empty()).then(|| describe(&DenialDoubt::SparedByUpgrade(spared))));
    } else if query::is_in_use(reader, Feature::Renewal)? {
        let text = "denials of CAs, also by a CRL, do not reach renewed certificates from other authorities until \
                    every node is upgraded and the data is migrated";
        warnings.push(text.to_owned());
    }
    let rules = epoch::unconfirmed_rules(reader, scope)?;
    warnings.extend((!rules.is_empty()).then(|| describe(&DenialDoubt::LostRegistrations(rules))));
    warnings.extend(issuer_warnings(reader, scope)?);
    warnings.extend(query::next_alias_update(reader, scope)?.as_ref().map(awaited_templates_warning));
    Ok(warnings)
}

/// Lists the authorities whose issuers need a confirmation.
pub(crate) fn issuer_warnings(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<String>, ReadError> {
    let (found, unknown) = (
        epoch::unconfirmed_issuers(reader, scope, None, None)?,
        epoch::unknown_issuers(reader, scope, None)?,
    );
    let doubts = [
        (!found.is_empty()).then_some(DenialDoubt::UnconfirmedIssuers(found)),
        (!unknown.is_empty()).then_some(DenialDoubt::UnknownIssuers(unknown)),
    ];
    Ok(doubts.iter().flatten().map(describe).collect())
}

/// States that the new first-use templates of an authority are still being applied.
fn awaited_templates_warning(Authority { tenant, name, .. }: &Authority) -> String {
    format!(
        "the leader is still applying the first-use templates of authority {tenant}/{name}; until it has finished, \
         a denial by device or label in that tenant takes effect at once, but its command waits and can time out"
    )
}

fn describe(doubt: &DenialDoubt) -> String {
    match doubt {
        DenialDoubt::Successors => "the denial does not reach the certificates that devices have obtained by \
            renewal, because not every node is upgraded or the upgrade is not final; deny those devices, or finish \
            the upgrade and then deny again each CA that `revoqctl cluster status` lists"
            .to_owned(),
        DenialDoubt::EarlySuspensionByTime => "a suspension by time of issue misses the certificates that devices \
            have obtained by renewal, unless the upgrade to 0.4.0 was final by then; repeat it after the upgrade"
            .to_owned(),
        DenialDoubt::Pruned => "it preceded the end of the upgrade to 0.4.0 and its audit entry was pruned, so it is \
            unknown whether it missed a certificate; if it was a denial, repeat it after the upgrade"
            .to_owned(),
        DenialDoubt::LaterRule => "it followed a recovery and a first-use rule was confirmed later, so it may have \
            missed a lost registration; if it was a denial, repeat it"
            .to_owned(),
        DenialDoubt::FutureDate(date) => describe_future_date(*date),
        DenialDoubt::LaterIssuer => LATER_ISSUER.to_owned(),
        DenialDoubt::Aliases(devices) => format!(
            "it may have selected a registration that a recovery lost, and it misses the new registration, which has \
            another device name, label or time. Deny these devices in the same way or revoke them, and repeat the \
            denial: {}",
            format_truncated_list(devices.iter().map(|(tenant, device)| format!("{tenant}/{device}")))
        ),
        DenialDoubt::LostCertificates => "the denial does not reach any certificate that was lost in a restore or \
            forced recovery, so a device may still connect; upgrade every node, run `revoqctl cluster \
            finalize-upgrade`, and repeat the denial"
            .to_owned(),
        DenialDoubt::UnmatchedIssuers(missed) => format!(
            "until every node is upgraded and the state is migrated, denials by issuer miss {}: suspend or revoke \
             those by id, or finish the upgrade, and then repeat the denial",
            format_certificates(missed.iter())
        ),
        DenialDoubt::SparedByUpgrade(spared) => format!(
            "these were denied before the upgrade to 0.4.0, and the renewed certificates that descend from them \
             are still accepted: {}. Revoke each CA again, with `--reason superseded` to keep those \
             certificates, or with another reason to cut them. A suspension can be repeated instead",
            format_truncated_list(spared.iter().map(|(subject, count)| format!("{subject} ({count})")))
        ),
        DenialDoubt::UnconfirmedIssuers(authorities) => format!(
            "these authorities were trusted, or got manual registrations, after a recovery that may have lost \
             registrations of their certificates by another authority: {}. \
             Denials can fail, and their older certificates can be rejected. Trust any \
             intermediate or cross-certificate that also places their device certificates below another authority, \
             run `revoqctl authority confirm-issuers NAME` for each, and repeat any denial that failed",
            format_truncated_list(authorities.iter().map(|of| format!("{}/{}", of.tenant, of.name)))
        ),
        DenialDoubt::UnknownIssuers(issuers) => format!(
            "a recovery may have lost first-use registrations of certificates that you have since registered below no \
             authority, so denials cannot be confirmed. Trust each intermediate that places such a certificate below an \
             authority, run this command, and repeat any denial that failed: {}",
            format_truncated_list(issuers.iter().map(|(epoch::UnknownIssuer { tenant, name, .. }, authority)| {
                format!("`revoqctl authority confirm-issuers {authority} --tenant {tenant}` (first issuer: {name:?})")
            }))
        ),
        DenialDoubt::LostRegistrations(rules) => format!(
            "a denial by device, label, time or issuer cannot be confirmed: a recovery may have lost registrations, and \
             these authorities accept such a certificate as a new one, or have done so: {}. Register again or \
             revoke the lost certificates that you had registered manually, trust any lost CA or \
             cross-certificate, run `revoqctl authority registration \
             NAME MODE` for each authority with the listed mode, and repeat any denial that failed. If the recovery \
             lost a change of a rule's templates, or you have replaced them since with release 0.3.0 or earlier, \
             give those templates first",
            format_truncated_list(rules.iter().map(|Authority { tenant, name, first_use, .. }| {
                format!("{tenant}/{name} ({})", FirstUse::kind(first_use.as_ref()))
            }))
        ),
    }
}

fn describe_future_date(FutureDate { time, certificate }: FutureDate) -> String {
    let (subject, alternative) = match certificate {
        Some(id) => (
            format!("certificate {id}"),
            format!(", or first revoke those certificates by ID if there are fewer than {PAGE_SIZE_MAX}"),
        ),
        None => ("a recovery".to_owned(), String::new()),
    };
    format!(
        "it may miss certificates from a period in which cluster time was ahead: {subject} is dated {time}. \
         Repeat it with a cutoff after that date{alternative}"
    )
}

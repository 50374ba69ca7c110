//! Keeps a denial from reporting success while it may miss a certificate.

use std::sync::Arc;

use revoq_consensus::StateReader;
use revoq_credentials::{Authority, Feature, FirstUse, Revision, TenantName};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::cluster::epoch;
use revoq_state::plan::{self, DenialDoubt, DenialTarget};
use revoq_state::query;

use crate::admin::AdminOperations;
use crate::admin::certificates::serials::format_certificates;
use crate::admin::cluster::warnings::format_truncated_list;

impl AdminOperations {
    /// The doubts about a denial that was committed at `revision`. Finishes a running migration first, if the denial
    /// depends on it. For a dry run, these are the doubts that the current state shows.
    pub(crate) async fn doubts(
        &self,
        targets: Vec<DenialTarget>,
        revision: Revision,
        dry_run: bool,
    ) -> Result<Vec<DenialDoubt>, Error> {
        let mut state = self.state.stale_read()?;
        let revision = if dry_run { Revision(state.applied() + 1) } else { revision };
        if targets.is_empty()
            || !plan::may_be_in_doubt(&state, revision)?
            || (dry_run && self.needs_migration(&targets, true).await?)
        {
            return Ok(Vec::new());
        }
        if !dry_run {
            drop(state);
            (state, _) = self.settle(self.state_at(revision).await?, targets.clone()).await?;
        }
        let fencing = Arc::clone(&self.fencing);
        run_blocking(move || Ok(fencing.doubts(&state, &targets, revision)?)).await
    }

    /// Returns a state that includes `revision`.
    pub(super) async fn state_at(&self, revision: Revision) -> Result<StateReader, Error> {
        let state = self.state.stale_read()?;
        // The local state keeps a round trip out of the fence time.
        if state.applied() < revision.0 { self.state.read().await } else { Ok(state) }
    }

    /// Finishes a running migration to format 4 if the denial of `targets` depends on it. Returns the state afterwards,
    /// and whether the denial depends on a migration that has begun.
    pub(super) async fn settle(
        &self,
        state: StateReader,
        targets: Vec<DenialTarget>,
    ) -> Result<(StateReader, bool), Error> {
        let fencing = Arc::clone(&self.fencing);
        let check = move || {
            let depends =
                query::derives_denials(&state)? && fencing.depends_on_migration(&state, &targets)?;
            Ok((state, depends))
        };
        let (state, depends) = run_blocking(check).await?;
        if !depends || query::has_format_4(&state)? {
            return Ok((state, depends));
        }
        drop(state);
        self.cluster.migrate_to_format_4().await?;
        Ok((self.state.stale_read()?, true))
    }

    /// Raises a revision that stands for earlier denials to the end of the migration, which may have extended them.
    pub(crate) fn covering_migration(&self, revision: Revision) -> Result<Revision, Error> {
        Ok(query::migration_end(&self.state.stale_read()?)?.map_or(revision, |end| end.max(revision)))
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
    Ok(warnings)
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
            missed a lost registration; if it was a denial by label or time, repeat it"
            .to_owned(),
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
        DenialDoubt::LostRegistrations(rules) => format!(
            "a denial by device, label or time cannot be confirmed: a recovery may have lost registrations, and \
             these authorities accept such a certificate as a new one, or have done so: {}. Register again or \
             revoke the lost certificates that you had registered manually, run `revoqctl authority registration \
             NAME MODE` for each authority with the listed mode, and repeat any denial that failed",
            format_truncated_list(rules.iter().map(|Authority { tenant, name, first_use, .. }| {
                format!("{tenant}/{name} ({})", FirstUse::kind(first_use.as_ref()))
            }))
        ),
    }
}

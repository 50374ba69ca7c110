//! The setting `revocation_threshold`, which keeps a slip from revoking a fleet.
//!
//! The count comes from a dry run just before the commit, so it misses credentials that are added in between.

use std::collections::HashSet;

use revoq_api::{AuthenticatedCaller, has_role};
use revoq_consensus::StateReader;
use revoq_credentials::settings::table::REVOCATION_THRESHOLD;
use revoq_credentials::x509::{CertificateSummary, name_id};
use revoq_credentials::{Fingerprint, Revision, Role, Selector, Serial, TenantName, Transition};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::{AppliedCommand, Command, Operation, plan, query};

use super::successors;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

const UNUSED_COUNT: &str = "the expected count was not checked, because this change can be undone";

/// The credentials that a request selects.
#[derive(Default)]
struct Reach {
    /// Those that it revokes or deletes.
    changed: u64,
    unchanged: u64,
}

impl Reach {
    /// A request that repeats an earlier or interrupted one changes fewer credentials than it states.
    fn is_expected(&self, count: u64) -> bool {
        self.changed == 0 || (self.changed..=self.changed + self.unchanged).contains(&count)
    }

    fn add(
        &mut self,
        reader: &dyn Reader,
        operation: &Operation,
        applied: &AppliedCommand,
    ) -> Result<(), Error> {
        // The commit reports a refusal.
        let Ok(outcome) = &applied.result else { return Ok(()) };
        let changes = applied.event.as_ref().map_or(&[][..], |event| &event.changes[..]);
        let below = |tenant: &TenantName| -> Result<u64, Error> {
            let direct =
                outcome.changed + successors::count(reader, applied.event.as_ref(), &mut Vec::new())?;
            Ok(direct.max(match query::dependents::certificates(reader, tenant, changes)? {
                Some(certificates) => certificates.len() as u64,
                None => query::tenant_counts(reader, tenant)?.certificates,
            }))
        };
        self.unchanged += outcome.unchanged;
        self.changed += match operation {
            // A tenant's tokens and JWTs are not counted, but their devices are.
            Operation::Transition { selector: Selector::Tenant(tenant), .. } => {
                outcome.changed.max(query::tenant_counts(reader, tenant)?.devices)
            }
            Operation::Transition { selector: Selector::Authority { tenant, .. }, .. } => below(tenant)?,
            Operation::RevokeSerial { serial, .. }
                if known_cas(reader, &serial.tenant)?
                    .contains(&(name_id(&serial.issuer), serial.serial.clone())) =>
            {
                below(&serial.tenant)?
            }
            _ => outcome.changed,
        };
        Ok(())
    }
}

/// The issuer and the serial number of each CA certificate that a tenant knows.
pub(crate) fn known_cas(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<HashSet<(Fingerprint, Serial)>, Error> {
    let known = plan::listable_issuers(reader, tenant)?;
    let known = known.iter().filter_map(|der| CertificateSummary::of(der));
    Ok(known.filter_map(|ca| Some((ca.issuer, ca.serial?))).collect())
}

impl AdminOperations {
    /// Checks a transition with [`AdminOperations::check_threshold`], unless it can be undone.
    pub(super) async fn check_transition_threshold(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
        dry_run: bool,
    ) -> Result<Option<String>, Error> {
        if let Operation::Transition { transition: Transition::Suspend | Transition::Reactivate, .. } =
            operation
        {
            return Ok(self.expected_count.map(|_| UNUSED_COUNT.to_owned()));
        }
        let planned = operation.clone();
        self.check_threshold(permit, operation.action(), dry_run, move |_| Ok(vec![planned])).await
    }

    /// Refuses the `planned` operations if they exceed the threshold without an expected count, or differ from that
    /// count. A dry run without a count gets a warning instead.
    pub(crate) async fn check_threshold(
        &self,
        permit: AuthorizationProof<'_>,
        action: &str,
        dry_run: bool,
        planned: impl FnOnce(&dyn Reader) -> Result<Vec<Operation>, Error> + Send + 'static,
    ) -> Result<Option<String>, Error> {
        let caller = permit.caller();
        let reader = self.read(permit).await?;
        let threshold = stored_threshold(&reader)?;
        if threshold.is_none() && self.expected_count.is_none() {
            return Ok(None);
        }
        let reach = self.reach(caller, reader, planned).await?;
        let Some(problem) = problem(caller, &reach, threshold, self.expected_count) else {
            return Ok(None);
        };
        if dry_run && self.expected_count.is_none() {
            return Ok(Some(problem));
        }
        let problem = format!("nothing changed: {problem}");
        let is_administrator = has_role(caller, Role::Administrator);
        if is_administrator {
            return Err(Error::UnexpectedCount(problem));
        }
        self.access.record_refusal(Some(caller.to_string()), action, "permission_denied", &problem);
        Err(Error::Forbidden(problem))
    }

    /// Returns the threshold and the number of credentials that an operation affects, if the cluster has a threshold.
    pub(crate) async fn threshold_and_count(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<Option<(u64, u64)>, Error> {
        let reader = self.read(permit).await?;
        let Some(threshold) = stored_threshold(&reader)? else { return Ok(None) };
        let reach = self.reach(permit.caller(), reader, move |_| Ok(vec![operation])).await?;
        Ok(Some((threshold, reach.changed)))
    }

    async fn reach(
        &self,
        caller: &AuthenticatedCaller,
        reader: StateReader,
        planned: impl FnOnce(&dyn Reader) -> Result<Vec<Operation>, Error> + Send + 'static,
    ) -> Result<Reach, Error> {
        let actor = caller.to_string();
        let time = self.state.clock.stamp();
        run_blocking(move || {
            let revision = Revision(reader.applied() + 1);
            let mut reach = Reach::default();
            for operation in planned(&reader)? {
                let applied =
                    revoq_state::apply(&reader, revision, &Command::new(&actor, time, operation.clone()))?;
                reach.add(&reader, &operation, &applied)?;
            }
            Ok(reach)
        })
        .await
    }
}

fn stored_threshold(reader: &dyn Reader) -> Result<Option<u64>, Error> {
    Ok(query::setting(reader, &REVOCATION_THRESHOLD, None)?.parse().ok())
}

fn problem(
    caller: &AuthenticatedCaller,
    reach: &Reach,
    threshold: Option<u64>,
    expected: Option<u64>,
) -> Option<String> {
    let count = reach.changed;
    let key = REVOCATION_THRESHOLD.key;
    match expected {
        // `revoqctl` relies on this for a list that it splits into requests below the threshold.
        Some(_) if !has_role(caller, Role::Administrator) => {
            Some(caller.lacks("the role administrator", "stating an expected count"))
        }
        Some(expected) => (!reach.is_expected(expected)).then(|| {
            format!("the number of affected credentials is {count}, not {expected}; check the selection")
        }),
        None => threshold.filter(|threshold| count > *threshold).map(|threshold| {
            format!(
                "this permanently affects {count} credentials, more than the {key} of {threshold}, so an \
                 administrator must state that count (revoqctl: --expect, REST: expected_count, gRPC: \
                 revoq-expected-count). A suspension needs neither"
            )
        }),
    }
}

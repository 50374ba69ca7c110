//! The setting `revocation_threshold`, which keeps a slip from revoking a fleet.

use std::collections::HashSet;

use revoq_api::{AuthenticatedCaller, has_role};
use revoq_credentials::settings::table::REVOCATION_THRESHOLD;
use revoq_credentials::x509::{CertificateSummary, name_id};
use revoq_credentials::{Change, Fingerprint, Outcome, Role, Selector, Serial, TenantName};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::{Operation, plan, query};

use super::{Plan, Rehearsal, successors};
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// The credentials that a request selects.
#[derive(Default)]
pub(super) struct Reach {
    /// Those that it revokes or deletes.
    changed: u64,
    unchanged: u64,
}

impl Reach {
    /// A request that repeats an earlier or interrupted one changes fewer credentials than it states.
    fn is_expected(&self, count: u64) -> bool {
        self.changed == 0 || (self.changed..=self.changed + self.unchanged).contains(&count)
    }

    pub(super) fn add(
        &mut self,
        reader: &dyn Reader,
        operation: &Operation,
        outcome: &Outcome,
        changes: &[Change],
    ) -> Result<(), Error> {
        let below = |tenant: &TenantName| -> Result<u64, Error> {
            let direct = outcome.changed + successors::count(reader, changes, &mut Vec::new())?;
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
    /// Whether the cluster has a threshold, or the request states a count.
    pub(super) async fn limits_count(&self, permit: AuthorizationProof<'_>) -> Result<bool, Error> {
        Ok(self.request.expected_count.is_some() || stored_threshold(&self.read(permit).await?)?.is_some())
    }

    /// Refuses a plan that exceeds the threshold without an expected count, or differs from that count. A dry run without a
    /// count gets a warning instead.
    pub(super) fn check_threshold(
        &self,
        permit: AuthorizationProof<'_>,
        rehearsal: &Rehearsal,
        plan: &Plan,
        reach: &Reach,
        dry_run: bool,
    ) -> Result<Option<String>, Error> {
        let caller = permit.caller();
        let Some(problem) = problem(caller, reach, stored_threshold(rehearsal)?, self.request.expected_count)
        else {
            return Ok(None);
        };
        if dry_run && self.request.expected_count.is_none() {
            return Ok(Some(problem));
        }
        let problem = format!("nothing changed: {problem}");
        let is_administrator = has_role(caller, Role::Administrator);
        if is_administrator {
            return Err(Error::UnexpectedCount(problem));
        }
        let action = plan.parts().next().map_or_default(|part| part.operation.action().to_owned());
        self.access.record_refusal(Some(caller.to_string()), &action, "permission_denied", &problem);
        Err(Error::Forbidden(problem))
    }

    /// Returns the threshold and the number of credentials that an operation affects, if the cluster has a threshold.
    pub(crate) async fn threshold_and_count(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<Option<(u64, u64)>, Error> {
        let mut rehearsal = self.rehearsal(permit).await?;
        let Some(threshold) = stored_threshold(&rehearsal)? else { return Ok(None) };
        // The caller's own rehearsal reports a refusal.
        let count = move || {
            Ok(rehearsal.perform_plan(&Plan::of([operation]), true).map_or(0, |(_, reach)| reach.changed))
        };
        Ok(Some((threshold, run_blocking(count).await?)))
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

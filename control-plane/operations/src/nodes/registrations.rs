//! Commits the changes that connecting devices cause, in small batches.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::limits::USAGE_REPORT_MAX;
use revoq_credentials::{Fingerprint, TenantName};
use revoq_proto::convert::values;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::Operation;

use super::NodeOperations;
use super::workers::wait_for;
use crate::access::AuthorizationProof;

/// The most that a replica proposes at once, and therefore the most that a suspension waits for.
const ROUND_OPERATIONS_MAX: usize = 64;
const ROUND_BYTES_MAX: usize = 128 * 1024;

/// The operation that records the first use of a certificate or JWT.
pub(super) struct PlannedRegistration {
    /// The position of its lookup in the call.
    pub(super) index: usize,
    pub(super) tenant: TenantName,
    pub(super) operation: Operation,
}

/// The registrations that failed, by [`PlannedRegistration::index`].
pub(super) type FailedRegistrations = BTreeMap<usize, Error>;

impl NodeOperations {
    /// Commits a usage report. A broker node sends one at a time, and repeats it after an error. Returns the
    /// fingerprints that have no row.
    #[boxed]
    pub async fn record_usage(&self, request: &v1::RecordUsageRequest) -> Result<Vec<Fingerprint>, Error> {
        let count = request.fingerprints.len();
        if count > USAGE_REPORT_MAX {
            return Err(Error::invalid("fingerprints", count, format!("send at most {USAGE_REPORT_MAX}")));
        }
        let mut used = Vec::new();
        for fingerprint in &request.fingerprints {
            used.push(values::fingerprint("fingerprints", fingerprint)?);
        }
        let _turn = wait_for(self.usage_turn.lock()).await?;
        self.operations.cluster.commit_usage(used, self.operations.now()).await
    }

    /// Commits registrations. A refusal affects only its own registration.
    pub(super) async fn commit_registrations(
        &self,
        caller: &AuthenticatedCaller,
        mut planned: Vec<PlannedRegistration>,
    ) -> Result<FailedRegistrations, Error> {
        // Devices are waiting to connect, so the next turn does not wait for the other replicas.
        let _turn = wait_for(self.operations.state.group.bulk_turn()).await?;
        let mut failed = FailedRegistrations::new();
        while !planned.is_empty() {
            let round = take_round(&mut planned).into_iter();
            for batch in join_all(round.map(|(tenant, batch)| self.commit_batch(caller, tenant, batch))).await
            {
                failed.extend(batch?);
            }
        }
        Ok(failed)
    }

    async fn commit_batch(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        batch: Vec<PlannedRegistration>,
    ) -> Result<FailedRegistrations, Error> {
        let permit = AuthorizationProof::node(caller);
        let (indexes, operations): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|one| (one.index, one.operation)).unzip();
        if operations.len() > 1 {
            match self
                .operations
                .change(permit, Operation::Batch { tenant, operations: operations.clone(), part_of: None })
                .await
            {
                // A concurrent change conflicts with one operation, a node lacks a feature, or the disks are low.
                Err(Error::Refused(_) | Error::Precondition(_) | Error::LowDisk) => {}
                done => return done.map(|_| FailedRegistrations::new()),
            }
        }
        let each =
            join_all(operations.into_iter().map(|operation| self.operations.change(permit, operation))).await;
        Ok(indexes.into_iter().zip(each).filter_map(|(index, done)| Some((index, done.err()?))).collect())
    }
}

/// Takes the next registrations, at least one. Each tenant gets its own command, and so its own event.
fn take_round(planned: &mut Vec<PlannedRegistration>) -> BTreeMap<TenantName, Vec<PlannedRegistration>> {
    let mut round = BTreeMap::<_, Vec<_>>::new();
    let mut bytes = 0;
    let fitting = planned.iter().take(ROUND_OPERATIONS_MAX).take_while(|one| {
        bytes += revoq_rows::encode(&one.operation).len();
        bytes <= ROUND_BYTES_MAX
    });
    let count = fitting.count().max(1);
    for one in planned.drain(..count) {
        round.entry(one.tenant.clone()).or_default().push(one);
    }
    round
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_of_registrations_is_bounded() {
        for (bytes, taken) in [(1, ROUND_OPERATIONS_MAX), (ROUND_BYTES_MAX / 3, 2), (ROUND_BYTES_MAX, 1)] {
            let one = |index| PlannedRegistration {
                index,
                tenant: TenantName::default(),
                operation: Operation::UseFeature { name: "x".repeat(bytes) },
            };
            let mut planned: Vec<_> = (0..80).map(one).collect();
            assert_eq!(take_round(&mut planned)[&TenantName::default()].len(), taken);
            assert_eq!(planned[0].index, taken);
        }
    }
}

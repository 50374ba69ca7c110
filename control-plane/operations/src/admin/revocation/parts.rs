//! Commits a change in several batches that share one fence, or performs its dry run.

use revoq_credentials::{Fingerprint, Outcome, Revision, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_state::query::suspensions::{change_counts, parts};
use revoq_state::revocation::suspension::ChangeCounts;
use revoq_state::{Command, Operation, SELECTOR_MATCH_MAX};

use super::transitions::denied_session_filters;
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// A change in progress.
pub(super) struct ChangeInParts<'a> {
    operations: &'a AdminOperations,
    pub(super) permit: AuthorizationProof<'a>,
    pub(super) tenant: &'a TenantName,
    id: u64,
    dry_run: bool,
    /// The counts so far, with the last revision.
    pub(super) total: Outcome,
    /// The credentials that a dry run has denied.
    denied: Vec<Fingerprint>,
}

impl<'a> ChangeInParts<'a> {
    pub(super) fn new(
        operations: &'a AdminOperations,
        permit: AuthorizationProof<'a>,
        tenant: &'a TenantName,
        id: u64,
        dry_run: bool,
    ) -> ChangeInParts<'a> {
        let (total, denied) = Default::default();
        ChangeInParts { operations, permit, tenant, id, dry_run, total, denied }
    }

    /// Returns what all calls with this id have committed, including one that was interrupted.
    pub(super) async fn committed(&self) -> Result<ChangeCounts, Error> {
        Ok(change_counts(&self.operations.read(self.permit).await?, self.tenant, self.id)?)
    }

    /// Returns the last revision with an event that any call with this id has committed. A dry run has none.
    pub(super) async fn last_part(&self) -> Result<Option<Revision>, Error> {
        let reader = self.operations.read(self.permit).await?;
        Ok(parts(&reader, self.tenant, self.id)?.pop().filter(|_| !self.dry_run))
    }

    /// Adds one batch.
    pub(super) async fn add(&mut self, operations: Vec<Operation>) -> Result<(), Error> {
        let done = match self.dry_run {
            true => self.dry_run(operations).await?,
            false => {
                self.operations
                    .commit_batches(self.permit, self.tenant, vec![operations], Some(self.id))
                    .await?
            }
        };
        let Outcome { changed, unchanged, .. } = self.total;
        self.total =
            Outcome { changed: changed + done.changed, unchanged: unchanged + done.unchanged, ..done };
        Ok(())
    }

    async fn dry_run(&mut self, operations: Vec<Operation>) -> Result<Outcome, Error> {
        let batch = Operation::Batch { tenant: self.tenant.clone(), operations, part_of: Some(self.id) };
        let command =
            Command::new(self.permit.caller().to_string(), self.operations.state.clock.stamp(), batch);
        let reader = self.operations.read(self.permit).await?;
        let revision = Revision(reader.applied() + 1);
        let applied = run_blocking(move || Ok(revoq_state::apply(&reader, revision, &command)?)).await?;
        for (filter, _) in applied.event.iter().flat_map(denied_session_filters) {
            if let SessionFilter::Credentials(fingerprints) = filter {
                self.denied.extend(fingerprints);
            }
        }
        Ok(Outcome { revision: Revision(0), ..applied.result? })
    }

    /// Counts the sessions that a dry run would cut.
    pub(super) async fn sessions(&mut self, warnings: &mut Vec<String>) -> Vec<v1::SessionCount> {
        // A successor can be denied together with its predecessor, and again in a later batch.
        self.denied.sort_unstable();
        self.denied.dedup();
        let filter = |chunk: &[Fingerprint]| (SessionFilter::Credentials(chunk.to_vec()), false);
        let filters: Vec<_> = self.denied.chunks(SELECTOR_MATCH_MAX).map(filter).collect();
        match filters.is_empty() {
            true => Vec::new(),
            false => self.operations.count_for_dry_run(self.permit, filters, warnings).await,
        }
    }
}

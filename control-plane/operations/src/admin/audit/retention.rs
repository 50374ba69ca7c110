//! Prunes audit entries that the caller has exported.

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_credentials::settings::format_duration;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::{Operation, query};

use crate::admin::AdminOperations;

/// Replicas search the entries of the last minute to tell a new replica from a removed one.
const AGE_MIN_MS: u64 = 2 * 60_000;
/// The maximum number of commands per call, which keeps a call within the client's timeout.
const COMMANDS_MAX: usize = 20;

impl AdminOperations {
    pub(crate) async fn prune_audit(
        &self,
        request: v1::PruneAuditRequest,
    ) -> Result<v1::PruneAuditResponse, Error> {
        let v1::PruneAuditRequest { older_than_ms, exported, exported_hash, dry_run } = request;
        let permit = self.permit(AdminAction::PruneAudit)?;
        if older_than_ms < AGE_MIN_MS {
            let age = format_duration(Duration::from_millis(older_than_ms));
            return Err(Error::invalid("older_than", age, "use at least 2m"));
        }
        let reader = self.read(permit).await?;
        let start = query::audit_pruned(&reader)?;
        let entry = query::audit(&reader, exported.saturating_sub(1), 1)?.pop();
        let mut known =
            entry.map(|entry| (entry.number, entry.hash)).into_iter().chain([(start.number, start.hash)]);
        if !known.any(|(number, hash)| number == exported && hash[..] == exported_hash[..]) {
            return Err(Error::Precondition(format!(
                "nothing changed: the audit log has no entry {exported} with that hash; export this cluster's log first"
            )));
        }
        let cutoff = self.state.clock.stamp().minus(older_than_ms);
        let until = query::last_audit_where(&reader, |entry| entry.time <= cutoff)?.min(exported);
        drop(reader);
        let mut pruned = 0;
        let mut last = start.number;
        for _ in 0..COMMANDS_MAX {
            if dry_run || last >= until {
                break;
            }
            pruned += self.change(permit, Operation::PruneAudit { until }).await?.changed;
            last = query::audit_pruned(&self.read(permit).await?)?.number;
        }
        Ok(v1::PruneAuditResponse { pruned, remaining: until.saturating_sub(last), first: last + 1 })
    }
}

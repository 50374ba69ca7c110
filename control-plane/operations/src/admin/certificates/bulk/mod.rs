//! Bulk changes. A request is checked as a whole, and then committed in small batches, one at a time, so that
//! a suspension never waits long behind it.

pub(in crate::admin) mod import;
mod revoke;

use revoq_credentials::limits::BULK_ENTRIES_MAX;
use revoq_credentials::records::AuditTarget;
use revoq_credentials::{Refusal, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::Operation;

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// The maximum cost of a batch, in units of one certificate's revocation.
const BATCH_COST_MAX: usize = 100;
/// An operation costs at least one unit for this many bytes, which bounds the size of a command.
const BYTES_PER_COST: usize = 256;
/// The maximum number of rejected entries that an error describes.
const LISTED_MAX: usize = 5;

/// The operations of a request in batches, and its rejected entries.
#[derive(Default)]
struct BulkPlan {
    batches: Vec<Vec<Operation>>,
    last_batch_cost: usize,
    rejected: Vec<v1::RejectedEntry>,
}

impl BulkPlan {
    fn push(&mut self, operation: Operation, cost: usize) {
        self.push_together(vec![operation], cost);
    }

    /// Adds operations that must commit at once. `cost` is that of each.
    fn push_together(&mut self, operations: Vec<Operation>, cost: usize) {
        let cost = |operation| cost.max(revoq_rows::encode(operation).len().div_ceil(BYTES_PER_COST));
        let cost: usize = operations.iter().map(cost).sum();
        self.last_batch_cost += cost;
        match self.batches.last_mut() {
            Some(batch) if self.last_batch_cost <= BATCH_COST_MAX => batch.extend(operations),
            _ => {
                self.batches.push(operations);
                self.last_batch_cost = cost;
            }
        }
    }

    /// The commands. With `part_of`, the fence of the last one counts the sessions of all.
    fn into_batches(self, tenant: &TenantName, part_of: Option<u64>) -> impl Iterator<Item = Operation> {
        self.batches.into_iter().map(move |operations| Operation::Batch {
            tenant: tenant.clone(),
            operations,
            part_of,
        })
    }

    /// Records an error that the entry caused, and returns any other.
    fn reject(&mut self, index: u32, error: Error) -> Result<(), Error> {
        match error {
            Error::Invalid { .. }
            | Error::NotFound { .. }
            | Error::Precondition(_)
            | Error::Forbidden(_)
            | Error::Refused(_) => {
                self.rejected.push(v1::RejectedEntry { index, reason: error.to_string() });
                Ok(())
            }
            error => Err(error),
        }
    }
}

impl AdminOperations {
    pub(in crate::admin) fn check_entry_count(&self, count: usize) -> Result<(), Error> {
        if count > BULK_ENTRIES_MAX {
            self.state.counts.state_limit("bulk_entries_max");
        }
        match count {
            1..=BULK_ENTRIES_MAX => Ok(()),
            _ => {
                Err(Error::invalid("entries", count, format!("send 1 to {BULK_ENTRIES_MAX} in one request")))
            }
        }
    }

    /// Refuses a request with rejected entries, and audits that under `action`.
    async fn check_entries(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        action: &str,
        plan: &BulkPlan,
    ) -> Result<(), Error> {
        if !plan.rejected.is_empty() {
            let refusal = refusal(&plan.rejected);
            let action = action.to_owned();
            let subject = format!("certificates of tenant {tenant}");
            let code = refusal.code().to_owned();
            let detail = refusal.to_string();
            self.change(
                permit,
                Operation::RecordRefusal {
                    action,
                    subject,
                    code,
                    detail,
                    target: Some(AuditTarget::tenant(tenant)),
                },
            )
            .await?;
            return Err(refusal.into());
        }
        Ok(())
    }
}

fn refusal(rejected: &[v1::RejectedEntry]) -> Refusal {
    // The text must fit into a gRPC trailer.
    let describe = |entry: &v1::RejectedEntry| format!("entry {}: {:.300}", entry.index, entry.reason);
    let listed: Vec<_> = rejected.iter().take(LISTED_MAX).map(describe).collect();
    Refusal::Precondition {
        subject: format!("{} of the entries", rejected.len()),
        problem: format!("cannot be applied ({})", listed.join("; ")),
        remedy: "this request changed nothing, and a dry run lists them all".to_owned(),
    }
}

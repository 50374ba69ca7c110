//! Every stored message is in a queue, and every queued message is stored. The tenants' counters are correct.
//! A message is deleted once all subscribers have received it.

use std::collections::BTreeSet;

use revoq_message_log::query;
use revoq_rows::MemoryStore;

use super::{Invariant, InvariantContext};
use crate::messages::test_message::TENANTS;

#[derive(Debug, Default)]
pub(super) struct QueueAccountingInvariant;

/// Returns the keys of one of a tenant's tables, without the tenant and table prefix.
fn keys<'a>(rows: &'a MemoryStore, tenant: &str, table: u8) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let prefix = [tenant.as_bytes(), &[0, table]].concat();
    rows.rows().filter_map(move |(key, _)| key.strip_prefix(&prefix[..]))
}

fn last_eight(key: &[u8]) -> &[u8] {
    &key[key.len() - 8..]
}

impl Invariant for QueueAccountingInvariant {
    fn name(&self) -> &'static str {
        "queue_accounting"
    }

    fn check_periodically(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        let rows = &context.log.rows;
        for tenant in TENANTS {
            let messages: BTreeSet<&[u8]> = keys(rows, tenant, b'M').collect();
            let queued: BTreeSet<&[u8]> = keys(rows, tenant, b'Q').map(last_eight).collect();
            if messages != queued {
                return Err(format!("{tenant}: {} messages stored, {} queued", messages.len(), queued.len()));
            }
            let sums = query::tenant_usage(rows, tenant).expect("in-memory reads cannot fail");
            let counted = (
                (messages.len() + keys(rows, tenant, b'K').count()) as u64,
                keys(rows, tenant, b'S').count() as u64,
            );
            if (sums.queued, sums.sessions) != counted {
                return Err(format!("{tenant}: {sums:?}, but (messages, sessions) is {counted:?}"));
            }
        }
        Ok(())
    }

    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        let has_left =
            |tenant: &&str| b"MK".iter().any(|table| keys(&context.log.rows, tenant, *table).count() > 0);
        TENANTS
            .into_iter()
            .find(has_left)
            .map(|tenant| format!("tenant {tenant} still stores messages that were fully delivered"))
    }
}

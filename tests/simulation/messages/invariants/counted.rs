//! Each message that waits stands in a queue, and each queue's messages are there; the sums are true; and what everybody has is gone.

use std::collections::BTreeSet;

use revoq_message_log::query;
use revoq_rows::MemoryStore;

use super::{Invariant, Scene};
use crate::messages::letter::TENANTS;

#[derive(Debug, Default)]
pub(super) struct Counted;

/// The ends of the keys of a tenant's table: what stands behind its letter.
fn keys<'a>(rows: &'a MemoryStore, tenant: &str, table: u8) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let prefix = [tenant.as_bytes(), &[0, table]].concat();
    rows.rows().filter_map(move |(key, _)| key.strip_prefix(&prefix[..]))
}

fn last_eight(key: &[u8]) -> &[u8] {
    &key[key.len() - 8..]
}

impl Invariant for Counted {
    fn name(&self) -> &'static str {
        "counted"
    }

    fn survey(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        let rows = &scene.log.rows;
        for tenant in TENANTS {
            let messages: BTreeSet<&[u8]> = keys(rows, tenant, b'M').collect();
            let queued: BTreeSet<&[u8]> = keys(rows, tenant, b'Q').map(last_eight).collect();
            if messages != queued {
                return Err(format!("{tenant}: {} messages, {} in queues", messages.len(), queued.len()));
            }
            let sums = query::sums(rows, tenant).expect("rows in memory are read");
            let counted = (messages.len() as u64, keys(rows, tenant, b'S').count() as u64);
            if (sums.queued, sums.sessions) != counted {
                return Err(format!("{tenant}: {sums:?}, but there are {counted:?}"));
            }
        }
        Ok(())
    }

    fn lacks(&self, scene: &Scene<'_>) -> Option<String> {
        let has_left = |tenant: &&str| keys(&scene.log.rows, tenant, b'M').count() > 0;
        TENANTS
            .into_iter()
            .find(has_left)
            .map(|tenant| format!("messages of {tenant} are left that everybody has"))
    }
}

//! Forced recovery of a group that has permanently lost its majority.
use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::EntryPayload;
use openraft::storage::RaftLogStorage as _;

use crate::Error;
use crate::log::LogStore;
use crate::store::Store;
use crate::types::{Entry, LogId, Vote, single_member};

/// Makes replica `node` the only member of its group. The store must not be open.
///
/// Every entry in the replica's log becomes committed, including entries that were not committed before. The
/// operation is idempotent.
///
/// # Errors
/// As for [`Store::open`].
pub async fn go_on_alone(store: impl AsRef<Path>, group: u32, node: u64, address: &str) -> Result<(), Error> {
    let store = Store::open(store)?;
    let result = append_membership(&store, group, node, address).await;
    store.close().await;
    result
}

async fn append_membership(store: &Store, group: u32, node: u64, address: &str) -> Result<(), Error> {
    let failed = |error: io::Error| store.shared.database.classify_error(error.to_string());
    let mut log = LogStore::open(Arc::new(store.group(group)?))?;
    let Some(last) = log.get_log_state().await.map_err(failed)?.last_log_id else { return Ok(()) };
    // Use a new term, to supersede anything that the lost replicas may have agreed on.
    let term = log.vote().map_or(0, |vote| vote.leader_id.term) + 1;
    let log_id = LogId::new_term_index(term, last.index + 1);
    log.save_vote(&Vote::new(term, node)).await.map_err(failed)?;
    let payload = EntryPayload::Membership(single_member(node, address));
    log.append_durably(Entry { log_id, payload }).await.map_err(failed)
}

//! Forced recovery of a group that has permanently lost its majority.
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::stream;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::{EntryPayload, RaftLogReader as _};

use crate::Error;
use crate::config::Config;
use crate::log::LogStore;
use crate::machine::Machine;
use crate::reader::StateReader;
use crate::state::{SharedMachineState, StateMachine};
use crate::store::Store;
use crate::types::{LogEntry, LogId, OpaquePayload, Vote, single_member};

/// Makes replica `node` the only member of its group. The store must not be open.
///
/// Every entry in the replica's log becomes committed, including entries that were not committed before. The
/// operation is idempotent.
///
/// # Errors
/// As for [`Store::open`].
pub async fn force_single_member(
    store: impl AsRef<Path>,
    group: u32,
    node: u64,
    address: &str,
) -> Result<(), Error> {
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
    log.append_durably(LogEntry { log_id, payload }).await.map_err(failed)
}

/// The number of indexes skipped after the old log if the requested index is not beyond it. It exceeds any
/// plausible replication lag.
const SKIPPED_MIN: u64 = 1_000_000_000;

/// Makes this replica the only member of its group, and continues its log in a term after `term`. The group
/// must not be running. Its log may be empty.
///
/// Every entry in the replica's log is applied, including entries that were not committed. `begin` receives the
/// resulting state and the last index that was known to be committed. It returns the index at which the log
/// continues, which must be above any in a lost replica's log, and optionally a command to apply there. Every
/// other replica receives the result as a snapshot.
///
/// # Errors
/// Fails if `begin` fails, or the store cannot be read or written. The operation can be repeated.
pub async fn restart_as_single_member<M: Machine, E: From<Error>>(
    store: &Store,
    config: &Config,
    machine: Arc<M>,
    (address, term): (&str, u64),
    begin: impl FnOnce(&StateReader, u64) -> Result<(u64, Option<Vec<u8>>), E>,
) -> Result<(), E> {
    let failed = |error: io::Error| store.shared.database.classify_error(error.to_string());
    let rows = Arc::new(store.group(config.group)?);
    crate::group::shutdown::check_not_diverged(&rows)?;
    let mut log = LogStore::open(Arc::clone(&rows))?;
    let shared = SharedMachineState::open(Arc::clone(&rows), config.changes_kept).map_err(failed)?;
    let mut state = StateMachine::open(Arc::clone(&shared), machine).map_err(failed)?;
    let term = term.max(log.vote().map_or(0, |vote| vote.leader_id.term)) + 1;
    log.save_vote(&Vote::new(term, config.node)).await.map_err(failed)?;
    state.replay(&mut log).await.map_err(failed)?;
    let committed = shared.state_meta().index();
    let next = apply_log(&mut log, &mut state).await.map_err(failed)?;
    let (index, command) = begin(&StateReader::new(&rows).map_err(failed)?, committed)?;
    let index = if index > next { index } else { next + SKIPPED_MIN };
    let command = command.map(|command| LogEntry {
        log_id: LogId::new_term_index(term, index),
        payload: EntryPayload::Normal(OpaquePayload(command.into())),
    });
    let log_id = LogId::new_term_index(term, index + 1);
    let payload = EntryPayload::Membership(single_member(config.node, address));
    let entries: Vec<_> =
        command.into_iter().chain([LogEntry { log_id, payload }]).map(|entry| Ok((entry, None))).collect();
    state.apply(stream::iter(entries)).await.map_err(failed)?;
    log.purge(log_id).await.map_err(failed)?;
    Ok(store.shared.flusher.flushed().await.map_err(failed)?)
}

/// Applies the rest of the log, and returns the index after its end.
async fn apply_log<M: Machine>(log: &mut LogStore, state: &mut StateMachine<M>) -> io::Result<u64> {
    loop {
        let next = state.applied_state().await?.0.map_or(0, |id| id.index + 1);
        let entries = log.limited_get_log_entries(next, u64::MAX).await?;
        if entries.is_empty() {
            return Ok(next);
        }
        state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await?;
    }
}

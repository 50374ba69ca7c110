//! Forced recovery of a group that has permanently lost its majority.
use std::io;
use std::path::Path;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use futures_util::stream;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::{EntryPayload, RaftLogReader as _};

use crate::Error;
use crate::config::Config;
use crate::log::LogStore;
use crate::machine::{Machine, erase};
use crate::reader::StateReader;
use crate::seed::Seed;
use crate::snapshot::SnapshotData;
use crate::state::{SharedMachineState, StateMachine};
use crate::store::{GroupStore, Store};
use crate::types::{LogEntry, LogId, Membership, OpaquePayload, SnapshotMeta, Vote, single_member};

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

/// A replica whose group is not running, and is about to restart without the other members.
///
/// Every method fails if the store cannot be read or written. An interrupted recovery can be repeated.
pub struct Survivor {
    node: u64,
    rows: Arc<GroupStore>,
    log: LogStore,
    state: StateMachine,
}

impl Survivor {
    /// Applies the entries that are known to be committed. The log may be empty.
    pub async fn open(store: &Store, config: &Config, machine: Arc<impl Machine>) -> Result<Self, Error> {
        let rows = Arc::new(store.group(config.group)?);
        let failed = classifier(&rows);
        crate::group::shutdown::check_not_diverged(&rows)?;
        let mut log = LogStore::open(Arc::clone(&rows))?;
        let shared = SharedMachineState::open(Arc::clone(&rows), config.changes_kept).map_err(failed)?;
        let mut state = StateMachine::open(shared, erase(machine)).map_err(failed)?;
        state.replay(&mut log).await.map_err(failed)?;
        Ok(Self { node: config.node, rows: Arc::clone(&rows), log, state })
    }

    /// Returns the node id.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Gives access to the rows, for writes that bypass the log and the digest.
    pub fn rows(&self) -> Seed {
        Seed { store: Arc::clone(&self.rows) }
    }

    /// Returns the applied state.
    pub fn reader(&self) -> Result<StateReader, Error> {
        StateReader::new(&self.rows).map_err(classifier(&self.rows))
    }

    /// Applies the log up to the index `last`, including entries that were not committed. Returns the index after
    /// the last applied entry.
    #[boxed]
    pub async fn apply_until(&mut self, last: u64) -> Result<u64, Error> {
        let failed = classifier(&self.rows);
        loop {
            let next = self.state.applied_state().await.map_err(failed)?.0.map_or(0, |id| id.index + 1);
            let entries =
                self.log.limited_get_log_entries(next, last.saturating_add(1)).await.map_err(failed)?;
            if entries.is_empty() {
                return Ok(next);
            }
            let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
            self.state.apply(stream::iter(entries)).await.map_err(failed)?;
        }
    }

    /// Replaces the state with a committed one that this log does not lead to, and drops the entries after that
    /// state's [origin](Seed::set_origin). No leader can have committed those.
    #[boxed]
    pub async fn replace(&mut self, committed: &Seed) -> Result<(), Error> {
        let failed = classifier(&self.rows);
        let reader = StateReader::flushed(&committed.store).map_err(failed)?;
        let last_log_id = reader.state_meta().applied;
        // The entries go first, or a repeated recovery would apply them to the new state.
        self.log.truncate_after(last_log_id).await.map_err(failed)?;
        self.rows.shared.flusher.flushed().await.map_err(failed)?;
        let meta = SnapshotMeta { last_log_id, last_membership: Membership::default() };
        self.state.install_snapshot(&meta, SnapshotData::Local(reader)).await.map_err(failed)
    }

    /// Makes this replica the only member, and continues its log in a term after `term`.
    ///
    /// The rest of the log is applied, although it was not committed. `begin` receives the resulting state. It returns
    /// the index at which the log continues, which must be above any in a lost replica's log, and optionally a command
    /// to apply there. Every other replica receives the result as a snapshot.
    pub async fn restart<E: From<Error>>(
        mut self,
        address: &str,
        term: u64,
        begin: impl FnOnce(&StateReader) -> Result<(u64, Option<Vec<u8>>), E>,
    ) -> Result<(), E> {
        let rows = Arc::clone(&self.rows);
        let failed = classifier(&rows);
        let term = term.max(self.log.vote().map_or(0, |vote| vote.leader_id.term)) + 1;
        self.log.save_vote(&Vote::new(term, self.node)).await.map_err(failed)?;
        let next = self.apply_until(u64::MAX).await?;
        let (index, command) = begin(&self.reader()?)?;
        let index = if index > next { index } else { next + SKIPPED_MIN };
        let command = command.map(|command| LogEntry {
            log_id: LogId::new_term_index(term, index),
            payload: EntryPayload::Normal(OpaquePayload(command.into())),
        });
        let log_id = LogId::new_term_index(term, index + 1);
        let payload = EntryPayload::Membership(single_member(self.node, address));
        let entries: Vec<_> = command
            .into_iter()
            .chain([LogEntry { log_id, payload }])
            .map(|entry| Ok((entry, None)))
            .collect();
        self.state.apply(stream::iter(entries)).await.map_err(failed)?;
        self.log.purge(log_id).await.map_err(failed)?;
        Ok(rows.shared.flusher.flushed().await.map_err(failed)?)
    }
}

fn classifier(rows: &GroupStore) -> impl Fn(io::Error) -> Error + Copy {
    move |error| rows.shared.database.classify_error(error.to_string())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_rows::{ReadError, Reader, Write};

    use super::*;
    use crate::Applied;

    /// Stores each command as a key.
    struct KeyMachine;

    impl Machine for KeyMachine {
        type Event = ();

        fn apply(&self, _: &dyn Reader, _: u64, command: &Bytes) -> Result<Applied<()>, ReadError> {
            let writes = vec![Write::Put(command.to_vec(), Vec::new())];
            Ok(Applied { writes, change: None, response: Vec::new(), event: None })
        }

        fn publish(&self, _: u64, _: Vec<(u64, ())>) {}

        fn restored(&self, _: u64, _: &dyn Reader) -> Result<(), ReadError> {
            Ok(())
        }
    }

    /// Recovers from the uncommitted entries `a` to `d`, with an interruption before the restart. Returns the
    /// keys, and the last index that counts as committed.
    async fn recover(archived: u64, is_replaced: bool) -> anyhow::Result<(String, u64)> {
        let root = tempfile::tempdir()?;
        let config = Config::new(1, 0);
        let store = Store::open(root.path())?;
        let mut survivor = Survivor::open(&store, &config, Arc::new(KeyMachine)).await?;
        for (index, key) in (0..).zip(["a", "b", "c", "d"]) {
            let payload = EntryPayload::Normal(OpaquePayload(key.into()));
            survivor
                .log
                .append_durably(LogEntry { log_id: LogId::new_term_index(2, index), payload })
                .await?;
        }
        survivor.apply_until(archived).await?;
        if is_replaced {
            let seed = store.begin_seed(1)?;
            seed.write([Ok::<_, Error>(Write::Put(b"x".into(), Vec::new()))].into_iter()).await?;
            seed.set_origin(archived, [7; 32])?;
            survivor.replace(&seed).await?;
        }
        survivor.rows.flush_state(archived)?;
        drop(survivor);
        store.close().await;

        let store = Store::open(root.path())?;
        let mut result = (String::new(), 0);
        let survivor = Survivor::open(&store, &config, Arc::new(KeyMachine)).await?;
        let committed = survivor.reader()?.applied();
        let begin = |state: &StateReader| {
            let keys = state.scan(b"a", b"z", 9)?.into_iter().flat_map(|(key, _)| key);
            result = (keys.map(char::from).collect(), committed);
            anyhow::Ok((100, None))
        };
        survivor.restart("127.0.0.1:1", 2, begin).await?;
        store.close().await;
        Ok(result)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn uncommitted_entries_are_kept_unless_the_state_is_replaced() -> anyhow::Result<()> {
        assert_eq!(recover(1, false).await?, ("abcd".to_owned(), 1));
        assert_eq!(recover(1, true).await?, ("x".to_owned(), 1));
        assert_eq!(recover(9, true).await?, ("x".to_owned(), 9));
        Ok(())
    }
}

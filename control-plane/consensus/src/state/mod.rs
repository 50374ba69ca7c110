//! openraft's state machine interface, implemented on RocksDB. Entries are applied in batches.

mod overlay;
mod prefetcher;
pub(crate) mod reclaim;

use std::cell::{Cell, RefCell};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::storage::{ApplyResponder, EntryResponder, RaftLogStorage as _, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use revoq_rows::{Reader, Write, WriteBuffer};
use rocksdb::WriteBatch;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::task::coop::consume_budget;

use crate::blocking::{ApplyThread, blocking_if_heavy, spawn_helper};
use crate::config::BATCH_BYTES_MAX;
use crate::digest::{self, Digest, RecentDigests};
use crate::journal::{Journal, RecordHeader};
use crate::log::LogStore;
use crate::machine::{AnyEvent, AnyMachine, Applied};
use crate::reader::StateReader;
use crate::snapshot::{Snapshot, SnapshotData, SnapshotTransfers, StateSnapshotBuilder};
use crate::store::{
    GroupStore, PrefetchedRows, StateMachineMetadata, change_key, membership, put_membership, put_state_meta,
    row_key, state_meta, without_wal,
};
use crate::types::{
    LogEntry, LogId, Membership, OpaquePayload, SnapshotMeta, TypeConfig, command_bytes, io_error,
};
use overlay::{OverlayReader, StoredRowReader, StoredValueSizes, WriteBackReader};
use prefetcher::Prefetcher;

/// Up to this many change rows are deleted individually, because range deletions slow down readers.
const POINT_DELETES_MAX: u64 = 4096;
/// The store is checked for congestion each time this many bytes have been applied.
const CONGESTION_CHECK_BYTES: usize = 256 * 1024;
const CONGESTION_POLL: Duration = Duration::from_millis(5);
/// A larger entry is applied on its own thread, so that the runtime keeps serving heartbeats and appends. A smaller
/// one is not worth two more wake-ups.
const INLINE_BYTES_MAX: usize = 2 * 1024;
/// So is the entry after one with more writes, because a short command can change many rows, and such commands
/// come in series.
const INLINE_WRITES_MAX: usize = 64;

/// The data that the state machine shares with its group.
pub(crate) struct SharedMachineState {
    pub(crate) store: Arc<GroupStore>,
    pub(crate) transfers: Arc<SnapshotTransfers>,
    changes_kept: u64,
    applied: watch::Sender<u64>,
    state_meta: Mutex<StateMachineMetadata>,
    recent: Mutex<RecentDigests>,
    /// False while startup replays entries that were applied before. Their effects are reported through
    /// `restored`, not `publish`.
    live: AtomicBool,
    /// See [`SharedMachineState::freed_bytes`].
    freed: AtomicU64,
}

impl SharedMachineState {
    pub(crate) fn open(store: Arc<GroupStore>, changes_kept: u64) -> io::Result<Arc<Self>> {
        let at = store.with_state(state_meta)?;
        let (applied, _) = watch::channel(at.index());
        let live = AtomicBool::new(false);
        let mut recent = RecentDigests::default();
        // Index 0 is a valid entry, so it does not mean that nothing has been applied.
        if at.applied.is_some() {
            recent.restart(at.index(), at.digest);
        }
        let state_meta = Mutex::new(at);
        let recent = Mutex::new(recent);
        // Any part of a state with short-lived rows may be garbage. Other states are worth a full compaction
        // at startup only if the disk is low.
        let may_be_garbage = store.shared.tuning.budget.write_back || store.shared.disk()?.is_low();
        let freed = AtomicU64::new(if may_be_garbage { store.state_file_bytes()? } else { 0 });
        Ok(Arc::new(Self {
            store,
            transfers: Arc::default(),
            changes_kept,
            applied,
            state_meta,
            recent,
            live,
            freed,
        }))
    }

    /// Estimates the bytes of rows that were deleted or replaced since [`SharedMachineState::reset_freed_bytes`].
    pub(crate) fn freed_bytes(&self) -> u64 {
        self.freed.load(Ordering::Relaxed)
    }

    pub(crate) fn reset_freed_bytes(&self) {
        self.freed.store(0, Ordering::Relaxed);
    }

    /// Writes the write-back buffer to RocksDB. A failure is reported as a fault of the store.
    pub(crate) async fn flush_buffer(&self) {
        if self.store.is_dirty() {
            // This fails only after a panic.
            let _ = self.spawn_flush(GroupStore::flush_buffer).await;
        }
    }

    fn spawn_flush(&self, flush: fn(&GroupStore) -> io::Result<()>) -> JoinHandle<()> {
        let store = Arc::clone(&self.store);
        spawn_helper(move || {
            if let Err(error) = flush(&store) {
                store.shared.database.report(format!("buffered rows cannot be written: {error}"));
            }
        })
    }

    pub(crate) async fn flush_journal(&self) {
        if self.store.journal.is_some() {
            let store = Arc::clone(&self.store);
            // This fails only if the runtime is shutting down.
            let _ = tokio::task::spawn_blocking(move || store.flush_journal()).await;
        }
    }

    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(crate) fn state_meta(&self) -> StateMachineMetadata {
        self.state_meta.lock().clone()
    }

    /// Returns the latest digest at or before `index`.
    pub(crate) fn digest_until(&self, index: u64) -> Option<(u64, Digest)> {
        self.recent.lock().until(index)
    }

    /// Returns the digest at `index`, if it is recent enough.
    pub(crate) fn digest_at(&self, index: u64) -> Option<Digest> {
        self.recent.lock().at(index)
    }

    /// Starts publishing the events of applied batches.
    pub(crate) fn start_publishing(&self) {
        self.live.store(true, Ordering::Release);
    }

    /// Records that entries with these digests were applied.
    fn advanced(&self, state_meta: StateMachineMetadata, digests: Vec<(u64, Digest)>) {
        self.recent.lock().extend(digests);
        self.set_applied(state_meta);
    }

    /// Records that a snapshot replaced the state.
    fn replaced(&self, state_meta: StateMachineMetadata) {
        self.recent.lock().restart(state_meta.index(), state_meta.digest);
        self.set_applied(state_meta);
    }

    fn set_applied(&self, state_meta: StateMachineMetadata) {
        let index = state_meta.index();
        *self.state_meta.lock() = state_meta;
        self.applied.send_replace(index);
    }
}

/// Applies entries with a [`Machine`](crate::Machine). A clone only serves to apply one entry on another thread,
/// and then replaces the original.
#[derive(Clone)]
pub(crate) struct StateMachine {
    shared_state: Arc<SharedMachineState>,
    machine: AnyMachine,
    prefetcher: Arc<Prefetcher>,
    thread: Arc<ApplyThread>,
    /// Set once openraft supplies the entries, which may lack their commands.
    log: Option<LogStore>,
    state_meta: StateMachineMetadata,
    membership: Membership,
    /// Bytes applied since the last check for congestion.
    unchecked_bytes: usize,
    /// The number of rows that the last entry wrote.
    last_writes: usize,
}

/// The accumulated effects of the entries applied since the last write.
#[derive(Default)]
struct ApplyBatch {
    pending: WriteBuffer,
    sizes: StoredValueSizes,
    changes: Vec<(u64, Vec<u8>)>,
    events: Vec<(u64, AnyEvent)>,
    responses: Vec<(ApplyResponder<TypeConfig>, Bytes)>,
    digests: Vec<(u64, Digest)>,
    membership_changed: bool,
    bytes: usize,
}

impl StateMachine {
    pub(crate) fn open(shared_state: Arc<SharedMachineState>, machine: AnyMachine) -> io::Result<Self> {
        let state_meta = shared_state.store.with_state(state_meta)?;
        let membership = shared_state.store.with_state(membership)?;
        let prefetcher = Prefetcher::new(Arc::clone(&shared_state.store), Arc::clone(&machine));
        Ok(Self {
            shared_state,
            machine,
            prefetcher,
            thread: Arc::new(ApplyThread::new()),
            log: None,
            state_meta,
            membership,
            unchecked_bytes: 0,
            last_writes: 0,
        })
    }

    /// Applies the committed entries that the state lost in a crash. openraft would do this too, but it reads
    /// 64 entries at a time, whatever their size.
    pub(crate) async fn replay(&mut self, log: &mut LogStore) -> io::Result<()> {
        let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let committed = log.read_committed().await?;
        let entries = log.entries(next(self.state_meta.applied), next(committed));
        self.apply(stream::iter(entries.map(|entry| entry.map(|entry| (entry, None))))).await
    }

    /// Prepares to apply the entries that openraft reads from `log`. Their rows are read as soon as they are
    /// appended.
    pub(crate) fn follow(&mut self, log: &mut LogStore) {
        let prefetcher = Arc::clone(&self.prefetcher);
        log.on_append = Arc::new(move |entry| prefetcher.start(entry));
        self.log = Some(log.clone());
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.state_meta.applied, last_membership: self.membership.clone() }
    }

    fn is_write_back(&self) -> bool {
        self.shared_state.store.shared.tuning.budget.write_back
    }

    fn is_heavy(&self, entry: &LogEntry) -> bool {
        command_bytes(entry) > INLINE_BYTES_MAX || self.last_writes > INLINE_WRITES_MAX
    }

    /// Applies one entry on top of the earlier ones, and returns its response.
    async fn apply_entry(
        &mut self,
        entry: LogEntry,
        rows: PrefetchedRows,
        work: &mut ApplyBatch,
    ) -> io::Result<Bytes> {
        if !self.is_heavy(&entry) {
            // A long series of small entries must not occupy the runtime either.
            consume_budget().await;
            return self.apply_now(entry, rows, work);
        }
        let mut this = self.clone();
        let mut batch = std::mem::take(work);
        let apply = move || (this.apply_now(entry, rows, &mut batch), this, batch);
        let response;
        (response, *self, *work) = self.thread.run(apply).await;
        response
    }

    fn apply_now(
        &mut self,
        entry: LogEntry,
        rows: PrefetchedRows,
        work: &mut ApplyBatch,
    ) -> io::Result<Bytes> {
        if self.is_write_back() {
            self.apply_to_buffer(entry, rows, work)
        } else {
            self.apply_to_batch(entry, work)
        }
    }

    /// Adds the entry's writes to the batch, which [`StateMachine::commit`] writes to RocksDB.
    fn apply_to_batch(&mut self, entry: LogEntry, work: &mut ApplyBatch) -> io::Result<Bytes> {
        let applied = self.shared_state.store.with_state(|db, family| {
            let stored = StoredRowReader::new(db, family, &mut work.sizes);
            self.evaluate(&entry, &OverlayReader { pending: &work.pending, stored })
        })?;
        let (writes, response) = self.record(entry, applied, work);
        work.pending.extend(writes);
        Ok(response)
    }

    /// Adds the entry's writes to the write-back buffer.
    fn apply_to_buffer(
        &mut self,
        entry: LogEntry,
        rows: PrefetchedRows,
        work: &mut ApplyBatch,
    ) -> io::Result<Bytes> {
        let store = Arc::clone(&self.shared_state.store);
        let mut buffer = store.write_back();
        buffer.use_prefetched(rows);
        let dirty = buffer.rows();
        let sizes = RefCell::new(&mut work.sizes);
        let cache = RefCell::new(&mut *buffer.cache);
        let prefetched = &buffer.prefetched;
        let reads = &Cell::new(0);
        let machine = &self.machine;
        let applied = self.evaluate(
            &entry,
            &WriteBackReader { store: &store, machine, dirty, prefetched, reads, cache, sizes },
        )?;
        self.prefetcher.record_reads(reads.get());
        if applied.change.is_some() {
            return Err(io::Error::other(
                "the machine returned a change row, which needs a write-through store",
            ));
        }
        let (writes, response) = self.record(entry, applied, work);
        self.raise_changes_floor();
        let membership = std::mem::take(&mut work.membership_changed).then_some(&self.membership);
        let freed = buffer.commit(
            writes,
            &self.state_meta,
            membership,
            |write| work.sizes.freed_by(write),
            &self.machine,
        )?;
        if buffer.freeze_if_nearly_full() {
            self.shared_state.spawn_flush(GroupStore::flush_frozen);
        }
        self.shared_state.freed.fetch_add(freed as u64, Ordering::Relaxed);
        Ok(response)
    }

    fn evaluate(&self, entry: &LogEntry, reader: &dyn Reader) -> io::Result<Applied<AnyEvent>> {
        let EntryPayload::Normal(command) = &entry.payload else {
            return Ok(Applied { writes: Vec::new(), change: None, response: Vec::new(), event: None });
        };
        self.machine
            .apply(reader, entry.log_id.index, &command.0)
            .map_err(|e| io::Error::other(e.to_string()))
    }

    /// Records an evaluated entry in the metadata and the batch. Returns its writes and its response.
    fn record(
        &mut self,
        entry: LogEntry,
        applied: Applied<AnyEvent>,
        work: &mut ApplyBatch,
    ) -> (Vec<Write>, Bytes) {
        let index = entry.log_id.index;
        match entry.payload {
            EntryPayload::Normal(command) => work.bytes += command.0.len(),
            EntryPayload::Membership(members) => {
                self.membership = Membership::new(Some(entry.log_id), members);
                work.membership_changed = true;
            }
            EntryPayload::Blank => {}
        }
        self.state_meta.applied = Some(entry.log_id);
        self.last_writes = applied.writes.len();
        let before = self.state_meta.digest;
        let change = applied.change.as_deref();
        let after = digest::advance(&before, index, &applied.writes, change);
        self.state_meta.digest = after;
        if let Some(journal) = &self.shared_state.store.journal {
            journal.push(&RecordHeader { index, before, after }, &applied.writes, change);
        }
        let written = applied.writes.iter().map(|write| match write {
            Write::Put(key, value) => key.len() + value.len(),
            Write::Delete(key) | Write::DeleteOnce(key) => key.len(),
        });
        work.bytes += applied.change.as_ref().map_or(0, Vec::len) + written.sum::<usize>();
        work.digests.push((index, self.state_meta.digest));
        work.changes.extend(applied.change.map(|row| (index, row)));
        work.events.extend(applied.event.map(|event| (index, event)));
        (applied.writes, applied.response.into())
    }

    /// Raises the floor of the change rows, and returns the range from the old floor to the new one.
    fn raise_changes_floor(&mut self) -> std::ops::Range<u64> {
        let floor = self.state_meta.index().saturating_sub(self.shared_state.changes_kept);
        let pruned = self.state_meta.changes_floor..floor.max(self.state_meta.changes_floor);
        self.state_meta.changes_floor = pruned.end;
        pruned
    }

    /// Commits the batch, and then waits while the store is congested.
    ///
    /// A write stall in RocksDB would block log appends and therefore heartbeats. Waiting here only delays
    /// the responses, which slows down the proposers.
    async fn commit_and_pace(&mut self, work: &mut ApplyBatch) -> io::Result<()> {
        self.unchecked_bytes += work.bytes;
        self.commit(work)?;
        if self.shared_state.store.journal.as_ref().is_some_and(Journal::is_queue_full) {
            self.shared_state.flush_journal().await;
        }
        if self.unchecked_bytes >= CONGESTION_CHECK_BYTES {
            self.unchecked_bytes = 0;
            let store = &self.shared_state.store;
            let fault = store.shared.database.fault();
            while store.is_congested()? && fault.borrow().is_none() {
                tokio::time::sleep(CONGESTION_POLL).await;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Writes any pending rows in one batch, then publishes the events and sends the responses.
    fn commit(&mut self, work: &mut ApplyBatch) -> io::Result<()> {
        let work = std::mem::take(work);
        if !self.is_write_back() {
            let pruned = self.raise_changes_floor();
            blocking_if_heavy(work.bytes, || {
                self.write(work.pending, &work.sizes, &work.changes, pruned, work.membership_changed)
            })?;
        }
        self.shared_state.advanced(self.state_meta.clone(), work.digests);
        if self.shared_state.live.load(Ordering::Acquire) {
            self.machine.publish(self.state_meta.index(), work.events);
        }
        for (responder, response) in work.responses {
            responder.send(OpaquePayload(response));
        }
        Ok(())
    }

    fn write(
        &self,
        pending: WriteBuffer,
        sizes: &StoredValueSizes,
        changes: &[(u64, Vec<u8>)],
        pruned: std::ops::Range<u64>,
        membership_changed: bool,
    ) -> io::Result<()> {
        self.shared_state.store.with_state(|db, family| {
            let mut batch = WriteBatch::default();
            let mut freed = 0;
            for write in pending.into_writes() {
                freed += sizes.freed_by(&write);
                match write {
                    Write::Put(key, value) => batch.put_cf(family, row_key(&key), value),
                    Write::Delete(key) => batch.delete_cf(family, row_key(&key)),
                    Write::DeleteOnce(key) => batch.single_delete_cf(family, row_key(&key)),
                }
            }
            self.shared_state.freed.fetch_add(freed as u64, Ordering::Relaxed);
            for (index, change) in changes {
                batch.put_cf(family, change_key(*index), change);
            }
            if pruned.end - pruned.start > POINT_DELETES_MAX {
                batch.delete_range_cf(family, change_key(pruned.start), change_key(pruned.end + 1));
            } else {
                (pruned.start..pruned.end).for_each(|index| batch.delete_cf(family, change_key(index + 1)));
            }
            if membership_changed {
                put_membership(&mut batch, family, &self.membership)?;
            }
            put_state_meta(&mut batch, family, &self.state_meta)?;
            db.write_opt(batch, &without_wal()).map_err(io_error)
        })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = StateSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.state_meta.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut work = ApplyBatch::default();
        let mut has_pending = false;
        while let Some((entry, responder)) = entries.try_next().await? {
            let entry = match &self.log {
                Some(log) => log.release_to_apply(entry)?,
                None => entry,
            };
            // An urgent event must not wait for the batches of a bulk change that follow it. A write-back store
            // has no such events, and would wake its readers for each large message.
            if has_pending && self.is_heavy(&entry) && !self.is_write_back() {
                self.commit_and_pace(&mut work).await?;
            }
            let rows = self.prefetcher.take(entry.log_id.index).await;
            let response = self.apply_entry(entry, rows, &mut work).await?;
            work.responses.extend(responder.map(|responder| (responder, response)));
            has_pending = true;
            if work.bytes > BATCH_BYTES_MAX {
                self.commit_and_pace(&mut work).await?;
                has_pending = false;
            }
        }
        if has_pending { self.commit_and_pace(&mut work).await } else { Ok(()) }
    }

    async fn get_snapshot_builder(&mut self) -> StateSnapshotBuilder {
        StateSnapshotBuilder { store: Arc::clone(&self.shared_state.store), meta: self.meta() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let store = Arc::clone(&self.shared_state.store);
        let expected = meta.clone();
        let installed = tokio::task::spawn_blocking(move || {
            let files = snapshot.into_files(&store.shared)?;
            store.replace_state(&expected, files.paths())
        });
        self.state_meta = installed.await.map_err(io::Error::other)??;
        self.membership = meta.last_membership.clone();
        self.prefetcher.clear();
        tracing::info!(revision = self.state_meta.index(), "installed a snapshot");
        self.shared_state.replaced(self.state_meta.clone());
        let state = StateReader::new(&self.shared_state.store)?;
        let machine = Arc::clone(&self.machine);
        let restored = tokio::task::spawn_blocking(move || machine.restored(state.applied(), &state));
        restored.await.map_err(io::Error::other)?.map_err(|e| io::Error::other(e.to_string()))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        if self.state_meta.applied.is_none() {
            return Ok(None);
        }
        // The current state is more useful than that of the last compaction, and a RocksDB snapshot of it is
        // cheap.
        let reader = StateReader::flushed(&self.shared_state.store)?;
        Ok(Some(Snapshot { meta: self.meta(), snapshot: SnapshotData::Local(reader) }))
    }
}

//! An in-memory session store. Its sessions are lost when the node stops.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::{DeviceName, Fingerprint, Principal, SessionStorageMode, TenantName};
use revoq_mqtt::ClientId;
use revoq_overload::Share;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::offline::{
    ClaimOutcome, DueSessionEvent, OfflineSession, OfflineSessionTotals, PreviousSession, SessionNotStored,
};
use crate::clock;
use crate::gate::DisconnectCause;
use crate::log_client::ClaimError;
use crate::pool::{Tenancy, TenantPool};
use crate::registry::ConnectionEntry;

const PARTITIONS: usize = 64;
/// How long a claim waits for the previous connection. After a takeover, that connection closes as soon as
/// its last packets are handled, which is well within this time.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);
/// Will delays and session expiry are in seconds, so deadlines this close together are handled as one batch.
const DUE_WAIT_MIN: Duration = Duration::from_millis(50);
/// Limits each wait, because timers do not advance while the machine is suspended.
const DUE_WAIT_MAX: Duration = Duration::from_secs(1);

/// For replicated sessions the key includes the device, so two devices with the same client id do not
/// conflict.
type SessionKey = (TenantName, Option<DeviceName>, ClientId);
type FingerprintIndex = Mutex<HashMap<Fingerprint, HashSet<SessionKey>>>;

/// Client ids and offline sessions, with an index by credential. Both are partitioned to reduce lock
/// contention.
pub(crate) struct MemorySessionStore {
    hasher: RandomState,
    partitions: [Mutex<SessionPartition>; PARTITIONS],
    by_fingerprint: [FingerprintIndex; PARTITIONS],
    offline: TenantPool,
    /// The earliest deadline in boot clock milliseconds, or `u64::MAX` if there is none.
    /// [`MemorySessionStore::due`] is woken when an earlier one is added.
    next_due: AtomicU64,
    earlier: Notify,
}

#[derive(Default)]
struct SessionPartition {
    holders: HashMap<SessionKey, ClientIdHolder>,
    /// The next deadline of each offline session.
    due: BTreeSet<(u64, SessionKey)>,
}

enum ClientIdHolder {
    Connected {
        entry: Arc<ConnectionEntry>,
        /// Connections waiting for the session. The senders are dropped when it becomes available or ends.
        waiting: Vec<oneshot::Sender<()>>,
    },
    Offline(Box<OfflineSession>),
}

enum ClaimAttempt {
    Done(PreviousSession),
    /// The connection that holds the session must close first.
    Wait {
        took_over: bool,
        released: oneshot::Receiver<()>,
    },
}

impl MemorySessionStore {
    /// Creates a store for at most `offline_max` offline sessions.
    pub(crate) fn new(offline_max: usize, tenancy: Tenancy) -> MemorySessionStore {
        MemorySessionStore {
            hasher: RandomState::new(),
            partitions: std::array::from_fn(|_| Mutex::default()),
            by_fingerprint: std::array::from_fn(|_| Mutex::default()),
            offline: TenantPool::new(offline_max, tenancy),
            next_due: AtomicU64::new(u64::MAX),
            earlier: Notify::new(),
        }
    }

    /// Whether a connection that has not been cut holds the client id.
    pub(super) fn is_connected(&self, entry: &ConnectionEntry) -> bool {
        let key = key(entry);
        let partition = self.partition(&key).lock();
        matches!(partition.holders.get(&key), Some(ClientIdHolder::Connected { entry, .. }) if entry.gate.is_open())
    }

    /// Whether a connection waits for the holder of the client id to close.
    pub(super) fn is_contested(&self, entry: &ConnectionEntry) -> bool {
        let key = key(entry);
        let partition = self.partition(&key).lock();
        matches!(partition.holders.get(&key), Some(ClientIdHolder::Connected { waiting, .. }) if !waiting.is_empty())
    }

    /// Assigns the client id to a registered connection. The connection that previously held the id is cut,
    /// and has closed when this returns, so everything that it sent precedes the new connection's packets.
    /// The existing session ends if `clean_start` is set or the device differs.
    pub(super) async fn claim(
        &self,
        entry: &Arc<ConnectionEntry>,
        clean_start: bool,
    ) -> Result<ClaimOutcome, ClaimError> {
        let deadline = Instant::now() + CLAIM_TIMEOUT;
        let mut cut = false;
        loop {
            let previous = self.cut_local_predecessor(entry);
            match previous.unwrap_or_else(|| self.try_claim(entry, clean_start)) {
                ClaimAttempt::Done(previous) => return Ok(ClaimOutcome { took_over: cut, previous }),
                ClaimAttempt::Wait { took_over, released } => {
                    cut |= took_over;
                    // A dropped sender means that the connection has left.
                    let _ = timeout_at(deadline, released).await.map_err(|_| ClaimError::Busy)?;
                }
            }
        }
    }

    /// Cuts a connection of the same device that started while sessions were stored locally. That
    /// connection must close before the claim proceeds.
    fn cut_local_predecessor(&self, entry: &Arc<ConnectionEntry>) -> Option<ClaimAttempt> {
        if entry.storage == SessionStorageMode::Node || entry.device.is_none() {
            return None;
        }
        let key = (entry.tenant.clone(), None, entry.client_id.clone());
        let mut partition = self.partition(&key).lock();
        let Some(ClientIdHolder::Connected { entry: holder, waiting }) = partition.holders.get_mut(&key)
        else {
            return None;
        };
        if holder.device != entry.device {
            return None;
        }
        let (sender, released) = oneshot::channel();
        waiting.push(sender);
        Some(ClaimAttempt::Wait { took_over: holder.cut(DisconnectCause::TakenOver), released })
    }

    fn try_claim(&self, entry: &Arc<ConnectionEntry>, clean_start: bool) -> ClaimAttempt {
        let key = key(entry);
        let mut partition = self.partition(&key).lock();
        if let Some(ClientIdHolder::Connected { entry: holder, waiting }) = partition.holders.get_mut(&key) {
            let (sender, released) = oneshot::channel();
            waiting.push(sender);
            return ClaimAttempt::Wait { took_over: holder.cut(DisconnectCause::TakenOver), released };
        }
        let connected = ClientIdHolder::Connected { entry: entry.clone(), waiting: Vec::new() };
        let mut previous = PreviousSession::Nothing;
        if let Some(ClientIdHolder::Offline(offline)) = partition.holders.insert(key.clone(), connected) {
            partition.due.remove(&(offline.due(), key.clone()));
            self.unindex(&offline, &key);
            let resumes = !clean_start && offline.belongs_to(&entry.principal());
            previous =
                if resumes { PreviousSession::Resumed(offline) } else { PreviousSession::Ended(offline) };
        }
        ClaimAttempt::Done(previous)
    }

    /// Returns the keys of the offline sessions of one credential, or of all credentials.
    fn keys(&self, credential: Option<&Fingerprint>) -> Vec<SessionKey> {
        match credential {
            Some(credential) => self
                .fingerprint_partition(credential)
                .lock()
                .get(credential)
                .into_iter()
                .flatten()
                .cloned()
                .collect(),
            None => self.partitions.iter().flat_map(SessionPartition::offline).collect(),
        }
    }

    /// Removes an offline session if `should_end` returns `true` for it.
    fn take(&self, key: &SessionKey, should_end: impl Fn(&OfflineSession) -> bool) -> Option<OfflineSession> {
        let mut partition = self.partition(key).lock();
        let Some(ClientIdHolder::Offline(offline)) = partition.holders.get(key) else { return None };
        if !should_end(offline) {
            return None;
        }
        let due = offline.due();
        partition.due.remove(&(due, key.clone()));
        let Some(ClientIdHolder::Offline(offline)) = partition.holders.remove(key) else { return None };
        self.unindex(&offline, key);
        Some(*offline)
    }

    /// Removes a session from the credential index.
    fn unindex(&self, offline: &OfflineSession, key: &SessionKey) {
        for fingerprint in offline.principal.fingerprints() {
            let mut partition = self.fingerprint_partition(&fingerprint).lock();
            let Some(keys) = partition.get_mut(&fingerprint) else { continue };
            keys.remove(key);
            if keys.is_empty() {
                partition.remove(&fingerprint);
            }
        }
    }

    /// Waits until a will or an expiry is due, and takes it. Only one task may call this.
    pub(super) async fn due(&self) -> Vec<DueSessionEvent> {
        loop {
            let now = clock::now().boot;
            let due = self.take_due(now);
            if !due.is_empty() {
                return due;
            }
            let next = self.next_due.load(Ordering::SeqCst);
            let longest = if next == u64::MAX { Duration::MAX } else { DUE_WAIT_MAX };
            let wait = Duration::from_millis(next.saturating_sub(now)).clamp(DUE_WAIT_MIN, longest);
            // Check again, whether notified or timed out.
            let _ = timeout(wait, self.earlier.notified()).await;
        }
    }

    /// Takes everything that is due at `now`, and stores the next deadline in `next_due`.
    fn take_due(&self, now: u64) -> Vec<DueSessionEvent> {
        // Reset first, so that a session stored during the scan records its own deadline.
        self.next_due.store(u64::MAX, Ordering::SeqCst);
        let mut due = Vec::new();
        let mut next = u64::MAX;
        for partition in &self.partitions {
            let mut partition = partition.lock();
            while partition.due.first().is_some_and(|(at, _)| *at <= now) {
                let (_, key) = partition.due.pop_first().expect("the set is not empty");
                due.extend(self.handle_deadline(&mut partition, key, now));
            }
            next = next.min(partition.due.first().map_or(u64::MAX, |(at, _)| *at));
        }
        self.next_due.fetch_min(next, Ordering::SeqCst);
        due
    }

    /// Handles a session whose deadline has passed.
    fn handle_deadline(
        &self,
        partition: &mut SessionPartition,
        key: SessionKey,
        now: u64,
    ) -> Option<DueSessionEvent> {
        let Some(ClientIdHolder::Offline(offline)) = partition.holders.get_mut(&key) else { return None };
        if offline.expires <= now {
            let Some(ClientIdHolder::Offline(offline)) = partition.holders.remove(&key) else { return None };
            self.unindex(&offline, &key);
            return Some(DueSessionEvent::Expired(offline));
        }
        let will = offline.take_will()?;
        let next = offline.due();
        partition.due.insert((next, key));
        Some(DueSessionEvent::Will(Box::new(will)))
    }

    fn partition(&self, key: &SessionKey) -> &Mutex<SessionPartition> {
        let hash = self.hasher.hash_one(key);
        &self.partitions[usize::try_from(hash % PARTITIONS as u64).unwrap_or(0)]
    }

    fn fingerprint_partition(&self, fingerprint: &Fingerprint) -> &FingerprintIndex {
        &self.by_fingerprint[usize::from(fingerprint.0[0]) % PARTITIONS]
    }

    /// Stores the session of a client that has gone offline. If another connection holds the client id, or
    /// its tenant has too many sessions, the session is returned in the error and must end.
    pub(super) fn insert_offline(
        &self,
        entry: &Arc<ConnectionEntry>,
        mut offline: Box<OfflineSession>,
    ) -> Result<(), SessionNotStored> {
        let key = key(entry);
        let mut partition = self.partition(&key).lock();
        let Some(holder) = partition.holders.get_mut(&key).filter(|holder| holder.is(entry)) else {
            return Err(SessionNotStored { offline, is_full: false });
        };
        offline.slot = self.offline.try_acquire(Share::of(&entry.tenant), 1);
        // The limit does not apply if the client is already reconnecting: the session will not stay offline
        // long.
        if offline.slot.is_none() && !holder.is_awaited() {
            partition.holders.remove(&key);
            return Err(SessionNotStored { offline, is_full: true });
        }
        let fingerprints = offline.principal.fingerprints();
        let due = offline.due();
        // This drops the senders, so connections waiting for the session retry.
        *holder = ClientIdHolder::Offline(offline);
        for fingerprint in fingerprints {
            self.fingerprint_partition(&fingerprint)
                .lock()
                .entry(fingerprint)
                .or_default()
                .insert(key.clone());
        }
        partition.due.insert((due, key));
        drop(partition);
        if self.next_due.fetch_min(due, Ordering::SeqCst) > due {
            self.earlier.notify_one();
        }
        Ok(())
    }

    /// Releases the client id, unless another connection has claimed it since.
    pub(super) fn release(&self, entry: &Arc<ConnectionEntry>) {
        let key = key(entry);
        let mut partition = self.partition(&key).lock();
        if partition.holders.get(&key).is_some_and(|holder| holder.is(entry)) {
            partition.holders.remove(&key);
        }
    }

    /// Removes and returns the sessions whose principal matches `should_end`, for one credential or for all.
    pub(super) fn discard(
        &self,
        credential: Option<&Fingerprint>,
        should_end: &dyn Fn(&Principal) -> bool,
    ) -> Vec<OfflineSession> {
        self.keys(credential)
            .iter()
            .filter_map(|key| self.take(key, |offline| should_end(&offline.principal)))
            .collect()
    }

    /// Counts the offline sessions that match `is_selected`, for one credential or for all.
    pub(super) fn count(
        &self,
        credential: Option<&Fingerprint>,
        is_selected: &dyn Fn(&OfflineSession) -> bool,
    ) -> OfflineSessionTotals {
        let mut counts = OfflineSessionTotals::default();
        for key in self.keys(credential) {
            let partition = self.partition(&key).lock();
            let Some(ClientIdHolder::Offline(offline)) = partition.holders.get(&key) else { continue };
            if is_selected(offline) {
                counts.sessions += 1;
                counts.messages += offline.subscriptions.queued_count() as u64;
            }
        }
        counts
    }

    /// Returns the number of client ids held by connections, and the number of offline sessions.
    pub(super) fn len(&self) -> (usize, usize) {
        let holders: usize = self.partitions.iter().map(|partition| partition.lock().holders.len()).sum();
        let offline = self.partitions.iter().map(|partition| partition.lock().due.len()).sum();
        (holders.saturating_sub(offline), offline)
    }
}

impl SessionPartition {
    fn offline(this: &Mutex<SessionPartition>) -> Vec<SessionKey> {
        this.lock().due.iter().map(|(_, key)| key.clone()).collect()
    }
}

impl ClientIdHolder {
    fn is(&self, entry: &Arc<ConnectionEntry>) -> bool {
        matches!(self, ClientIdHolder::Connected { entry: holder, .. } if Arc::ptr_eq(holder, entry))
    }

    /// Whether another connection is waiting for the session.
    fn is_awaited(&self) -> bool {
        matches!(self, ClientIdHolder::Connected { waiting, .. } if waiting.iter().any(|sender| !sender.is_closed()))
    }
}

fn key(entry: &ConnectionEntry) -> SessionKey {
    let device = match entry.storage {
        SessionStorageMode::Node => None,
        SessionStorageMode::Replicated => entry.device.clone(),
    };
    (entry.tenant.clone(), device, entry.client_id.clone())
}

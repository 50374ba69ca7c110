//! An in-memory session store. Its sessions are lost when the node stops.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoq_credentials::{DeviceName, Fingerprint, Keeping, Principal, TenantName};
use revoq_mqtt::ClientId;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::store::{Away, Before, Busy, Claimed, Due, NotKept, SessionStore, Waiting};
use crate::access::{Entry, Shut};
use crate::clock;

const SHARDS: usize = 64;
/// How long a claim waits for the previous connection. After a takeover, that connection closes as soon as
/// its last packets are handled, which is well within this time.
const CLAIM_PATIENCE: Duration = Duration::from_secs(5);
/// Will delays and session expiry are in seconds, so deadlines this close together are handled as one batch.
const DUE_WAIT_MIN: Duration = Duration::from_millis(50);
/// Limits each wait, because timers do not advance while the machine is suspended.
const DUE_WAIT_MAX: Duration = Duration::from_secs(1);

/// For replicated sessions the key includes the device, so two devices with the same client id do not
/// conflict.
type Key = (TenantName, Option<DeviceName>, ClientId);
type ByFingerprint = Mutex<HashMap<Fingerprint, HashSet<Key>>>;

/// Client ids and offline sessions, with an index by credential. Both are partitioned to reduce lock
/// contention.
pub(crate) struct MemoryStore {
    hasher: RandomState,
    shards: [Mutex<Shard>; SHARDS],
    by_fingerprint: [ByFingerprint; SHARDS],
    away: AtomicUsize,
    away_max: usize,
    /// The earliest deadline in boot clock milliseconds, or `u64::MAX` if there is none.
    /// [`SessionStore::due`] is woken when an earlier one is added.
    next_due: AtomicU64,
    earlier: Notify,
}

#[derive(Default)]
struct Shard {
    holders: HashMap<Key, Holder>,
    /// The next deadline of each offline session.
    due: BTreeSet<(u64, Key)>,
}

enum Holder {
    Here {
        entry: Arc<Entry>,
        /// Connections waiting for the session. The senders are dropped when it becomes available or ends.
        waiting: Vec<oneshot::Sender<()>>,
    },
    Away(Box<Away>),
}

enum Attempt {
    Done(Before),
    /// The connection that holds the session must close first.
    Wait {
        took_over: bool,
        left: oneshot::Receiver<()>,
    },
}

impl MemoryStore {
    /// Creates a store for at most `offline_max` offline sessions.
    pub(crate) fn new(away_max: usize) -> MemoryStore {
        MemoryStore {
            hasher: RandomState::new(),
            shards: std::array::from_fn(|_| Mutex::default()),
            by_fingerprint: std::array::from_fn(|_| Mutex::default()),
            away: AtomicUsize::new(0),
            away_max,
            next_due: AtomicU64::new(u64::MAX),
            earlier: Notify::new(),
        }
    }

    async fn claim_patiently(&self, entry: &Arc<Entry>, clean_start: bool) -> Result<Claimed, Busy> {
        let deadline = Instant::now() + CLAIM_PATIENCE;
        let mut cut = false;
        loop {
            let before = self.oust(entry);
            match before.unwrap_or_else(|| self.try_claim(entry, clean_start)) {
                Attempt::Done(before) => return Ok(Claimed { took_over: cut, before }),
                Attempt::Wait { took_over, left } => {
                    cut |= took_over;
                    // A dropped sender means that the connection has left.
                    let _ = timeout_at(deadline, left).await.map_err(|_| Busy)?;
                }
            }
        }
    }

    /// Cuts a connection of the same device that started while sessions were stored locally. That
    /// connection must close before the claim proceeds.
    fn oust(&self, entry: &Arc<Entry>) -> Option<Attempt> {
        if entry.keeping == Keeping::Node || entry.principal.device.is_none() {
            return None;
        }
        let key = (entry.principal.tenant.clone(), None, entry.client_id.clone());
        let mut shard = self.shard(&key).lock();
        let Some(Holder::Here { entry: holder, waiting }) = shard.holders.get_mut(&key) else { return None };
        if holder.principal.device != entry.principal.device {
            return None;
        }
        let (tell, left) = oneshot::channel();
        waiting.push(tell);
        Some(Attempt::Wait { took_over: holder.cut(Shut::TakenOver), left })
    }

    fn try_claim(&self, entry: &Arc<Entry>, clean_start: bool) -> Attempt {
        let key = key(entry);
        let mut shard = self.shard(&key).lock();
        if let Some(Holder::Here { entry: holder, waiting }) = shard.holders.get_mut(&key) {
            let (tell, left) = oneshot::channel();
            waiting.push(tell);
            return Attempt::Wait { took_over: holder.cut(Shut::TakenOver), left };
        }
        let here = Holder::Here { entry: entry.clone(), waiting: Vec::new() };
        let mut before = Before::Nothing;
        if let Some(Holder::Away(away)) = shard.holders.insert(key.clone(), here) {
            shard.due.remove(&(away.due(), key.clone()));
            self.forget(&away, &key);
            let resumes = !clean_start && away.is_of(&entry.principal);
            before = if resumes { Before::Resumed(away) } else { Before::Ended(away) };
        }
        Attempt::Done(before)
    }

    /// Returns the keys of the offline sessions of one credential, or of all credentials.
    fn keys(&self, of: Option<&Fingerprint>) -> Vec<Key> {
        match of {
            Some(of) => self.fingerprint_shard(of).lock().get(of).into_iter().flatten().cloned().collect(),
            None => self.shards.iter().flat_map(Shard::away).collect(),
        }
    }

    /// Removes an offline session if `should_end` returns `true` for it.
    fn take(&self, key: &Key, ends: impl Fn(&Away) -> bool) -> Option<Away> {
        let mut shard = self.shard(key).lock();
        let Some(Holder::Away(away)) = shard.holders.get(key) else { return None };
        if !ends(away) {
            return None;
        }
        let due = away.due();
        shard.due.remove(&(due, key.clone()));
        let Some(Holder::Away(away)) = shard.holders.remove(key) else { return None };
        self.forget(&away, key);
        Some(*away)
    }

    /// Removes a session from the offline count and the credential index.
    fn forget(&self, away: &Away, key: &Key) {
        self.away.fetch_sub(1, Ordering::Relaxed);
        for fingerprint in away.principal.fingerprints() {
            let mut shard = self.fingerprint_shard(&fingerprint).lock();
            let Some(keys) = shard.get_mut(&fingerprint) else { continue };
            keys.remove(key);
            if keys.is_empty() {
                shard.remove(&fingerprint);
            }
        }
    }

    async fn wait_for_due(&self) -> Vec<Due> {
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
    fn take_due(&self, now: u64) -> Vec<Due> {
        // Reset first, so that a session stored during the scan records its own deadline.
        self.next_due.store(u64::MAX, Ordering::SeqCst);
        let (mut due, mut next) = (Vec::new(), u64::MAX);
        for shard in &self.shards {
            let mut shard = shard.lock();
            while shard.due.first().is_some_and(|(at, _)| *at <= now) {
                let (_, key) = shard.due.pop_first().expect("the set is not empty");
                due.extend(self.act(&mut shard, key, now));
            }
            next = next.min(shard.due.first().map_or(u64::MAX, |(at, _)| *at));
        }
        self.next_due.fetch_min(next, Ordering::SeqCst);
        due
    }

    /// Handles a session whose deadline has passed.
    fn act(&self, shard: &mut Shard, key: Key, now: u64) -> Option<Due> {
        let Some(Holder::Away(away)) = shard.holders.get_mut(&key) else { return None };
        if away.expires <= now {
            let Some(Holder::Away(away)) = shard.holders.remove(&key) else { return None };
            self.forget(&away, &key);
            return Some(Due::Expired(away));
        }
        let will = away.take_will()?;
        let next = away.due();
        shard.due.insert((next, key));
        Some(Due::Will(Box::new(will)))
    }

    fn shard(&self, key: &Key) -> &Mutex<Shard> {
        let hash = self.hasher.hash_one(key);
        &self.shards[usize::try_from(hash % SHARDS as u64).unwrap_or(0)]
    }

    fn fingerprint_shard(&self, fingerprint: &Fingerprint) -> &ByFingerprint {
        &self.by_fingerprint[usize::from(fingerprint.0[0]) % SHARDS]
    }
}

impl SessionStore for MemoryStore {
    fn claim<'a>(&'a self, entry: &'a Arc<Entry>, clean_start: bool) -> BoxFuture<'a, Result<Claimed, Busy>> {
        self.claim_patiently(entry, clean_start).boxed()
    }

    fn keep(&self, entry: &Arc<Entry>, away: Box<Away>) -> Result<(), NotKept> {
        let key = key(entry);
        let mut shard = self.shard(&key).lock();
        let Some(holder) = shard.holders.get_mut(&key).filter(|holder| holder.is(entry)) else {
            return Err(NotKept { away, is_full: false });
        };
        // The limit does not apply if the client is already reconnecting: the session will not stay offline
        // long.
        if self.away.fetch_add(1, Ordering::Relaxed) >= self.away_max && !holder.is_awaited() {
            self.away.fetch_sub(1, Ordering::Relaxed);
            shard.holders.remove(&key);
            return Err(NotKept { away, is_full: true });
        }
        let (fingerprints, due) = (away.principal.fingerprints(), away.due());
        // This drops the senders, so connections waiting for the session retry.
        *holder = Holder::Away(away);
        for fingerprint in fingerprints {
            self.fingerprint_shard(&fingerprint).lock().entry(fingerprint).or_default().insert(key.clone());
        }
        shard.due.insert((due, key));
        drop(shard);
        if self.next_due.fetch_min(due, Ordering::SeqCst) > due {
            self.earlier.notify_one();
        }
        Ok(())
    }

    fn release(&self, entry: &Arc<Entry>) {
        let key = key(entry);
        let mut shard = self.shard(&key).lock();
        if shard.holders.get(&key).is_some_and(|holder| holder.is(entry)) {
            shard.holders.remove(&key);
        }
    }

    fn discard(&self, of: Option<&Fingerprint>, ends: &dyn Fn(&Principal) -> bool) -> Vec<Away> {
        self.keys(of).iter().filter_map(|key| self.take(key, |away| ends(&away.principal))).collect()
    }

    fn count(&self, of: Option<&Fingerprint>, is_meant: &dyn Fn(&Away) -> bool) -> Waiting {
        let mut waiting = Waiting::default();
        for key in self.keys(of) {
            let shard = self.shard(&key).lock();
            let Some(Holder::Away(away)) = shard.holders.get(&key) else { continue };
            if is_meant(away) {
                waiting.sessions += 1;
                waiting.messages += away.subscriptions.waiting() as u64;
            }
        }
        waiting
    }

    fn due(&self) -> BoxFuture<'_, Vec<Due>> {
        self.wait_for_due().boxed()
    }

    fn len(&self) -> (usize, usize) {
        let holders: usize = self.shards.iter().map(|shard| shard.lock().holders.len()).sum();
        let away = self.away.load(Ordering::Relaxed);
        (holders.saturating_sub(away), away)
    }
}

impl Shard {
    fn away(this: &Mutex<Shard>) -> Vec<Key> {
        this.lock().due.iter().map(|(_, key)| key.clone()).collect()
    }
}

impl Holder {
    fn is(&self, entry: &Arc<Entry>) -> bool {
        matches!(self, Holder::Here { entry: holder, .. } if Arc::ptr_eq(holder, entry))
    }

    /// Whether another connection is waiting for the session.
    fn is_awaited(&self) -> bool {
        matches!(self, Holder::Here { waiting, .. } if waiting.iter().any(|tell| !tell.is_closed()))
    }
}

fn key(entry: &Entry) -> Key {
    let device = match entry.keeping {
        Keeping::Node => None,
        Keeping::Replicated => entry.principal.device.clone(),
    };
    (entry.principal.tenant.clone(), device, entry.client_id.clone())
}

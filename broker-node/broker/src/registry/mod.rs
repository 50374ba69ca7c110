//! The registry of all connections that have sent CONNECT, indexed by id, by credential and by client.

mod activity;
mod entry;
mod inspection;
#[cfg(test)]
mod tests;
mod wakeups;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use revoq_credentials::{AffectedPrincipals, Fingerprint, Principal, SecretCredential, TenantName};
use revoq_proto::diagnostics::ClientKey;

pub(crate) use entry::{ClientTransportKind, ConnectionEntry, NewConnection};
pub(crate) use inspection::Inspection;
#[cfg(test)]
pub(crate) use wakeups::IMMEDIATE_WAKEUPS_MAX;
pub(crate) use wakeups::WakeBatch;
use wakeups::wake_in_turn;

use crate::gate::DisconnectCause;
use crate::scheduler::Scheduler;

const SHARDS: usize = 64;

type ConnectionsById = Mutex<HashMap<u64, Arc<ConnectionEntry>>>;
/// Ordered, so that the connections of one credential form a range. A credential may have ten thousand
/// connections, and removing a connection must be as cheap as inserting it.
type ConnectionsByFingerprint = Mutex<BTreeMap<(Fingerprint, u64), Arc<ConnectionEntry>>>;
type ConnectionsByClient = Mutex<BTreeMap<(ClientKey, u64), Arc<ConnectionEntry>>>;

/// Sharded by connection id, with a separately sharded index by fingerprint, so that connecting takes no
/// global lock.
///
/// **Register, then decide.** A connection is inserted before it is evaluated against the view, and an event
/// is applied to the view before the registry is swept. Whether the insert or the sweep takes a shard's lock
/// first, no event is missed: either the sweep finds the connection, or the verdict uses a view that includes
/// the event.
pub(crate) struct ConnectionRegistry {
    next: AtomicU64,
    by_id: [ConnectionsById; SHARDS],
    by_fingerprint: [ConnectionsByFingerprint; SHARDS],
    by_client: [ConnectionsByClient; SHARDS],
    scheduler: Arc<Scheduler>,
}

/// Keeps a connection in the registry until it is dropped.
pub(crate) struct RegistrationGuard {
    registry: Arc<ConnectionRegistry>,
    entry: Arc<ConnectionEntry>,
}

impl RegistrationGuard {
    pub(crate) fn entry(&self) -> &Arc<ConnectionEntry> {
        &self.entry
    }

    /// Replaces the connection's secret, if `authorize` accepts the new principal. It must load the view itself,
    /// and must not call [`ConnectionEntry::principal`].
    ///
    /// The connection is indexed under both secrets meanwhile. A sweep that misses it, or that still reads the
    /// old principal, has therefore published its view before `authorize` runs.
    pub(crate) fn replace_secret<T, E>(
        &mut self,
        secret: SecretCredential,
        authorize: impl FnOnce(&Principal) -> Result<T, E>,
    ) -> Result<T, E> {
        let old = self.entry.principal();
        let new = Principal { secret: Some(secret), ..Principal::clone(&old) };
        let both = old.index_keys().chain(new.index_keys());
        self.registry.index(&self.entry, new.index_keys());
        let result = self.entry.replace_principal(new, authorize);
        let kept: Vec<_> = self.entry.principal().index_keys().collect();
        self.registry.unindex(&self.entry, both.filter(|key| !kept.contains(key)));
        result
    }
}

impl Drop for RegistrationGuard {
    fn drop(&mut self) {
        self.registry.remove(&self.entry);
        self.entry.gate.unregister();
    }
}

/// The outcome of a sweep. The tasks are not woken yet.
#[derive(Default)]
pub(crate) struct ConnectionSweepResult {
    /// Live sessions whose gate this sweep shut.
    pub(crate) sessions: u64,
    by_cause: [u64; DisconnectCause::ALL.len()],
    shut: Vec<Arc<ConnectionEntry>>,
}

impl ConnectionSweepResult {
    /// Returns the number of live sessions that were shut for one cause.
    pub(crate) fn sessions_by(&self, why: DisconnectCause) -> u64 {
        self.by_cause[why.index()]
    }

    pub(crate) fn shut(&mut self, entry: &Arc<ConnectionEntry>, why: DisconnectCause) {
        let live = u64::from(entry.shut_without_waking(why));
        self.sessions += live;
        self.by_cause[why.index()] += live;
        self.shut.push(entry.clone());
    }
}

impl ConnectionRegistry {
    pub(crate) fn new(scheduler: Arc<Scheduler>) -> Arc<ConnectionRegistry> {
        Arc::new(ConnectionRegistry {
            next: AtomicU64::new(1),
            by_id: std::array::from_fn(|_| Mutex::default()),
            by_client: std::array::from_fn(|_| Mutex::default()),
            by_fingerprint: std::array::from_fn(|_| Mutex::default()),
            scheduler,
        })
    }

    /// Registers a connection. This must happen before it is evaluated against the view.
    pub(crate) fn register(self: &Arc<ConnectionRegistry>, new: NewConnection) -> RegistrationGuard {
        let entry = Arc::new(ConnectionEntry::new(self.next.fetch_add(1, Ordering::Relaxed), new));
        self.id_shard(entry.id).lock().insert(entry.id, entry.clone());
        self.client_shard(entry.key).lock().insert((entry.key, entry.id), entry.clone());
        self.index(&entry, entry.principal().index_keys());
        RegistrationGuard { registry: self.clone(), entry }
    }

    fn remove(&self, entry: &Arc<ConnectionEntry>) {
        self.id_shard(entry.id).lock().remove(&entry.id);
        self.client_shard(entry.key).lock().remove(&(entry.key, entry.id));
        self.unindex(entry, entry.principal().index_keys());
    }

    fn index(&self, entry: &Arc<ConnectionEntry>, keys: impl Iterator<Item = Fingerprint>) {
        for fingerprint in keys {
            self.fingerprint_shard(&fingerprint).lock().insert((fingerprint, entry.id), entry.clone());
        }
    }

    fn unindex(&self, entry: &ConnectionEntry, keys: impl Iterator<Item = Fingerprint>) {
        for fingerprint in keys {
            self.fingerprint_shard(&fingerprint).lock().remove(&(fingerprint, entry.id));
        }
    }

    /// Evaluates every affected connection, and shuts its gate if `evaluate` returns a cause. The view that
    /// `evaluate` reads must already include the event.
    pub(crate) fn sweep(
        &self,
        affected: &[AffectedPrincipals],
        evaluate: impl Fn(&Principal) -> Option<DisconnectCause>,
    ) -> ConnectionSweepResult {
        let mut swept = ConnectionSweepResult::default();
        let mut broad = Vec::new();
        for one in affected {
            match one {
                AffectedPrincipals::Credential(fingerprint) => {
                    for entry in self.of_fingerprint(fingerprint) {
                        if let Some(why) = evaluate(&entry.principal()) {
                            swept.shut(&entry, why);
                        }
                    }
                }
                // Node changes do not affect clients.
                AffectedPrincipals::Node(_) => {}
                AffectedPrincipals::All
                | AffectedPrincipals::Settings
                | AffectedPrincipals::Tenant(_)
                | AffectedPrincipals::Certificates(_) => {
                    broad.push(one);
                }
            }
        }
        if !broad.is_empty() {
            self.each(|entry| {
                let principal = entry.principal();
                if broad.iter().any(|one| one.concerns(&principal))
                    && let Some(why) = evaluate(&principal)
                {
                    swept.shut(entry, why);
                }
            });
        }
        swept
    }

    pub(crate) fn get(&self, connection: u64) -> Option<Arc<ConnectionEntry>> {
        self.id_shard(connection).lock().get(&connection).cloned()
    }

    /// Returns the connections of one credential.
    pub(crate) fn of_fingerprint(&self, fingerprint: &Fingerprint) -> Vec<Arc<ConnectionEntry>> {
        let shard = self.fingerprint_shard(fingerprint).lock();
        shard.range((*fingerprint, 0)..=(*fingerprint, u64::MAX)).map(|(_, entry)| entry.clone()).collect()
    }

    /// Returns the connections of one client, oldest first.
    pub(crate) fn of_client(&self, key: ClientKey) -> Vec<Arc<ConnectionEntry>> {
        self.client_shard(key)
            .lock()
            .range((key, 0)..=(key, u64::MAX))
            .map(|(_, entry)| entry.clone())
            .collect()
    }

    /// Returns some of the connected clients. Consecutive values of `turn` cover all of them.
    pub(crate) fn some_clients(&self, turn: usize) -> HashSet<ClientKey> {
        self.by_client[turn % SHARDS].lock().keys().map(|(key, _)| *key).collect()
    }

    /// Counts a connection, unless its device already uses `limit` other client IDs on this node.
    pub(crate) fn try_count(&self, new: &ConnectionEntry, limit: Option<u32>) -> bool {
        let shard = self.client_shard(new.key).lock();
        let has_room = limit.is_none_or(|limit| {
            let own = shard.range((new.key, 0)..=(new.key, u64::MAX)).map(|(_, entry)| entry);
            let counted = own.filter(|entry| entry.gate.is_open() && entry.activity.lock().is_counted);
            let ids: HashSet<_> = counted.map(|entry| entry.client_id.as_bytes()).collect();
            ids.len() < limit as usize || ids.contains(new.client_id.as_bytes())
        });
        new.activity.lock().is_counted = has_room;
        has_room
    }

    /// Wakes the connections of some tenants and devices, so that idle ones notice a change too.
    pub(crate) fn wake(&self, tenants: &HashSet<TenantName>, devices: &[ClientKey]) {
        let mut found: Vec<_> = devices.iter().flat_map(|key| self.of_client(*key)).collect();
        if !tenants.is_empty() {
            self.each(|entry| found.extend(tenants.contains(&entry.tenant).then(|| entry.clone())));
        }
        wake_in_turn(&self.scheduler, found);
    }

    /// Wakes the tasks of a sweep to close their connections. Call this after the acknowledgement, because closing
    /// takes far more CPU time than shutting the gates.
    pub(crate) fn close(&self, swept: ConnectionSweepResult) {
        wake_in_turn(&self.scheduler, swept.shut);
    }

    /// Calls `each` for every connection. It runs under a shard's lock, so it must be fast.
    pub(crate) fn each(&self, mut each: impl FnMut(&Arc<ConnectionEntry>)) {
        for shard in &self.by_id {
            shard.lock().values().for_each(&mut each);
        }
    }

    /// Shuts every gate.
    pub(crate) fn shut_all(&self, why: DisconnectCause) -> ConnectionSweepResult {
        let mut swept = ConnectionSweepResult::default();
        self.each(|entry| swept.shut(entry, why));
        swept
    }

    /// Shuts up to `most` open gates.
    pub(crate) fn shut_some(&self, most: usize, why: DisconnectCause) -> ConnectionSweepResult {
        let mut swept = ConnectionSweepResult::default();
        for shard in &self.by_id {
            for entry in shard.lock().values().filter(|entry| entry.gate.is_open()) {
                if swept.shut.len() == most {
                    return swept;
                }
                swept.shut(entry, why);
            }
        }
        swept
    }

    /// Shuts the gates of the given connections, if they are still open.
    pub(crate) fn shut_these(&self, connections: &[u64], why: DisconnectCause) -> ConnectionSweepResult {
        let mut swept = ConnectionSweepResult::default();
        for number in connections {
            if let Some(entry) = self.get(*number).filter(|entry| entry.gate.is_open()) {
                swept.shut(&entry, why);
            }
        }
        swept
    }

    /// Returns the connection ids of up to `most` live sessions, oldest first.
    pub(crate) fn oldest(&self, most: usize) -> Vec<u64> {
        let mut live = Vec::new();
        self.each(|entry| {
            if entry.is_live() {
                live.push(entry.id);
            }
        });
        live.sort_unstable();
        live.truncate(most);
        live
    }

    /// Returns the number of registered connections.
    pub(crate) fn len(&self) -> usize {
        self.by_id.iter().map(|shard| shard.lock().len()).sum()
    }

    fn id_shard(&self, number: u64) -> &ConnectionsById {
        &self.by_id[usize::try_from(number % SHARDS as u64).unwrap_or(0)]
    }

    fn client_shard(&self, key: ClientKey) -> &ConnectionsByClient {
        &self.by_client[usize::from(key.0[0]) % SHARDS]
    }

    fn fingerprint_shard(&self, fingerprint: &Fingerprint) -> &ConnectionsByFingerprint {
        &self.by_fingerprint[usize::from(fingerprint.0[0]) % SHARDS]
    }
}

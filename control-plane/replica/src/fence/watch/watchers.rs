//! The brokers that this replica serves.
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use revoq_credentials::NodeId;
use revoq_proto::v1::leader_message::Grant;
use tonic::Status;

use super::watcher::BrokerWatcher;
use crate::counts::{LimitKind, ReplicaCounters, StreamCloseReason};
use crate::fence::lease::LeaseGrantSink;

/// The maximum number of brokers per replica. More are redirected to other replicas.
pub(crate) const WATCHERS_MAX: usize = 4_096;

/// A rejected broker that has not tried again for this long no longer counts as running.
const WAITING_TIMEOUT: Duration = Duration::from_secs(10);

/// The brokers that this replica serves, with one stream per node.
pub struct WatcherRegistry {
    counts: ReplicaCounters,
    streams: RwLock<HashMap<NodeId, Arc<BrokerWatcher>>>,
    /// Why no more streams are accepted. Written under the write lock of `streams`.
    closed: OnceLock<Status>,
    /// The features of the brokers that a closed cluster has rejected, and the times of their last attempts.
    waiting: RwLock<HashMap<NodeId, (Vec<String>, Instant)>>,
}

impl WatcherRegistry {
    pub fn new(counts: ReplicaCounters) -> WatcherRegistry {
        WatcherRegistry {
            counts,
            streams: RwLock::default(),
            closed: OnceLock::new(),
            waiting: RwLock::default(),
        }
    }

    /// Records that a broker waits for the cluster to open, so that no feature locks it out meanwhile.
    pub(super) fn record_waiting(&self, node: NodeId, features: &[String]) {
        self.waiting.write().insert(node, (features.to_vec(), Instant::now()));
    }

    /// Returns the features of the brokers that wait for the cluster to open.
    pub(crate) fn waiting(&self) -> Vec<(u64, Vec<String>)> {
        let mut waiting = self.waiting.write();
        waiting.retain(|_, (_, tried)| tried.elapsed() < WAITING_TIMEOUT);
        waiting.iter().map(|(node, (features, _))| (node.0, features.clone())).collect()
    }

    /// Registers a stream, and closes any earlier stream of the same node. The process that opened the
    /// earlier stream has exited or abandoned it.
    pub fn register(&self, watcher: &Arc<BrokerWatcher>) -> Result<(), Status> {
        let mut streams = self.streams.write();
        if let Some(reason) = self.closed.get() {
            return Err(reason.clone());
        }
        if streams.len() >= WATCHERS_MAX && !streams.contains_key(&watcher.node) {
            self.counts.limit(LimitKind::Watchers, 1);
            return Err(Status::resource_exhausted(format!(
                "this replica serves {WATCHERS_MAX} brokers already; connect to another"
            )));
        }
        if let Some(earlier) = streams.insert(watcher.node, Arc::clone(watcher)) {
            self.counts.cut_off(StreamCloseReason::Replaced);
            earlier.close(Status::aborted("the node has opened another stream"));
        }
        Ok(())
    }

    /// Removes a stream, unless it has been replaced.
    pub(crate) fn unregister(&self, watcher: &Arc<BrokerWatcher>) {
        let mut streams = self.streams.write();
        if streams.get(&watcher.node).is_some_and(|present| Arc::ptr_eq(present, watcher)) {
            streams.remove(&watcher.node);
        }
    }

    pub fn all(&self) -> Vec<Arc<BrokerWatcher>> {
        self.streams.read().values().cloned().collect()
    }

    /// Returns the number of brokers served.
    pub fn count(&self) -> usize {
        self.streams.read().len()
    }

    /// Closes every stream, and rejects new ones.
    pub fn close(&self, reason: &Status) {
        let streams = self.streams.write();
        // The first reason wins.
        _ = self.closed.set(reason.clone());
        drop(streams);
        for watcher in self.all() {
            watcher.close(reason.clone());
        }
    }
}

impl LeaseGrantSink for WatcherRegistry {
    fn grant(&self, grant: Grant) {
        let watcher = self.streams.read().get(&NodeId(grant.node)).cloned();
        if let Some(watcher) = watcher {
            watcher.grant(grant);
        }
    }
}

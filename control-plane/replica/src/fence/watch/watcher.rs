//! The replica's handle to one broker's watch stream.
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use revoq_credentials::NodeId;
use revoq_lease::{IncarnationId, MonotonicTime};
use revoq_proto::v1::broker_message::{Ack, Hello, Renew, SessionsReply};
use revoq_proto::v1::control_message::SessionsQuery;
use revoq_proto::v1::leader_message::Grant;
use revoq_proto::v1::{control_message, peer_message};
use revoq_proto::{NO_LINK_TO_MAX, v1};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::queries::{PendingSessionQueries, SessionQueryResponse};
use super::snapshot::ViewSnapshotReader;
use crate::clock::{millis, moment};

/// The maximum number of grants that wait for their events. A broker has at most two outstanding renewals.
const GRANTS_MAX: usize = 4;

/// The maximum number of cuts that are resent to a new leader, so that its fences can report them.
const CUTS_MAX: usize = 64;

/// The maximum number of cuts in one acknowledgement. The rest are dropped.
pub(super) const ACK_CUTS_MAX: usize = 1_024;

#[derive(Debug, Default)]
struct WatcherState {
    acknowledged: u64,
    cuts: VecDeque<peer_message::Cut>,
    renewals: VecDeque<Renew>,
    grants: VecDeque<Grant>,
    queries: PendingSessionQueries,
    /// Unsent requests by tap number. A newer request replaces an unsent one.
    taps: BTreeMap<u64, control_message::Tap>,
    farewell: bool,
}

/// The lease state of a broker that is resent to a new leader: everything that the previous leader may have
/// received.
#[derive(Debug)]
pub(crate) struct LeaderHandoverState {
    /// The broker's cumulative acknowledgement.
    pub(crate) acknowledgement: peer_message::Acknowledgement,
    /// The broker's outstanding renewals.
    pub(crate) renewals: Vec<peer_message::Renewal>,
}

/// A broker's stream: a bounded mailbox of outgoing messages, and the state that the broker last reported.
#[derive(Debug)]
pub struct BrokerWatcher {
    pub node: NodeId,
    /// The node's process.
    pub(crate) incarnation: IncarnationId,
    /// The features that the broker supports.
    pub features: Vec<String>,
    /// The broker's mesh address as `host:port`, or empty if it has none.
    address: String,
    state: Mutex<WatcherState>,
    /// Wakes the stream's outbound side, including on close.
    pub(crate) wake: Notify,
    pub(crate) closed: CancellationToken,
    reason: OnceLock<Status>,
    /// When the last message from the broker arrived, in milliseconds since boot.
    last_received_ms: AtomicU64,
    /// When the transport took the last message, in milliseconds since boot. 0 once it polls for the next.
    taken: AtomicU64,
    /// The snapshot that is being sent. It is stored here because the stream is not polled while the broker
    /// does not read, and closing must still release the permit.
    sending: Mutex<Option<SnapshotInProgress>>,
}

/// A snapshot that is being sent, and its permit.
pub struct SnapshotInProgress {
    pub(crate) snapshot: ViewSnapshotReader,
    pub _permit: OwnedSemaphorePermit,
}

impl fmt::Debug for SnapshotInProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sending({})", self.snapshot.revision())
    }
}

impl BrokerWatcher {
    /// Creates the watcher of the process that sent `hello`.
    pub fn new(node: NodeId, incarnation: IncarnationId, hello: &Hello) -> BrokerWatcher {
        BrokerWatcher {
            node,
            incarnation,
            features: hello.features.clone(),
            address: hello.address.clone(),
            state: Mutex::default(),
            wake: Notify::new(),
            closed: CancellationToken::new(),
            reason: OnceLock::new(),
            last_received_ms: AtomicU64::new(millis(moment())),
            taken: AtomicU64::new(0),
            sending: Mutex::default(),
        }
    }

    /// Records that the transport polled for the next message.
    pub(crate) fn record_polled(&self) {
        self.taken.store(0, Ordering::Relaxed);
    }

    /// Records that the transport took a message.
    pub fn taken(&self) {
        self.taken.store(millis(moment()), Ordering::Relaxed);
    }

    /// Returns how long the transport has not polled for another message, because the broker does not read.
    pub(super) fn stalled(&self, now: MonotonicTime) -> Duration {
        match self.taken.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            taken => now.saturating_sub(Duration::from_millis(taken)),
        }
    }

    /// Records that a message from the broker arrived.
    pub(super) fn record_received(&self) {
        self.last_received_ms.store(millis(moment()), Ordering::Relaxed);
    }

    /// Returns how long the broker has been silent.
    pub fn silent(&self, now: MonotonicTime) -> Duration {
        now.saturating_sub(Duration::from_millis(self.last_received_ms.load(Ordering::Relaxed)))
    }

    pub(crate) fn send_snapshot(&self, sending: SnapshotInProgress) {
        *self.sending.lock() = Some(sending);
        if self.reason.get().is_some() {
            *self.sending.lock() = None;
        }
    }

    /// The snapshot that is being sent.
    pub(crate) fn sending(&self) -> MutexGuard<'_, Option<SnapshotInProgress>> {
        self.sending.lock()
    }

    /// Closes the stream. The broker sees the first reason given. Returns the snapshot in progress, which
    /// holds its permit until it is dropped.
    pub fn close(&self, reason: Status) -> Option<SnapshotInProgress> {
        _ = self.reason.set(reason);
        self.closed.cancel();
        let sending = self.sending.lock().take();
        self.wake.notify_one();
        sending
    }

    /// Returns why the stream was closed, or `None` if it is open.
    pub fn reason(&self) -> Option<Status> {
        self.reason.get().cloned()
    }

    /// Records a lease renewal, and returns the message for the leader.
    pub(crate) fn renew(&self, mut renew: Renew) -> v1::PeerMessage {
        renew.no_link_to.truncate(NO_LINK_TO_MAX);
        // The renewal is stored until it is granted, so release the spare capacity of `no_link_to`, which may
        // have had millions of entries.
        renew.no_link_to.shrink_to_fit();
        let renewal = self.renewal(&renew);
        let mut state = self.state.lock();
        state.acknowledged = state.acknowledged.max(renew.revision);
        if state.renewals.len() == GRANTS_MAX {
            state.renewals.pop_front();
        }
        state.renewals.push_back(renew);
        message(peer_message::Message::Renewal(renewal))
    }

    fn renewal(&self, renew: &Renew) -> peer_message::Renewal {
        peer_message::Renewal {
            node: self.node.0,
            incarnation: self.incarnation_bytes(),
            sequence: renew.sequence,
            revision: renew.revision,
            sessions: renew.sessions,
            address: self.address.clone(),
            no_link_to: renew.no_link_to.clone(),
            is_leaving: renew.is_leaving,
        }
    }

    /// Records that the broker has shut its gates, and returns the message for the leader.
    pub fn acknowledge(&self, ack: Ack) -> v1::PeerMessage {
        let cut = |cut: v1::broker_message::Cut| peer_message::Cut {
            revision: cut.revision,
            sessions: cut.sessions,
            gate_micros: cut.gate_micros,
        };
        let cuts: Vec<_> = ack.cuts.into_iter().take(ACK_CUTS_MAX).map(cut).collect();
        let mut state = self.state.lock();
        state.acknowledged = state.acknowledged.max(ack.revision);
        state.cuts.extend(cuts.iter().copied());
        let surplus = state.cuts.len().saturating_sub(CUTS_MAX);
        state.cuts.drain(..surplus);
        message(peer_message::Message::Acknowledgement(peer_message::Acknowledgement {
            node: self.node.0,
            incarnation: self.incarnation_bytes(),
            revision: ack.revision,
            cuts,
            farewell: false,
        }))
    }

    /// Records that the broker has stopped serving clients, and returns the message for the leader.
    pub(crate) fn farewell(&self) -> v1::PeerMessage {
        self.state.lock().farewell = true;
        message(peer_message::Message::Acknowledgement(self.handover_state().acknowledgement))
    }

    /// Returns the state that a new leader must be sent.
    pub(crate) fn handover_state(&self) -> LeaderHandoverState {
        let state = self.state.lock();
        LeaderHandoverState {
            acknowledgement: peer_message::Acknowledgement {
                node: self.node.0,
                incarnation: self.incarnation_bytes(),
                revision: state.acknowledged,
                cuts: state.cuts.iter().copied().collect(),
                farewell: state.farewell,
            },
            renewals: state.renewals.iter().map(|renew| self.renewal(renew)).collect(),
        }
    }

    /// Queues the leader's grant, if it matches an outstanding renewal of this process.
    pub fn grant(&self, grant: Grant) {
        let mut state = self.state.lock();
        let asked = state.renewals.iter().any(|renew| renew.sequence == grant.sequence);
        if !asked || grant.incarnation != self.incarnation_bytes() {
            return;
        }
        state.renewals.retain(|renew| renew.sequence > grant.sequence);
        if state.grants.len() == GRANTS_MAX {
            state.grants.pop_back();
        }
        state.grants.push_back(grant);
        drop(state);
        self.wake.notify_one();
    }

    /// Returns the next grant that depends on no event after `sent`.
    pub(crate) fn next_grant(&self, sent: u64) -> Option<Grant> {
        let mut state = self.state.lock();
        let ready = state.grants.iter().position(|grant| grant.commit <= sent)?;
        state.grants.remove(ready)
    }

    /// Queries the broker's sessions. Returns `None` if too many queries are outstanding.
    pub(crate) fn query_sessions(
        &self,
        query: SessionsQuery,
    ) -> Option<oneshot::Receiver<SessionQueryResponse>> {
        let answer = self.state.lock().queries.enqueue(query)?;
        self.wake.notify_one();
        Some(answer)
    }

    pub(crate) fn next_query(&self) -> Option<SessionsQuery> {
        self.state.lock().queries.next()
    }

    /// Adds a part of the broker's response to a query. Returns how many of its sessions were dropped.
    pub(crate) fn reply(&self, reply: SessionsReply) -> usize {
        self.state.lock().queries.reply(reply)
    }

    /// Opens a tap, or renews its allowance.
    pub fn tap(&self, request: control_message::Tap) {
        self.state.lock().taps.insert(request.tap, request);
        self.wake.notify_one();
    }

    pub(crate) fn next_tap(&self) -> Option<control_message::Message> {
        self.state.lock().taps.pop_first().map(|(_, tap)| control_message::Message::Tap(tap))
    }

    /// Returns the revision up to which the broker has acknowledged that its gates are shut.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.state.lock().acknowledged
    }

    fn incarnation_bytes(&self) -> bytes::Bytes {
        bytes::Bytes::copy_from_slice(&self.incarnation.0)
    }
}

fn message(message: peer_message::Message) -> v1::PeerMessage {
    v1::PeerMessage { message: Some(message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watcher() -> BrokerWatcher {
        BrokerWatcher::new(NodeId(7), IncarnationId([1; 16]), &Hello::default())
    }

    fn renew(sequence: u64, revision: u64) -> Renew {
        Renew { sequence, revision, ..Renew::default() }
    }

    fn grant(sequence: u64, commit: u64) -> Grant {
        Grant { node: 7, sequence, commit, lease_ms: 5_000, incarnation: vec![1; 16].into() }
    }

    #[test]
    fn a_grant_waits_for_its_events() {
        let watcher = watcher();
        watcher.renew(renew(1, 5));
        watcher.renew(renew(2, 5));
        watcher.grant(grant(1, 9));
        watcher.grant(grant(2, 12));
        assert_eq!(watcher.next_grant(8), None);
        assert_eq!(watcher.next_grant(9).map(|grant| grant.sequence), Some(1));
        assert_eq!(watcher.next_grant(11), None);
        assert_eq!(watcher.next_grant(12).map(|grant| grant.sequence), Some(2));
    }

    #[test]
    fn an_unrequested_grant_is_dropped() {
        let watcher = watcher();
        watcher.grant(grant(1, 0));
        watcher.renew(renew(1, 5));
        watcher.grant(Grant { incarnation: vec![2; 16].into(), ..grant(1, 0) });
        assert_eq!(watcher.next_grant(100), None, "for an earlier process of the node");
        watcher.grant(grant(1, 0));
        watcher.grant(grant(1, 0));
        assert!(watcher.next_grant(100).is_some());
        assert_eq!(watcher.next_grant(100), None, "once");
    }

    #[test]
    fn acknowledgements_and_pending_renewals_are_kept_for_a_new_leader() {
        let watcher = watcher();
        watcher.renew(renew(1, 5));
        let cut = v1::broker_message::Cut { revision: 8, sessions: 2, gate_micros: 30 };
        watcher.acknowledge(Ack { revision: 8, cuts: vec![cut] });
        watcher.acknowledge(Ack { revision: 7, cuts: Vec::new() });
        let handover_state = watcher.handover_state();
        assert_eq!(handover_state.acknowledgement.revision, 8);
        assert_eq!(handover_state.acknowledgement.cuts.len(), 1);
        assert_eq!(handover_state.renewals.len(), 1, "unanswered");
        watcher.grant(grant(1, 5));
        assert!(watcher.handover_state().renewals.is_empty());
        watcher.farewell();
        assert!(watcher.handover_state().acknowledgement.farewell);
    }
}

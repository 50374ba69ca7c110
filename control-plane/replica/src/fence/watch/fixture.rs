//! A test fixture for the watch: an in-memory state, a quorum that always agrees, and channel-based brokers.
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoq_consensus::{Dial, Leadership, Machine as _};
use revoq_credentials::{Change, Event, Millis, NodeId, Revision, SealedTicketKeys, Settings};
use revoq_lease::{BrokerNodeRow, LeadershipProof, MonotonicTime};
use revoq_pki::Keyring;
use revoq_proto::v1;
use revoq_proto::v1::broker_message::{Ack, Cut, Hello, Message, Renew};
use revoq_proto::v1::control_message::Message as ToBroker;
use revoq_proto::v1::{BrokerMessage, ControlMessage};
use revoq_rows::MemoryStore;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::source::ChangeRows;
use super::{
    AppliedState, ChangeRowSource, ViewSnapshotReader, WatchContext, WatcherRegistry, enforce_timeouts,
    inbound, outbound,
};
use crate::clock::Clock;
use crate::counts::ReplicaCounters;
use crate::error::Error;
use crate::fence::lease::{LeaseBackend, LeaseKeeper};
use crate::fence::relay::LeaderRelay;
use crate::peers::PeerClients;
use crate::state::cluster_clock::ClusterClock;
use crate::state::feed::{EventFeed, FeedEvent};
use crate::state::machine::CredentialStateMachine;

pub(crate) const NODE: NodeId = NodeId(7);

/// A fake replicated state and quorum.
pub(crate) struct TestBackend {
    machine: Arc<CredentialStateMachine>,
    rows: Mutex<BTreeMap<u64, Vec<u8>>>,
    /// Rows up to this revision are compacted.
    pub(crate) compacted: AtomicU64,
    /// The leader's commit index.
    pub commit: AtomicU64,
    pub(crate) proofs: watch::Sender<u64>,
    /// The term in which Raft reports this replica as the leader.
    pub term: AtomicU64,
    applied: AtomicU64,
    /// The source of snapshots. `None` is an empty state.
    state: Option<fn() -> MemoryStore>,
}

impl ChangeRowSource for TestBackend {
    fn changes(&self, after: u64, limit: usize) -> Result<Option<ChangeRows>, Error> {
        if after < self.compacted.load(Ordering::SeqCst) {
            return Ok(None);
        }
        let rows = self.rows.lock();
        Ok(Some(rows.range(after + 1..).take(limit).map(|(at, row)| (*at, row.clone())).collect()))
    }

    fn encode(&self, _: u64, event: Event) -> FeedEvent {
        self.machine.feed_event(event, false, MonotonicTime::ZERO)
    }
}

#[tonic::async_trait]
impl AppliedState for TestBackend {
    fn as_rows(&self) -> &dyn ChangeRowSource {
        self
    }

    fn snapshot(&self) -> Result<ViewSnapshotReader, Error> {
        let revision = self.applied.load(Ordering::SeqCst);
        let store: Box<dyn revoq_rows::Reader + Send> = match &self.state {
            Some(state) => Box::new(state()),
            None => Box::new(MemoryStore::new()),
        };
        Ok(ViewSnapshotReader::new(store, revision))
    }

    fn open(&self, _: &SealedTicketKeys) -> Option<v1::TicketKeys> {
        None
    }

    fn why_closed(&self) -> Result<Option<&'static str>, Error> {
        Ok(None)
    }

    fn expected_reporters(&self, _: Millis) -> Result<Option<Vec<NodeId>>, Error> {
        Ok(None)
    }

    fn is_of_earlier_epoch(&self, _: u64) -> Result<bool, Error> {
        Ok(false)
    }

    async fn barrier(&self) -> Result<u64, Error> {
        Ok(self.commit.load(Ordering::SeqCst))
    }
}

#[tonic::async_trait]
impl LeaseBackend for TestBackend {
    fn brokers(&self) -> Result<(u64, Vec<BrokerNodeRow>), Error> {
        let row = BrokerNodeRow { node: NODE.0, name: "broker".to_owned(), joined: 0, fence: None };
        Ok((self.applied.load(Ordering::SeqCst), vec![row]))
    }

    fn settings(&self) -> Result<(u64, Settings), Error> {
        Ok((self.applied.load(Ordering::SeqCst), Settings::default()))
    }

    fn each_event_after(&self, _: u64, _: &mut dyn FnMut(&Event)) -> Result<(), Error> {
        Ok(())
    }

    async fn prove(&self) -> Result<LeadershipProof, Error> {
        self.proofs.send_modify(|proofs| *proofs += 1);
        Ok(LeadershipProof {
            term: self.term.load(Ordering::SeqCst),
            commit: self.commit.load(Ordering::SeqCst),
        })
    }

    async fn wait_applied(&self, _: u64, _: Duration) -> Result<(), Error> {
        Ok(())
    }
}

struct FailingDialer;

impl Dial for FailingDialer {
    fn channel(&self, address: &str) -> Result<tonic::transport::Channel, revoq_consensus::Error> {
        Err(revoq_consensus::Error::Address { address: address.to_owned(), reason: "a test".to_owned() })
    }
}

/// A replica that is the leader, initially at revision 10.
pub(crate) struct TestReplica {
    pub(crate) backend: Arc<TestBackend>,
    pub(crate) keeper: Arc<LeaseKeeper>,
    pub context: Arc<WatchContext>,
    leadership: watch::Sender<Leadership>,
    stop: CancellationToken,
}

impl Drop for TestReplica {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl TestReplica {
    pub(crate) fn new() -> TestReplica {
        TestReplica::of_state(None)
    }

    /// Creates a fixture that takes its snapshots from `state`.
    pub(crate) fn of_state(state: Option<fn() -> MemoryStore>) -> TestReplica {
        let feed = Arc::new(EventFeed::new(8, 1_000_000));
        let seal = Arc::new(Keyring::generate().expect("randomness"));
        let machine = Arc::new(CredentialStateMachine::new(Arc::clone(&feed), seal, Arc::default()));
        let backend = Arc::new(TestBackend {
            machine: Arc::clone(&machine),
            rows: Mutex::default(),
            compacted: AtomicU64::new(0),
            commit: AtomicU64::new(10),
            proofs: watch::Sender::new(0),
            term: AtomicU64::new(1),
            applied: AtomicU64::new(10),
            state,
        });
        machine.restored(10, &MemoryStore::new()).expect("an empty state");
        let clock = ClusterClock::new(Clock::system(), None);
        clock.accept();
        let counts = ReplicaCounters::default();
        let marks = machine.marks();
        let keeper =
            LeaseKeeper::new(backend.clone(), Arc::clone(&feed), marks, clock.clone(), counts.clone());
        let keeper = Arc::new(keeper);
        let watchers = Arc::new(WatcherRegistry::new(counts.clone()));
        let liaison = Arc::new(LeaderRelay::new(Arc::clone(&keeper), Arc::clone(&watchers), counts.clone()));
        let context = Arc::new(WatchContext {
            feed,
            stored: backend.clone(),
            watchers,
            liaison: Arc::clone(&liaison),
            usage: Arc::default(),
            taps: Arc::default(),
            reports: Default::default(),
            clock,
            snapshots: WatchContext::snapshots(),
            counts,
            features: Arc::default(),
        });
        let (leadership, following) = watch::channel(TestReplica::leads(1));
        let stop = CancellationToken::new();
        tokio::spawn(Arc::clone(&keeper).run(stop.clone()));
        tokio::spawn(liaison.run(
            following,
            Arc::new(PeerClients::new(Arc::new(FailingDialer))),
            stop.clone(),
        ));
        TestReplica { backend, keeper, context, leadership, stop }
    }

    /// Starts disconnecting silent and stalled brokers. Use it only with a paused clock.
    pub(crate) fn enforce_timeouts(&self) {
        tokio::spawn(enforce_timeouts(Arc::clone(&self.context), self.stop.clone()));
    }

    fn leads(term: u64) -> Leadership {
        Leadership { leader: Some(1), leader_address: None, term, is_leader: true }
    }

    /// Reelects this replica in another term.
    pub(crate) fn reelect(&self, term: u64) {
        self.backend.term.store(term, Ordering::SeqCst);
        self.leadership.send_replace(TestReplica::leads(term));
    }

    /// Commits and applies a change.
    pub(crate) fn change(&self, revision: u64, changes: Vec<Change>) {
        let event = Event {
            revision: Revision(revision),
            time: Millis(0),
            actor: "test".to_owned(),
            action: "suspend".to_owned(),
            changes,
        };
        self.backend.rows.lock().insert(revision, event.encode());
        self.backend.commit.fetch_max(revision, Ordering::SeqCst);
        self.backend.applied.store(revision, Ordering::SeqCst);
        let event = self.backend.machine.feed_event(event, false, crate::clock::moment());
        self.backend.machine.publish(revision, vec![(revision, Arc::new(event))]);
    }

    /// Applies up to a revision without an event.
    pub(crate) fn pass(&self, revision: u64) {
        self.backend.commit.fetch_max(revision, Ordering::SeqCst);
        self.backend.applied.store(revision, Ordering::SeqCst);
        self.backend.machine.publish(revision, Vec::new());
    }

    /// Opens a broker's stream without sending the hello.
    pub(crate) fn stream(&self) -> TestBroker {
        self.stream_of(NODE)
    }

    fn stream_of(&self, node: NodeId) -> TestBroker {
        let (to_replica, inbox) = mpsc::channel(100);
        let (opened, opening) = oneshot::channel();
        let gone = CancellationToken::new();
        let context = Arc::clone(&self.context);
        tokio::spawn(inbound(Arc::clone(&context), node, ReceiverStream::new(inbox), opened, gone.clone()));
        TestBroker { to_replica, from_replica: Box::pin(outbound(context, opening, gone.drop_guard())) }
    }

    /// Connects a broker that resumes from `revision`.
    pub(crate) async fn broker(&self, process: u8, revision: u64) -> TestBroker {
        self.broker_of(NODE, process, revision).await
    }

    /// Like [`TestReplica::broker`], for another node. That node has no row, so its renewals are rejected.
    pub(crate) async fn broker_of(&self, node: NodeId, process: u8, revision: u64) -> TestBroker {
        let broker = self.stream_of(node);
        let hello = Hello { incarnation: vec![process; 16].into(), revision, ..Hello::default() };
        broker.send(Message::Hello(hello)).await;
        broker
    }
}

/// A broker's end of a stream.
pub(crate) struct TestBroker {
    to_replica: mpsc::Sender<Result<BrokerMessage, Status>>,
    from_replica: Pin<Box<dyn Stream<Item = Result<ControlMessage, Status>> + Send>>,
}

impl TestBroker {
    pub(crate) async fn send(&self, message: Message) {
        let message = BrokerMessage { message: Some(message) };
        self.to_replica.send(Ok(message)).await.expect("the replica reads");
    }

    pub(crate) async fn renew(&self, sequence: u64, revision: u64) {
        self.send(Message::Renew(Renew { sequence, revision, sessions: 1, ..Renew::default() })).await;
    }

    pub(crate) async fn acknowledge(&self, revision: u64, sessions: u64) {
        let cuts = if sessions > 0 { vec![Cut { revision, sessions, gate_micros: 50 }] } else { Vec::new() };
        self.send(Message::Ack(Ack { revision, cuts })).await;
    }

    pub(crate) async fn next(&mut self) -> Result<ToBroker, Status> {
        let next = timeout(Duration::from_secs(60), self.from_replica.next()).await;
        let message = next.expect("a message within 60 s").expect("the stream is open")?;
        Ok(message.message.expect("the message is not empty"))
    }

    /// Summarizes the next message as its kind and its revision or sequence number.
    pub(crate) async fn receive_summary(&mut self) -> String {
        match self.next().await {
            Ok(ToBroker::Snapshot(chunk)) => format!("snapshot {}", chunk.revision),
            Ok(ToBroker::Events(events)) => {
                let revision = |event: bytes::Bytes| {
                    <v1::Event as prost::Message>::decode(event).expect("an event").revision.to_string()
                };
                let revisions: Vec<String> = events.events.into_iter().map(revision).collect();
                format!("events {}", revisions.join(" "))
            }
            Ok(ToBroker::Progress(progress)) => format!("progress {}", progress.revision),
            Ok(ToBroker::Grant(grant)) => format!("grant {}", grant.sequence),
            Ok(ToBroker::Sessions(query)) => format!("query {}", query.query),
            Ok(ToBroker::Tap(order)) => format!("tap {}", order.tap),
            Err(status) => format!("{:?}", status.code()),
        }
    }
}

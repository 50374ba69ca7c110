//! Counts the RocksDB reads of a reconnecting fleet.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use revoq_consensus::{Budget, Config, Dial, Error, Group, Store};
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_message_log::{
    ClaimCommand, Client, CommandBatch, DetachCommand, Effect, LogCommand, MessageLogEntry, Outcome, Process,
    PublishCommand, Session, TenantLimits,
};
use revoq_mqtt::{Publish, PublishProperties, QoS};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::machine::{AppliedEffects, MessageLog};

const DEVICES: usize = 10_000;
const DEVICES_PER_ENTRY: usize = 500;
const NODE: Process = Process { node: 7, incarnation: [1; 16] };
const TIMEOUT: Duration = Duration::from_secs(60);
const LIMITS: TenantLimits = TenantLimits {
    queue_messages: 100_000,
    queue_bytes: 100_000_000,
    retained_messages: 100_000,
    retained_bytes: 100_000_000,
    sessions: 100_000,
};

struct NoPeers;

impl Dial for NoPeers {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        Err(Error::Address { address: address.to_owned(), reason: "the group has one member".to_owned() })
    }
}

struct Log {
    group: Group,
    effects: UnboundedReceiver<AppliedEffects>,
    sent: u64,
}

impl Log {
    /// Commits one entry, and returns the outcomes of its commands.
    async fn commit(
        &mut self,
        from: Option<Process>,
        batch: impl Iterator<Item = LogCommand<'_>>,
    ) -> Vec<Outcome> {
        let mut commands = Vec::new();
        let first = self.sent + 1;
        for command in batch {
            command.encode(&mut commands);
            self.sent += u64::from(from.is_some());
        }
        let batches = vec![CommandBatch { from, first, commands: &commands }];
        let entry = MessageLogEntry { time: 0, limits: LIMITS, batches }.encode();
        self.group.propose(entry).await.expect("the entry is applied");
        let published = std::iter::from_fn(|| self.effects.try_recv().ok());
        let effects = published.flat_map(|applied| applied.entries).flat_map(|(_, effects)| effects);
        effects
            .filter_map(
                |effect| if let Effect::Answer { outcome, .. } = effect { Some(outcome) } else { None },
            )
            .collect()
    }

    /// Each device connects with a persistent session, publishes its retained status, and disconnects.
    async fn connect(&mut self, ids: &[String]) -> Vec<Session<'static>> {
        let outcomes = self.commit(Some(NODE), ids.iter().map(|id| claim(id))).await;
        let sessions = Vec::from_iter(outcomes.into_iter().map(|outcome| match outcome {
            Outcome::Claimed { session: number, claim, .. } => Session { tenant: "t", number, claim },
            other => panic!("the claim failed: {other:?}"),
        }));
        assert_eq!(sessions.len(), ids.len());
        let statuses = Vec::from_iter(ids.iter().map(|id| status(id)));
        let publishes = sessions.iter().zip(&statuses).map(|(session, status)| publish(*session, status));
        let detaches = sessions.iter().zip(ids).map(|(session, id)| detach(id, *session));
        self.commit(Some(NODE), publishes.chain(detaches)).await;
        sessions
    }

    async fn wait_for_flush(&self) {
        let flushed = async {
            while self.group.write_back_usage().dirty_bytes > 0 {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, flushed).await.expect("the buffer is flushed");
    }
}

fn client(id: &str) -> Client<'_> {
    Client { tenant: "t", device: id, id }
}

fn claim(id: &str) -> LogCommand<'_> {
    LogCommand::Claim(ClaimCommand {
        client: client(id),
        clean_start: false,
        expiry_s: 100,
        fingerprints: Vec::new(),
        revision: 0,
        will: None,
        until: None,
        denied_will: None,
        yields_after: None,
        origin: None,
        connections_max: None,
    })
}

fn status(id: &str) -> Vec<u8> {
    let packet = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: true,
        topic: id.parse().expect("a topic"),
        packet_id: None,
        properties: PublishProperties::default(),
        payload: Bytes::from_static(b"online"),
    };
    let mut bytes = Vec::new();
    Message::new(packet, MonotonicMillis(0)).encode(ClockEpoch(0), &mut bytes);
    bytes
}

fn publish<'a>(session: Session<'a>, message: &'a [u8]) -> LogCommand<'a> {
    LogCommand::Publish(PublishCommand {
        tenant: "t",
        session: Some(session),
        packet_id: 0,
        message,
        groups: Vec::new(),
        claimant: None,
        routed_groups: None,
        must_retain: None,
    })
}

fn detach<'a>(id: &'a str, session: Session<'_>) -> LogCommand<'a> {
    LogCommand::Detach(DetachCommand {
        client: client(id),
        claim: session.claim,
        expiry_s: 100,
        is_will_void: true,
        streams_opened: 0,
        will_check: None,
        reason: None,
        detail: None,
        cause: None,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_reconnects_after_a_flush_without_reading_its_rows_from_rocksdb() {
    let directory = tempfile::tempdir().expect("a directory");
    let budget = Budget { write_back: true, ..Budget::default() };
    let store = Store::open_with(directory.path(), budget).expect("the store opens");
    let machine = Arc::new(MessageLog::default());
    let group = Group::start(Config::new(1, 1), &store, Arc::clone(&machine), Arc::new(NoPeers)).await;
    let mut log = Log { group: group.expect("the group starts"), effects: machine.subscribe(), sent: 0 };
    log.group.bootstrap("127.0.0.1:1").await.expect("the group is new");
    let is_leader = timeout(TIMEOUT, log.group.leadership().wait_for(|now| now.is_leader)).await.is_ok();
    assert!(is_leader);
    log.commit(None, [LogCommand::RegisterProcess(NODE)].into_iter()).await;

    let ids = Vec::from_iter((0..DEVICES).map(|n| format!("device-{n}")));
    let mut reads = Vec::new();
    let mut numbers = Vec::new();
    for _ in 0..2 {
        for ids in ids.chunks(DEVICES_PER_ENTRY) {
            numbers.extend(log.connect(ids).await.into_iter().map(|session| session.number));
        }
        log.wait_for_flush().await;
        reads.push(log.group.write_back_usage().read_rows);
    }
    let usage = log.group.write_back_usage();
    log.group.shutdown().await;
    drop(log);
    store.close().await;

    assert!(numbers[..DEVICES] == numbers[DEVICES..], "the sessions are resumed");
    assert!(usage.flushed_rows >= 6 * DEVICES as u64, "{usage:?}");
    // Only the few rows that all devices share may be read.
    assert!(reads[1] - reads[0] < 10, "{reads:?}");
}

//! Persistent sessions and retained messages in the message log of a real control plane.
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use revoq_control::{Config, Join, NodeKind, Replica};
use revoq_credentials::{Fingerprint, Millis, NodeId};
use revoq_message::{ClockEpoch, Message, MonotonicMillis, StreamId, SubscriptionParameters};
use revoq_message_log::{
    ClaimCommand, Client, CommandBatch, DetachCommand, LogCommand, MessageLogEntry, Process, PublishCommand,
    Session, SubscribeCommand, TenantLimits, query,
};
use revoq_mqtt::{Publish as Packet, PublishProperties, QoS, SubscribeOptions};
use revoq_state::{JoinToken, NewNode, Operation};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::CliTestEnv;

/// A broker node that does not run. The tests propose its commands directly to the log.
const PROCESS: Process = Process { node: 2, incarnation: [1; 16] };

const LIMITS: TenantLimits = TenantLimits {
    queue_messages: 10_000,
    queue_bytes: 10_000_000,
    retained_messages: 10_000,
    retained_bytes: 10_000_000,
    sessions: 10_000,
};

/// A real replica, and a `revoqctl` environment with its administrator's bundle.
struct MessageLogCluster {
    replica: Replica,
    env: CliTestEnv,
    /// The number of commands that the broker node has sent.
    commands_sent: u64,
    data: TempDir,
}

fn config(data: &TempDir, number: u64, join: Option<Join>) -> Config {
    let mut config = Config::new(format!("replica-{number}"), data.path().join(number.to_string()));
    config.listen = "127.0.0.1:0".parse().expect("an address");
    config.http_listen = Some(config.listen);
    config.settings.retain(|(key, _)| key != "sessions");
    Config { join, ..config }
}

async fn serves_messages(replica: &Replica) {
    let end = Instant::now() + Duration::from_secs(30);
    while !replica.serves_messages() {
        assert!(Instant::now() < end, "the message log did not start");
        sleep(Duration::from_millis(10)).await;
    }
}

fn now() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    u64::try_from(since_epoch.as_millis()).expect("the time fits in u64")
}

fn message(topic: &str, retain: bool, payload: &[u8]) -> Vec<u8> {
    let topic = topic.parse().expect("a topic");
    let payload = Bytes::copy_from_slice(payload);
    let qos = QoS::AtLeastOnce;
    let properties = PublishProperties::default();
    let packet = Packet { dup: false, qos, retain, topic, packet_id: None, properties, payload };
    let mut bytes = Vec::new();
    Message::new(packet, MonotonicMillis(now())).encode(ClockEpoch(0), &mut bytes);
    bytes
}

fn client<'b>(tenant: &'b str, device: &'b str, id: &'b str) -> Client<'b> {
    Client { tenant, device, id }
}

impl MessageLogCluster {
    /// Starts a cluster without a message log.
    async fn start() -> MessageLogCluster {
        let data = tempfile::tempdir().expect("a temporary directory");
        let replica = Replica::start(config(&data, 1, None)).await.expect("a new cluster");
        let env = CliTestEnv::start([]).await;
        std::fs::copy(replica.administrator_bundle_path(), env.path("administrator.toml")).expect("copied");
        MessageLogCluster { replica, env, commands_sent: 0, data }
    }

    async fn bootstrap_message_log(&self) {
        self.replica.commit(Operation::FoundMessages { replica: NodeId(1) }).await.expect("the first log");
        serves_messages(&self.replica).await;
    }

    /// Registers the node of [`PROCESS`] with a long lease. Otherwise the log soon marks its clients offline.
    async fn keep_clients_connected(&self) {
        self.env.prints("setting set lease 5m", &[]).await;
        let token = JoinToken {
            hash: [1; 32],
            kind: NodeKind::Broker,
            uses_left: None,
            expires: Millis(now() + 60_000),
        };
        self.replica.commit(Operation::CreateJoinToken { token }).await.expect("a token");
        let name = "silent".parse().expect("a name");
        let node = NewNode { name, kind: NodeKind::Broker, address: None, fingerprint: Fingerprint([2; 32]) };
        let joined =
            self.replica.commit(Operation::JoinNode { token: [1; 32], node }).await.expect("the node joins");
        assert_eq!(joined.node, Some(NodeId(PROCESS.node)));
    }

    async fn add_replica(&self) -> Replica {
        let ttl = Duration::from_secs(60);
        let token = self.replica.create_join_token(NodeKind::Replica, Some(1), ttl).await.expect("a token");
        let join = Join { token, endpoints: vec![self.replica.address().to_string()] };
        Replica::start(config(&self.data, 2, Some(join))).await.expect("the replica joins")
    }

    /// Commits these commands of the broker node in one entry.
    async fn propose(&mut self, all: &[LogCommand<'_>]) {
        let mut greet = Vec::new();
        let mut commands = Vec::new();
        LogCommand::RegisterProcess(PROCESS).encode(&mut greet);
        all.iter().for_each(|command| command.encode(&mut commands));
        let batches = vec![
            CommandBatch { from: None, first: 0, commands: &greet },
            CommandBatch { from: Some(PROCESS), first: self.commands_sent + 1, commands: &commands },
        ];
        self.commands_sent += all.len() as u64;
        let entry = MessageLogEntry { time: now(), limits: LIMITS, batches }.encode();
        let group = self.replica.messages().expect("a message log");
        group.propose(entry).await.expect("committed");
    }

    /// Connects a client with a session expiry of one hour.
    async fn connect<'b>(&mut self, client: Client<'b>) -> Session<'b> {
        let clean_start = false;
        let expiry_s = 3_600;
        let revision = u64::MAX;
        let fingerprints = Vec::new();
        let claim = ClaimCommand {
            client,
            clean_start,
            expiry_s,
            fingerprints,
            revision,
            will: None,
            until: None,
            denied_will: None,
            yields_after: None,
            origin: None,
            connections_max: None,
        };
        self.propose(&[LogCommand::Claim(claim)]).await;
        let state = self.replica.messages().expect("a message log").reader().expect("readable");
        let stored = query::session(&state, &client).expect("readable").expect("a session");
        Session { tenant: client.tenant, number: stored.number, claim: stored.claim }
    }

    async fn disconnect(&mut self, client: Client<'_>, session: Session<'_>) {
        let claim = session.claim;
        let expiry_s = 3_600;
        let is_will_void = true;
        let streams_opened = 0;
        self.propose(&[LogCommand::Detach(DetachCommand {
            client,
            claim,
            expiry_s,
            is_will_void,
            streams_opened,
            will_check: None,
            reason: None,
            detail: None,
            cause: None,
        })])
        .await;
    }

    async fn subscribe(&mut self, session: Session<'_>, filter: &str) {
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        let mut terms = Vec::new();
        SubscriptionParameters { options, id: None, stream: StreamId(0), is_mapped: false }
            .encode(&mut terms);
        self.propose(&[LogCommand::Subscribe(SubscribeCommand {
            session,
            filter,
            terms: &terms,
            group: None,
        })])
        .await;
    }

    async fn publish(&mut self, messages: &[Vec<u8>]) {
        let publish = messages.iter().map(|message| {
            LogCommand::Publish(PublishCommand {
                tenant: "default",
                session: None,
                packet_id: 0,
                message,
                groups: Vec::new(),
                claimant: None,
                routed_groups: None,
                must_retain: None,
            })
        });
        self.propose(&publish.collect::<Vec<_>>()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_show_explains_queued_messages() {
    let mut cluster = MessageLogCluster::start().await;
    for (line, code) in
        [("session show c", 3), ("session purge c", 4), ("retained list", 4), ("retained delete a", 4)]
    {
        cluster.env.fails(line, code, "in the memory of broker nodes").await;
    }
    cluster.bootstrap_message_log().await;
    cluster.env.fails("session show c", 3, "session of client \"c\" does not exist").await;
    for line in ["device create pump", "tenant create acme", "device create valve --tenant acme"] {
        cluster.env.ok(line).await;
    }
    let pump = client("default", "pump", "c");
    let valve = client("acme", "valve", "c");
    let session = cluster.connect(pump).await;
    cluster.subscribe(session, "site/+/#").await;
    cluster.disconnect(pump, session).await;
    cluster.publish(&[message("site/1/a", false, b"1"), message("site/1/b", false, b"2")]).await;
    let session = cluster.connect(valve).await;
    cluster.disconnect(valve, session).await;

    let expected = ["offline since:", "site/+/# (QoS 1)", "2 messages, ", "the client is offline", "valve"];
    cluster.env.prints("session show c", &expected).await;
    let json = cluster.env.json("session show c").await;
    assert_eq!(json!([json["total"], json["items"], json["missing"]]), json!([0, [], []]));
    let of = |n: usize, key: &str| json["kept"][n][key].clone();
    assert_eq!((of(0, "device"), of(0, "messages_waiting")), ("valve".into(), 0.into()));
    assert_eq!((of(1, "device"), of(1, "messages_waiting")), ("pump".into(), 2.into()));
    assert!(of(1, "oldest").is_string() && of(1, "ends").is_string(), "{json:#}");

    cluster.env.ok("device suspend pump").await;
    cluster.env.prints("session show c", &["device default/pump is suspended"]).await;
    cluster.env.ok("administrator issue olga --role operator --tenant acme --out {}/olga.toml").await;
    let done = cluster.env.run("--context {}/olga.toml session show c").await;
    assert!(done.code == 0 && done.stdout.contains("valve") && !done.stdout.contains("pump"), "{done:?}");
    let done = cluster.env.run("--context {}/olga.toml session purge c --tenant default").await;
    assert_eq!(done.code, 5, "{done:?}");
    cluster.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_removes_one_session_and_requires_it_to_be_offline() {
    let mut cluster = MessageLogCluster::start().await;
    cluster.keep_clients_connected().await;
    cluster.bootstrap_message_log().await;
    let pump = client("default", "pump", "c");
    let valve = client("default", "valve", "c");
    let session = cluster.connect(pump).await;
    cluster.subscribe(session, "a").await;
    cluster.disconnect(pump, session).await;
    cluster.publish(&[message("a", false, b"1")]).await;
    cluster.env.prints("session purge c --dry-run", &["device default/pump would end", "1 message, "]).await;
    cluster.connect(valve).await;
    cluster.env.prints("session show c", &["connected to:", "silent"]).await;
    cluster.env.fails("session purge c", 2, "--device with one of \"pump\", \"valve\"").await;
    cluster.env.fails("session purge c --device valve", 4, "connected to silent").await;
    cluster.env.fails("session purge c --device valve --dry-run", 4, "add --disconnect").await;
    cluster.env.fails("session purge c --tenant acme", 3, "--tenant").await;
    cluster.env.prints("session purge c --device pump", &["has ended", "1 message, "]).await;
    cluster.env.fails("session purge c", 4, "connected to silent").await;
    let json = cluster.env.json("session purge c --disconnect").await;
    assert_eq!((&json["dry_run"], &json["session"]["node"]), (&false.into(), &2.into()));
    cluster.env.fails("session purge c", 3, "persistent session of client").await;
    let expected = ["sessions of device default/pump", "sessions of device default/valve"];
    let audit = cluster.env.prints("audit list --tenant default", &expected).await;
    assert_eq!(audit.matches("session.purge").count(), 2, "{audit}");
    cluster.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_are_listed_and_deleted_by_filter() {
    let mut cluster = MessageLogCluster::start().await;
    cluster.bootstrap_message_log().await;
    let binary: Vec<u8> = (0..=255).collect();
    cluster
        .publish(&[
            message("a/1", true, b"21.5"),
            message("a/2", true, b"\x1b[2J\nrm -rf"),
            message("b", true, &binary),
        ])
        .await;
    cluster.env.prints("retained list", &["a/1", "(withheld)"]).await;
    cluster.env.ok("setting set message_access allow").await;
    let table =
        cluster.env.prints("retained list", &["a/1", "21.5", "\\u{1b}[2J\\nrm -rf", "256", "…"]).await;
    assert!(table.lines().count() == 4 && !table.contains('\x1b'), "{table}");
    let json = cluster.env.json("retained list b").await;
    let payload = base64::Engine::decode(
        &base64::prelude::BASE64_STANDARD,
        json["items"][0]["payload"].as_str().expect("text"),
    );
    assert_eq!((payload, &json["next"]), (Ok(binary), &Value::Null));
    let first = cluster.env.json("retained list --limit 1").await;
    assert_eq!((&first["items"][0]["topic"], &first["next"]), (&"a/1".into(), &"a/1".into()));
    assert_eq!(cluster.env.json("retained list --after a/1").await["items"][0]["topic"], "a/2");
    cluster.env.fails("retained list a#", 2, "filter `a#` is not valid").await;
    cluster.env.fails("retained list --tenant acme", 3, "acme").await;

    let many: Vec<_> = (0..1_500).map(|n| message(&format!("many/{n}"), true, b"x")).collect();
    cluster.publish(&many).await;
    assert_eq!(cluster.env.ok("retained list many/+ --limit 1200").await.lines().count(), 1_201);
    cluster.env.prints("retained delete # --dry-run", &["dry run: 1503 retained messages"]).await;
    cluster.env.prints("retained delete many/#", &["1500 retained messages with 1500 bytes deleted"]).await;
    cluster.env.prints("retained delete a/1", &["1 retained message with 4 bytes"]).await;
    cluster.env.prints("retained delete none", &["0 retained messages"]).await;
    assert_eq!(cluster.env.ok("retained list").await.lines().count(), 3);
    cluster.env.prints("audit list --tenant default", &["1500 retained messages of many/#"]).await;
    cluster.replica.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_replica_serves_queries_and_changes() {
    let mut cluster = MessageLogCluster::start().await;
    let other = cluster.add_replica().await;
    cluster.bootstrap_message_log().await;
    serves_messages(&other).await;
    let pump = client("default", "pump", "c");
    let session = cluster.connect(pump).await;
    cluster.disconnect(pump, session).await;
    cluster.publish(&[message("a", true, b"1")]).await;
    let endpoint = format!("--endpoint {}", other.address());
    cluster.env.prints(&format!("{endpoint} session show c"), &["offline since:"]).await;
    cluster.env.prints(&format!("{endpoint} session purge c"), &["has ended"]).await;
    cluster.env.fails("session purge c", 3, "does not exist").await;
    cluster.env.prints(&format!("{endpoint} retained delete a"), &["1 retained message"]).await;
    assert_eq!(cluster.env.ok("retained list").await.lines().count(), 1);
    other.shutdown().await;
    cluster.replica.shutdown().await;
}

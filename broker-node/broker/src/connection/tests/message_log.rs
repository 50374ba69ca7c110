//! Sessions in the message log, on nodes that share nothing else.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_credentials::admission::will::WillDenial;
use revoq_credentials::{Change, State};
use revoq_message_log::{Fingerprint, LogCommand, Position, PurgeCredentialCommand, UpgradeRule};
use rustls::version::TLS13;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use super::harness::{ConnectOptions, PERSISTENT, TestBroker, TestClient, packet};
use super::replica::InMemoryReplica;
use crate::clock::{self, simulated::FrozenClock};
use crate::config::Limits;
use crate::transport::tls::tests::certificates::{TestAuthority, denied, setting};
use crate::transport::tls::tests::client;

trait AsyncStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncStream for S {}

fn settings() -> [Change; 3] {
    [setting("client_certificate", "optional"), setting("sessions", "replicated"), setting("lease", "30s")]
}

fn node(replica: &InMemoryReplica) -> TestBroker {
    TestBroker::with_log(replica.channel(), Limits::default(), settings())
}

/// Returns the first byte, packet identifier and payload of the next PUBLISH, without acknowledging it.
async fn receive<S: AsyncStream>(client: &mut TestClient<S>) -> (u8, u16, Vec<u8>) {
    let (first, body) = client.receive().await.expect("a PUBLISH");
    assert_eq!(first >> 4, 3, "{first:x} {body:?}");
    let at = 2 + usize::from(u16::from_be_bytes([body[0], body[1]]));
    if first & 6 == 0 {
        return (first, 0, body[at + 1..].to_vec());
    }
    (first, u16::from_be_bytes([body[at], body[at + 1]]), body[at + 3..].to_vec())
}

/// Receives and acknowledges a QoS 1 PUBLISH, and returns its payload.
async fn take<S: AsyncStream>(client: &mut TestClient<S>) -> Vec<u8> {
    let (first, id, payload) = receive(client).await;
    assert_eq!(first & 6, 2, "QoS 1");
    let [high, low] = id.to_be_bytes();
    client.send(&[0x40, 2, high, low]).await;
    payload
}

async fn publish<S: AsyncStream>(client: &mut TestClient<S>, topic: &str, payload: &[u8]) -> Vec<u8> {
    client.publish(topic, payload).await;
    let (first, body) = client.receive().await.expect("a response");
    assert_eq!(first, 0x40, "PUBACK");
    body
}

/// Proves that nothing else is queued for `subscriber`: a new message on `topic` is the next that it receives.
async fn expect_marker<S: AsyncStream>(
    publisher: &mut TestClient<S>,
    topic: &str,
    subscriber: &mut TestClient<S>,
) {
    publish(publisher, topic, b"marker").await;
    assert_eq!(take(subscriber).await, b"marker");
}

#[tokio::test]
async fn a_session_resumes_on_another_node_with_its_queued_messages() {
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    let (mut one, present) = a.tcp_with("one", PERSISTENT).await;
    assert!(!present);
    assert_eq!(one.subscribe("t/+").await, 1);
    let mut two = b.tcp("two").await;
    assert_eq!(publish(&mut two, "t/1", b"1").await, [0, 9], "a persistent session subscribes");
    assert_eq!(take(&mut one).await, b"1");
    drop(one);
    for payload in [b"2", b"3"] {
        assert_eq!(publish(&mut two, "t/2", payload).await, [0, 9]);
    }
    assert_eq!(publish(&mut two, "u", b"-").await, [0, 9, 0x10], "no matching subscribers");
    let (mut one, present) = b.tcp_with("one", PERSISTENT).await;
    assert!(present);
    assert_eq!((take(&mut one).await, take(&mut one).await), (b"2".to_vec(), b"3".to_vec()));
    publish(&mut two, "t/3", b"4").await;
    assert_eq!(take(&mut one).await, b"4", "once, although publisher and subscriber are on one node");
    expect_marker(&mut two, "t/3", &mut one).await;
    b.until("empty queues", |_| replica.totals().queued == 0).await;
}

#[tokio::test]
async fn the_subscriptions_of_a_tenant_leave_memory_for_another() {
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    drop(a.persistent_subscriber("resumed", "kept").await);
    let mut client = b.tcp("client").await;
    assert_eq!(client.subscribe("old").await, 1);
    b.node.access.tenancy.set_tenants(2);
    let [greedy, modest] =
        ["default", "modest"].map(|name| b.node.router.for_tenant(&name.parse().expect("a name")));
    let account = &greedy.subscription_bytes;
    let taken: usize = (0..48).rev().map(|bit| 1 << bit).filter(|bytes| account.try_resize(0, *bytes)).sum();

    assert_eq!(client.subscribe("new").await, 0x97);
    assert_eq!(client.subscribe("old").await, 1, "a repeated subscription needs no memory");
    assert_eq!(publish(&mut client, "new", b"-").await, [0, 9, 0x10], "no matching subscribers");
    let with_will = ConnectOptions { will_delay_s: Some(0), ..PERSISTENT };
    assert_eq!(b.socket().await.connect_with("resumed", with_will).await, (false, 0x89));
    assert_eq!(b.node.metrics.limits.subscriptions.get(), 2);
    assert!(modest.reserve_subscriptions(std::iter::once(&"$share/g/#".parse().expect("a filter"))));

    account.resize(taken, 0);
    publish(&mut client, "kept", b"1").await;
    let (mut resumed, is_present) = b.tcp_with("resumed", PERSISTENT).await;
    assert!(is_present);
    assert_eq!(take(&mut resumed).await, b"1");
    client.send(&packet(0xa2, b"\0\x02\0\0\x03old")).await;
    assert_eq!(client.receive().await, Some((0xb0, vec![0, 2, 0, 0])), "UNSUBACK");
    drop(resumed);
    // Only a tenant that holds nothing may take more than nine tenths.
    b.until("the memory to be returned", |_| account.admits(0, account.capacity() / 100 * 95)).await;
}

#[tokio::test]
async fn another_node_takes_a_client_id_over() {
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    let mut one = a.persistent_subscriber("one", "t").await;
    let (mut again, present) = b.tcp_with("one", PERSISTENT).await;
    assert!(present);
    one.expect_disconnect(0x8e).await;
    let mut two = a.tcp("two").await;
    publish(&mut two, "t", b"1").await;
    assert_eq!(take(&mut again).await, b"1");
    let (_clean, present) = a.tcp_with("one", ConnectOptions { clean_start: true, ..PERSISTENT }).await;
    assert!(!present);
    again.expect_disconnect(0x8e).await;
    assert_eq!(publish(&mut two, "t", b"2").await, [0, 9, 0x10], "the session has ended");
}

#[tokio::test]
async fn a_qos_2_message_is_resent_with_the_same_identifier_until_pubrec() {
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    let (mut one, _) = a.tcp_with("one", PERSISTENT).await;
    assert_eq!(one.subscribe_with("t", 2).await, 2);
    let mut two = a.tcp("two").await;
    two.send(&[0x34, 6, 0, 1, b't', 0, 7, 0]).await;
    assert_eq!(two.receive().await, Some((0x50, vec![0, 7])), "PUBREC");
    let (first, id, _) = receive(&mut one).await;
    assert_eq!(first, 0x34);
    drop(one);
    let (mut one, _) = b.tcp_with("one", PERSISTENT).await;
    assert_eq!(receive(&mut one).await, (0x3c, id, Vec::new()), "with DUP");
    let [high, low] = id.to_be_bytes();
    one.send(&[0x50, 2, high, low]).await;
    assert_eq!(one.receive().await, Some((0x62, vec![high, low])), "PUBREL");
    drop(one);
    let (mut one, _) = a.tcp_with("one", PERSISTENT).await;
    assert_eq!(one.receive().await, Some((0x62, vec![high, low])), "the client has the message");
    one.send(&[0x70, 2, high, low]).await;
    expect_marker(&mut two, "t", &mut one).await;
    a.until("empty queues", |_| replica.totals().queued == 0).await;
}

#[tokio::test]
async fn the_log_publishes_wills() {
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    let mut witness = a.tcp("witness").await;
    let mut persistent = b.tcp_with("kept", PERSISTENT).await.0;
    witness.subscribe("will").await;
    persistent.subscribe("will").await;
    let with_will = ConnectOptions { will_delay_s: Some(0), ..PERSISTENT };
    let (mut polite, _) = a.tcp_with("polite", with_will).await;
    polite.send(&[0xe0, 0]).await;
    assert_eq!(polite.receive().await, None);
    drop(a.tcp_with("one", with_will).await);
    assert_eq!(receive(&mut witness).await.2, b"gone");
    expect_marker(&mut a.tcp("two").await, "will", &mut persistent).await;
    assert_eq!(take(&mut witness).await, b"marker");
}

#[tokio::test]
async fn a_will_is_authorized_when_its_report_is_sent() {
    let time = FrozenClock::new();
    let replica = InMemoryReplica::start().await;
    replica.command(&LogCommand::Enable(UpgradeRule::AuthorizeWills));
    let authority = TestAuthority::new("devices");
    let changes = [authority.change("devices", State::Active, true), setting("will_on_cut", "false")];
    let broker =
        TestBroker::with_log(replica.channel(), Limits::default(), settings().into_iter().chain(changes));
    let leaves =
        ["one", "two", "suspended"].map(|name| authority.issue(&format!("urn:revoq:default:{name}")));
    let mut devices = Vec::new();
    for leaf in &leaves {
        let mut device = broker.handshake(&client(Some(leaf), &TLS13)).await.expect("handshake failed");
        let with_will = ConnectOptions { will_delay_s: Some(0), ..PERSISTENT };
        assert_eq!(device.connect_with("c", with_will).await, (false, 0));
        devices.push(device);
    }
    let log = &broker.node.log_client;
    let access = &broker.node.access;
    broker.until("the log's time", |_| log.is_current()).await;
    access.freshness.grant(clock::now(), 5_000);
    replica.block_commits(true);
    while log.has_room("default") {
        log.submit_no_wait(&LogCommand::ConfirmWill(Position::START));
    }
    drop(devices);
    broker.until("the connections to end", |node| node.access.registry.len() == 0).await;

    replica.resign();
    time.advance(Duration::from_secs(60)).await;
    replica.lead();
    access.freshness.grant(clock::now(), 5_000);
    broker.apply(denied(&leaves[2]));
    broker.until("the log's new time", |_| log.is_current()).await;
    replica.block_commits(false);
    // The node has credit for all reports at once, so this message follows them.
    let mut marker = broker.tcp("marker").await;
    marker.publish_retained("marker", b"marker").await;
    broker.until("the reports to be applied", |_| replica.totals().retained == 1).await;
    assert_eq!(replica.wills(), (2, 0), "published, and left to the leader");
    assert_eq!(broker.node.metrics.dropped_wills(WillDenial::Credential).get(), 1);
}

#[tokio::test]
async fn messages_that_need_the_log_wait_for_it_in_order() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    one.subscribe_with("#", 1).await;
    broker.until("a current routing table", |node| node.log_client.is_current()).await;
    replica.block_commits(true);
    two.publish("a", b"1").await;
    assert_eq!(receive(&mut one).await.2, b"1", "no persistent session subscribes");
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9])));
    two.stream.set_nodelay(true).expect("cannot set TCP_NODELAY");
    two.send(&[0x33, 7, 0, 1, b'a', 0, 8, 0, b'2']).await;
    two.publish_qos0("a", b"3").await;
    broker.until("a withheld PUBACK", |node| node.metrics.log.withheld.get() == 1).await;
    // A message would arrive before PINGRESP.
    one.ping().await;
    assert!(two.stream.try_read(&mut [0]).is_err(), "PUBACK was sent before the commit");
    replica.block_commits(false);
    assert_eq!((receive(&mut one).await.2, receive(&mut one).await.2), (b"2".to_vec(), b"3".to_vec()));
    assert_eq!(two.receive().await, Some((0x40, vec![0, 8])));
    assert_eq!(replica.totals().retained, 1);
}

#[tokio::test]
async fn live_messages_wait_for_retained_ones_while_the_log_serves_other_reads() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let mut reader = broker.tcp("reader").await;
    let mut other = broker.tcp("other").await;
    other.publish_retained("busy/1", b"retained").await;
    replica.refuse_reads_of(Some("busy/#"));
    broker.apply(setting("lease", "12s"));
    let serve_other_reads = async {
        // Longer than half of the lease.
        for _ in 0..8 {
            other.subscribe("idle").await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        other.publish("busy/2", b"live").await;
        assert!(matches!(other.receive().await, Some((0x40, _))));
        replica.refuse_reads_of(None);
    };
    tokio::join!(reader.subscribe("busy/#"), serve_other_reads);
    assert_eq!(receive(&mut reader).await.2, b"retained");
    assert_eq!(take(&mut reader).await, b"live");
}

#[tokio::test]
async fn retained_messages_are_read_from_the_log() {
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    let mut two = a.tcp("two").await;
    for number in 0..100_u8 {
        two.publish_retained(&format!("t/{number:02}"), &[number]).await;
    }
    two.publish_retained("t/50", b"").await;
    // QoS 0 is not acknowledged, so send the last message at QoS 1.
    two.send(&[0x33, 9, 0, 3, b't', b'/', b'x', 0, 8, 0, b'x']).await;
    assert_eq!(two.receive().await, Some((0x40, vec![0, 8, 0x10])));
    let mut one = b.tcp("one").await;
    one.subscribe("t/#").await;
    for number in (0..100_u8).filter(|number| *number != 50) {
        let (first, _, payload) = receive(&mut one).await;
        assert_eq!((first, payload), (0x31, vec![number]));
    }
    let (first, _, payload) = receive(&mut one).await;
    assert_eq!((first, payload), (0x33, b"x".to_vec()));
    one.subscribe("$SYS/#").await;
    one.subscribe("t/07").await;
    assert_eq!(receive(&mut one).await.2, [7], "the log has no $SYS messages");
}

#[tokio::test]
async fn without_a_leader_existing_clients_stay_and_new_clients_are_rejected() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let mut one = broker.persistent_subscriber("one", "t").await;
    let mut two = broker.tcp("two").await;
    replica.resign();
    two.publish("t", b"1").await;
    // A new client waits one lease for a leader.
    broker.apply(setting("lease", "1s"));
    let (_, reason) = broker.socket().await.connect_with("three", PERSISTENT).await;
    assert_eq!(reason, 0x88);
    broker.apply(setting("lease", "30s"));
    one.ping().await;
    replica.lead();
    assert_eq!(take(&mut one).await, b"1");
    assert_eq!(two.receive().await, Some((0x40, vec![0, 9])));
    let (_, present) = broker.tcp_with("three", PERSISTENT).await;
    assert!(!present);
}

#[tokio::test]
async fn exceeded_log_quotas_are_reported_to_the_client() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let _one = broker.persistent_subscriber("one", "t").await;
    let mut two = broker.tcp("two").await;
    replica.limit(|limits| limits.queue_bytes = 0);
    assert_eq!(publish(&mut two, "t", b"1").await, [0, 9, 0x97]);
    replica.limit(|limits| limits.sessions = 2);
    let (_, reason) = broker.socket().await.connect_with("three", PERSISTENT).await;
    assert_eq!(reason, 0x97);
}

/// Sends more messages than the session or the node can buffer.
#[tokio::test]
async fn a_slow_client_gets_everything_in_order() {
    const MESSAGES: u16 = 1_000;
    let replica = InMemoryReplica::start().await;
    let session = revoq_session::Config { queue_max: 50, inflight_max: 10, ..Limits::default().session };
    let limits = Limits { session, ..Limits::default() };
    let broker = TestBroker::with_log(replica.channel(), limits, settings());
    let mut one = broker.persistent_subscriber("one", "t").await;
    let mut two = broker.tcp("two").await;
    for number in 0..MESSAGES {
        publish(&mut two, "t", &number.to_be_bytes()).await;
    }
    for number in 0..MESSAGES {
        assert_eq!(take(&mut one).await, number.to_be_bytes());
    }
    broker.until("empty queues", |_| replica.totals().queued == 0).await;
}

#[tokio::test]
async fn a_client_that_unsubscribes_gets_nothing_more() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let mut one = broker.persistent_subscriber("one", "t").await;
    one.send(&[0xa2, 6, 0, 3, 0, 0, 1, b't']).await;
    assert_eq!(one.receive().await, Some((0xb0, vec![0, 3, 0, 0])), "UNSUBACK");
    let mut two = broker.tcp("two").await;
    assert_eq!(publish(&mut two, "t", b"1").await, [0, 9, 0x10]);
    drop(one);
    let (mut one, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(present);
    one.subscribe("u").await;
    expect_marker(&mut two, "u", &mut one).await;
}

#[tokio::test]
async fn a_persistent_session_going_offline_keeps_the_interest_of_other_clients() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let mut other = broker.tcp("other").await;
    other.subscribe("t").await;
    let announced = broker.node.mesh.interest_checksum();
    let one = broker.persistent_subscriber("one", "t").await;
    drop(one);
    broker.until("one client", |node| node.sessions.len().0 == 1).await;
    assert_eq!(broker.node.mesh.interest_checksum(), announced, "the interest of `other` stays announced");
}

#[tokio::test]
async fn a_client_id_belongs_to_its_device() {
    let replica = InMemoryReplica::start().await;
    let authority = TestAuthority::new("devices");
    let known = authority.change("devices", State::Active, true);
    let broker = || {
        TestBroker::with_log(
            replica.channel(),
            Limits::default(),
            settings().into_iter().chain([known.clone()]),
        )
    };
    let a = broker();
    let b = broker();
    let [one, other] = ["urn:revoq:default:one", "urn:revoq:default:other"].map(|uri| authority.issue(uri));
    let [of_one, of_other] = [&one, &other].map(|leaf| client(Some(leaf), &TLS13));
    let mut first = a.handshake(&of_one).await.expect("handshake failed");
    assert_eq!(first.connect_with("c", PERSISTENT).await, (false, 0));
    first.subscribe("t").await;
    let mut second = a.handshake(&of_other).await.expect("handshake failed");
    assert_eq!(second.connect_with("c", PERSISTENT).await, (false, 0), "the session is another device's");
    first.ping().await;
    let mut third = b.handshake(&of_one).await.expect("handshake failed");
    assert_eq!(third.connect_with("c", PERSISTENT).await, (true, 0));
    first.expect_disconnect(0x8e).await;
    second.ping().await;

    // The log knows that the credential was revoked, but the node does not yet.
    let revision = b.node.access.view.load().revision().0 + 1;
    replica.purge(PurgeCredentialCommand {
        fingerprint: Fingerprint(one.fingerprint().0),
        revision,
        publishes_wills: true,
    });
    let mut again = b.handshake(&of_one).await.expect("handshake failed");
    let news = async {
        // The event arrives late, but before the node's timer on the same thread ends the wait for it.
        tokio::time::sleep(Duration::from_millis(100)).await;
        b.apply(setting("will_on_cut", "false"));
    };
    let (connected, ()) = tokio::join!(again.connect_with("c", PERSISTENT), news);
    assert_eq!(connected, (false, 0), "the client is re-evaluated, and its session is gone");
}

/// Collects the numbers of incoming messages, up to `last`.
async fn take_until<S: AsyncStream>(client: &mut TestClient<S>, last: u16, numbers: &mut Vec<u16>) {
    while numbers.last() != Some(&last) {
        numbers.push(u16::from_be_bytes(take(client).await.try_into().expect("a number")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn elections_do_not_lose_duplicate_or_reorder_messages() {
    const MESSAGES: u16 = 600;
    let replica = InMemoryReplica::start().await;
    let a = node(&replica);
    let b = node(&replica);
    let mut one = a.persistent_subscriber("one", "t").await;
    let mut two = b.tcp("two").await;
    let flood = async {
        for number in 0..MESSAGES {
            assert_eq!(publish(&mut two, "t", &number.to_be_bytes()).await, [0, 9]);
        }
    };
    let elections = async {
        for pause in [3, 20, 50, 0, 5] {
            tokio::time::sleep(Duration::from_millis(20 + pause)).await;
            replica.resign();
            tokio::time::sleep(Duration::from_millis(pause)).await;
            replica.lead();
        }
    };
    let mut numbers = Vec::new();
    tokio::join!(flood, elections, take_until(&mut one, MESSAGES - 1, &mut numbers));
    assert_eq!(numbers, Vec::from_iter(0..MESSAGES));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_moves_from_node_to_node_misses_nothing() {
    const MESSAGES: u16 = 1_000;
    let replica = InMemoryReplica::start().await;
    let nodes = [node(&replica), node(&replica)];
    let mut one = nodes[0].persistent_subscriber("one", "t").await;
    let mut two = nodes[0].tcp("two").await;
    let flood = async {
        for number in 0..MESSAGES {
            publish(&mut two, "t", &number.to_be_bytes()).await;
        }
    };
    let mut numbers = Vec::new();
    let moves = async {
        for round in 1..20_u64 {
            // Sometimes the previous connection is still open.
            let rest = Duration::from_millis(round % 7 * 5);
            let _ = tokio::time::timeout(rest, take_until(&mut one, MESSAGES - 1, &mut numbers)).await;
            let (next, present) = nodes[usize::from(round % 2 == 1)].tcp_with("one", PERSISTENT).await;
            assert!(present);
            one = next;
        }
        take_until(&mut one, MESSAGES - 1, &mut numbers).await;
    };
    tokio::join!(flood, moves);
    let mut first = Vec::new();
    for number in numbers {
        if !first.contains(&number) {
            first.push(number);
        }
    }
    assert_eq!(first, Vec::from_iter(0..MESSAGES), "each first delivery is in order");
}

#[tokio::test]
async fn enabling_replication_keeps_a_local_session_until_its_client_reconnects() {
    let replica = InMemoryReplica::start().await;
    let optional = setting("client_certificate", "optional");
    let broker = TestBroker::with_log(replica.channel(), Limits::default(), [optional]);
    let mut one = broker.persistent_subscriber("one", "t").await;
    broker.apply(setting("sessions", "replicated"));
    let mut two = broker.tcp("two").await;
    publish(&mut two, "t", b"1").await;
    assert_eq!(take(&mut one).await, b"1");
    let (_again, present) = broker.tcp_with("one", PERSISTENT).await;
    assert!(!present, "the old session was local to the node");
    one.expect_disconnect(0x8e).await;
}

/// The state of a QoS 2 client across connections.
#[derive(Default)]
struct Qos2Receiver {
    /// The identifiers of messages that await PUBREL.
    open: Vec<u16>,
    numbers: Vec<u16>,
}

impl Qos2Receiver {
    async fn take_until<S: AsyncStream>(&mut self, client: &mut TestClient<S>, last: u16) {
        while self.numbers.last() != Some(&last) || !self.open.is_empty() {
            let (first, body) = client.receive().await.expect("a packet");
            let id = |at: usize| u16::from_be_bytes([body[at], body[at + 1]]);
            if first == 0x62 {
                self.open.retain(|open| *open != id(0));
                client.send(&[0x70, 2, body[0], body[1]]).await;
                continue;
            }
            assert_eq!(first & 0xf6, 0x34, "QoS 2 PUBLISH, possibly with DUP");
            if !self.open.contains(&id(3)) {
                self.open.push(id(3));
                self.numbers.push(id(6));
            }
            client.send(&[0x50, 2, body[3], body[4]]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_moves_gets_qos_2_exactly_once() {
    const MESSAGES: u16 = 400;
    let replica = InMemoryReplica::start().await;
    let nodes = [node(&replica), node(&replica)];
    let (mut one, _) = nodes[0].tcp_with("one", PERSISTENT).await;
    assert_eq!(one.subscribe_with("t", 2).await, 2);
    let mut two = nodes[0].tcp("two").await;
    let flood = async {
        for number in 0..MESSAGES {
            let [high, low] = number.to_be_bytes();
            two.send(&[0x34, 8, 0, 1, b't', 0, 7, 0, high, low]).await;
            assert_eq!(two.receive().await, Some((0x50, vec![0, 7])), "PUBREC");
            two.send(&[0x62, 2, 0, 7]).await;
            assert_eq!(two.receive().await, Some((0x70, vec![0, 7])), "PUBCOMP");
        }
    };
    let mut client = Qos2Receiver::default();
    let moves = async {
        for round in 1..16_u64 {
            let rest = Duration::from_millis(round % 5 * 7);
            let _ = tokio::time::timeout(rest, client.take_until(&mut one, MESSAGES - 1)).await;
            let (next, present) = nodes[usize::from(round % 3 == 1)].tcp_with("one", PERSISTENT).await;
            assert!(present);
            one = next;
        }
        client.take_until(&mut one, MESSAGES - 1).await;
    };
    tokio::join!(flood, moves);
    assert_eq!(client.numbers, Vec::from_iter(0..MESSAGES));
}

/// A node that buffers no further commands when the log stalls.
fn node_without_buffer(replica: &InMemoryReplica) -> TestBroker {
    TestBroker::with_log(replica.channel(), Limits { queued_bytes_max: 1, ..Limits::default() }, settings())
}

/// Blocks commits, and uses up the node's room for commands without pausing any client.
async fn fill_log(replica: &InMemoryReplica, broker: &TestBroker) {
    let mut clients = Vec::new();
    for number in 0..9 {
        clients.push(broker.tcp(&format!("filler{number}")).await);
    }
    replica.block_commits(true);
    for client in &mut clients {
        client.publish_retained("filler", &vec![0; 1_000_000]).await;
    }
    broker.until("backpressure from the log", |node| !node.log_client.has_room("default")).await;
}

/// Sends more than the node reads from a client while the log has no room.
async fn send_until_paused<S: AsyncStream>(client: &mut TestClient<S>, broker: &TestBroker) {
    let before = broker.node.metrics.limits.pending_packets.get();
    client.send(&packet(0x31, &[0, 1, b'a', 0, 1]).repeat(200)).await;
    broker.until("the pause", |node| node.metrics.limits.pending_packets.get() > before).await;
}

/// Backpressure also stops the client's pings from being read.
#[tokio::test]
async fn keep_alive_does_not_expire_during_log_backpressure() {
    let clock = FrozenClock::new();
    let replica = InMemoryReplica::start().await;
    let broker = node_without_buffer(&replica);
    let mut one = broker.socket().await;
    // With a keep-alive of one second.
    one.send(&[0x10, 16, 0, 4, b'M', b'Q', b'T', b'T', 5, 2, 0, 1, 0, 0, 3, b'o', b'n', b'e']).await;
    assert_eq!(one.receive().await.expect("CONNACK").1[1], 0);
    fill_log(&replica, &broker).await;
    send_until_paused(&mut one, &broker).await;
    one.send(&[0xc0, 0]).await;
    clock.advance(Duration::from_millis(1_800)).await;
    // Timers fire in order, so the keep-alive timer fires before this one.
    tokio::time::sleep(Duration::from_millis(5)).await;
    replica.block_commits(false);
    assert_eq!(one.receive().await, Some((0xd0, vec![])));
}

#[tokio::test]
async fn reading_pauses_while_too_many_packets_are_pending_and_then_resumes() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let mut client = broker.tcp("one").await;
    replica.block_commits(true);
    for _ in 0..1_500 {
        client.publish_retained("a", b"1").await;
    }
    broker.until("the pause", |node| node.metrics.limits.pending_packets.get() > 0).await;
    replica.block_commits(false);
    broker.until("the remaining packets", |node| node.metrics.published.get() == 1_500).await;
}

#[tokio::test]
async fn unanswered_claims_leave_room_for_other_commands() {
    let replica = InMemoryReplica::start().await;
    let mut limits = Limits::default();
    limits.session.connect_size_max = limits.packet_size_max;
    let broker = TestBroker::with_log(replica.channel(), limits, settings());
    broker.tcp_with("one", PERSISTENT).await;
    replica.block_commits(true);
    let mut clients = Vec::new();
    // Five user properties of 60,000 bytes, preceded by their length. 13 such wills fit within the limit.
    let properties = [&[0x26, 0, 0, 0xea, 0x60][..], &[b'x'; 60_000]].concat().repeat(5);
    let properties = packet(0, &properties).split_off(1);
    for number in 0..30 {
        let header = b"\0\x04MQTT\x05\x06\0\x3c\0\0\x03".as_slice();
        let connect =
            packet(0x10, &[header, format!("{number:03}").as_bytes(), &properties, b"\0\x01w\0\0"].concat());
        let mut client = broker.socket().await;
        client.send(&connect).await;
        clients.push(client);
    }
    broker.until("waiting claims", |node| node.metrics.limits.pending_claims.get() >= 17).await;
    assert!(broker.node.log_client.has_room("default"));
    replica.block_commits(false);
    for client in &mut clients {
        assert_eq!(client.receive().await.expect("CONNACK").1[1], 0);
    }
}

#[tokio::test]
async fn without_a_quorum_a_fleet_with_withheld_acknowledgements_is_still_served() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let (mut backend, _) = broker.tcp_with("backend", PERSISTENT).await;
    let mut watcher = broker.tcp("watcher").await;
    backend.stream.set_nodelay(true).expect("cannot set TCP_NODELAY");
    backend.subscribe("t").await;
    watcher.subscribe_with("t", 0).await;
    let mut devices = Vec::new();
    for number in 0..250_u8 {
        devices.push((number, broker.tcp(&format!("device{number}")).await));
    }
    replica.resign();
    for (number, device) in &mut devices {
        device.stream.set_nodelay(true).expect("cannot set TCP_NODELAY");
        for message in 0..20 {
            device.publish("t", &[*number, message]).await;
        }
        device.publish_qos0("t", &[*number, 20]).await;
        device.ping().await;
        for message in 0..=20 {
            assert_eq!(receive(&mut watcher).await.2, [*number, message]);
        }
        assert_eq!(receive(&mut backend).await.2, [*number, 20]);
    }
    assert_eq!(broker.node.metrics.log.withheld.get(), 5_000);
    replica.lead();
    for (number, device) in &mut devices {
        for message in 0..20 {
            assert_eq!(device.receive().await, Some((0x40, vec![0, 9])));
            assert_eq!(take(&mut backend).await, [*number, message]);
        }
    }
}

#[tokio::test]
async fn with_a_full_buffer_only_packets_that_need_the_log_and_their_successors_wait() {
    let replica = InMemoryReplica::start().await;
    let broker = node_without_buffer(&replica);
    let mut waiting = broker.tcp("waiting").await;
    let mut other = broker.tcp("other").await;
    let mut camera = broker.tcp("camera").await;
    other.subscribe_with("t", 0).await;
    fill_log(&replica, &broker).await;
    waiting.publish("t", b"1").await;
    waiting.publish_qos0("t", b"2").await;
    waiting.ping().await;
    waiting.send(&[0xe0, 0]).await;
    let large = vec![7; 50_000];
    camera.publish("images", &large).await;
    broker.until("the pause", |node| node.metrics.limits.pending_packets.get() > 0).await;
    other.publish_qos0("t", &large).await;
    assert_eq!(receive(&mut other).await.2, large);
    replica.block_commits(false);
    assert_eq!((receive(&mut other).await.2, receive(&mut other).await.2), (b"1".to_vec(), b"2".to_vec()));
    assert_eq!(camera.receive().await.expect("PUBACK").0, 0x40);
}

#[tokio::test]
async fn a_client_that_closes_its_socket_during_backpressure_is_noticed() {
    let replica = InMemoryReplica::start().await;
    let broker = node_without_buffer(&replica);
    let mut paused = broker.tcp("paused").await;
    let mut waiting = broker.tcp("waiting").await;
    let mut staying = broker.tcp("staying").await;
    fill_log(&replica, &broker).await;
    let clock = FrozenClock::new();
    send_until_paused(&mut paused, &broker).await;
    for client in [&mut waiting, &mut staying] {
        client.publish("t", b"1").await;
        client.ping().await;
    }
    for client in [&mut paused, &mut waiting] {
        client.stream.shutdown().await.expect("shutdown failed");
    }
    staying.ping().await;
    clock.advance(Duration::from_secs(11)).await;
    assert_eq!((paused.receive().await, waiting.receive().await), (None, None));
    staying.ping().await;
}

#[tokio::test]
async fn a_disconnect_that_ends_the_session_is_recorded_before_the_socket_closes() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let (mut client, _) = broker.tcp_with("one", PERSISTENT).await;
    replica.block_commits(true);
    client.send(&[0xe0, 7, 0, 5, 0x11, 0, 0, 0, 0]).await;
    broker.until("the session to end", |node| node.sessions.len().0 == 0).await;
    assert!(client.stream.try_read(&mut [0]).is_err(), "the socket is open");
    replica.block_commits(false);
    assert_eq!((client.receive().await, replica.totals().sessions), (None, 0));
}

/// A node whose clients have one message in flight.
fn node_with_memory(replica: &InMemoryReplica, outbound_bytes_max: usize) -> TestBroker {
    let mut limits = Limits { outbound_bytes_max, ..Limits::default() };
    limits.session.inflight_max = 1;
    TestBroker::with_log(replica.channel(), limits, settings())
}

async fn until_outbound_bytes(broker: &TestBroker, expected: impl std::ops::RangeBounds<usize>) {
    broker
        .until("outbound_bytes", |node| expected.contains(&node.server.session_config.backlog.bytes()))
        .await;
}

#[tokio::test]
async fn read_ahead_counts_towards_the_node_limit_and_the_rest_stays_in_the_log() {
    let replica = InMemoryReplica::start().await;
    let broker = node_with_memory(&replica, 4_000_000);
    let mut publisher = broker.tcp("publisher").await;
    let mut stalled = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f"] {
        let client = broker.persistent_subscriber(name, name).await;
        for number in 0..200 {
            publisher.publish(name, &[number; 4_000]).await;
            publisher.receive().await.expect("PUBACK");
        }
        // The session itself holds only 64 messages.
        until_outbound_bytes(&broker, 500_000..3_000_000).await;
        stalled.push(client);
    }
    for client in &mut stalled[1..] {
        for number in 0..200 {
            assert_eq!(take(client).await, [number; 4_000]);
        }
    }
    drop(stalled);
    until_outbound_bytes(&broker, ..=0).await;
    assert_eq!(broker.node.metrics.limits.outbound.get(), 0);
}

#[tokio::test]
async fn a_returning_fleet_takes_turns_if_one_message_each_exceeds_the_node_limit() {
    let replica = InMemoryReplica::start().await;
    let broker = node_with_memory(&replica, 1_000_000);
    let names: Vec<_> = (0..60).map(|number| format!("device{number}")).collect();
    for name in &names {
        broker.persistent_subscriber(name, "t").await;
    }
    broker.until("the fleet to leave", |node| node.sessions.len().0 == 0).await;
    let mut publisher = broker.tcp("publisher").await;
    let mut fleet = Vec::new();
    for number in 0..5 {
        publish(&mut publisher, "t", &vec![number; 30_000]).await;
    }
    let mut live = broker.persistent_subscriber("live", "marker").await;
    for name in &names {
        fleet.push(broker.tcp_with(name, PERSISTENT).await.0);
    }
    until_outbound_bytes(&broker, 750_000..1_000_000).await;
    expect_marker(&mut publisher, "marker", &mut live).await;
    join_all(fleet.iter_mut().map(|client| async move {
        for number in 0..5 {
            assert_eq!(take(client).await, vec![number; 30_000]);
        }
    }))
    .await;
    until_outbound_bytes(&broker, ..=0).await;
    assert_eq!(broker.node.metrics.limits.outbound.get(), 0);
}

#[tokio::test]
async fn a_fleet_gets_its_backlog_and_retained_messages_whoever_holds_the_memory() {
    for (stalled_messages, stalled_bytes) in [(0, 0), (76, 750_000)] {
        let replica = InMemoryReplica::start().await;
        let broker = node_with_memory(&replica, 1_000_000);
        let names: Vec<_> = (0..80).map(|number| format!("device{number}")).collect();
        for name in &names {
            broker.persistent_subscriber(name, "t").await;
        }
        broker.until("the fleet to leave", |node| node.sessions.len().0 == 0).await;
        let mut publisher = broker.tcp("publisher").await;
        let mut stalled = broker.tcp("stalled").await;
        stalled.subscribe("camera").await;
        for number in 10..20 {
            publisher.publish_retained(&format!("r/{number}"), &[number; 1_000]).await;
        }
        for number in 0..10 {
            publish(&mut publisher, "t", &[number; 1_000]).await;
        }
        for _ in 0..stalled_messages {
            publish(&mut publisher, "camera", &[0; 10_000]).await;
        }
        until_outbound_bytes(&broker, stalled_bytes..).await;
        let mut fleet = Vec::new();
        for name in &names {
            let (mut client, _) = broker.tcp_with(name, PERSISTENT).await;
            client.send(&packet(0x82, &[0, 1, 0, 0, 3, b'r', b'/', b'#', 1])).await;
            fleet.push(client);
        }
        for mut received in join_all(fleet.iter_mut().map(|client| take_last_bytes(client, 20))).await {
            // Messages of different QoS have no order.
            received.sort_by_key(|number| *number >= 10);
            assert_eq!(received, (0..20).collect::<Vec<u8>>());
        }
        assert_eq!(broker.node.metrics.limits.outbound.get(), 0);
        drop(stalled);
        until_outbound_bytes(&broker, ..=0).await;
    }
}

/// Returns the last byte of each of the next messages, which it acknowledges. Skips other packets.
async fn take_last_bytes<S: AsyncStream>(client: &mut TestClient<S>, count: usize) -> Vec<u8> {
    let mut received = Vec::new();
    while received.len() < count {
        let (first, body) = client.receive().await.expect("the client stays connected");
        if first == 0x32 {
            let at = 2 + usize::from(body[1]);
            client.send(&[0x40, 2, body[at], body[at + 1]]).await;
        }
        if first >> 4 == 3 {
            received.push(body[body.len() - 1]);
        }
    }
    received
}

#[tokio::test]
async fn write_buffers_count_towards_the_node_limit_and_a_large_fan_out_takes_turns() {
    let replica = InMemoryReplica::start().await;
    let limits = Limits { outbound_bytes_max: 40_000_000, packet_size_max: 9_000_000, ..Limits::default() };
    let broker = TestBroker::with_log(replica.channel(), limits, settings());
    let mut publisher = broker.tcp("publisher").await;
    let mut fleet = Vec::new();
    for number in 0..8 {
        fleet.push(broker.tcp(&format!("device{number}")).await);
        fleet[number].subscribe_with("firmware", 0).await;
    }
    // This is more than a socket buffers.
    publisher.publish_qos0("firmware", &vec![0; 8_000_000]).await;
    until_outbound_bytes(&broker, 20_000_000..40_000_000).await;
    let received =
        join_all(fleet.iter_mut().map(|client| async move { receive(client).await.2.len() })).await;
    assert_eq!(received, [8_000_000; 8]);
    until_outbound_bytes(&broker, ..=0).await;
}

#[tokio::test]
async fn a_subscription_that_completes_after_its_connection_holds_no_memory() {
    let replica = InMemoryReplica::start().await;
    let broker = node(&replica);
    let (mut gone, _) = broker.tcp_with("gone", PERSISTENT).await;
    let mut publisher = broker.tcp("publisher").await;
    replica.block_commits(true);
    gone.send(&packet(0x82, &[0, 1, 0, 0, 1, b't', 1])).await;
    drop(gone);
    broker.until("the connection to end", |node| node.sessions.len().0 == 1).await;
    replica.block_commits(false);
    let mut other = broker.persistent_subscriber("other", "t").await;
    publish(&mut publisher, "t", &[0; 10_000]).await;
    take(&mut other).await;
    until_outbound_bytes(&broker, ..=0).await;
}

#[tokio::test]
async fn input_that_waits_for_a_stalled_log_is_measured_and_stops_at_its_byte_limits() {
    let replica = InMemoryReplica::start().await;
    let limits = Limits { queued_bytes_max: 400_000, ..Limits::default() };
    let broker = TestBroker::with_log(replica.channel(), limits, settings());
    let mut client = broker.tcp("one").await;
    fill_log(&replica, &broker).await;
    let pending = || broker.node.server.pending_bytes.load(Ordering::Relaxed);
    let input = packet(0x31, &[&[0, 1, b'a', 0][..], &[0; 999]].concat()).repeat(500);
    let check = async {
        broker.until("a full buffer", |node| node.log_client.buffered_bytes() >= 100_000).await;
        // Once the submitted QoS 0 messages stop waiting, the client's limit and its last reads remain.
        broker.until("waiting packets", |_| (7_000..48 * 1024).contains(&pending())).await;
        assert!(broker.node.log_client.buffered_bytes() < 103_000, "more than one message over the limit");
        replica.block_commits(false);
    };
    tokio::join!(client.send(&input), check);
    broker.until("the remaining packets", |node| node.metrics.published.get() == 509).await;
    broker.until("empty buffers", |node| pending() == 0 && node.log_client.buffered_bytes() == 0).await;
}

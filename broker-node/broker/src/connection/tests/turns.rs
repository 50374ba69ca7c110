//! However many connections are woken together, only a few of them run ahead of a live client.

use std::time::{Duration, Instant};

use revoq_credentials::State;
use rustls::version::TLS13;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::harness::{TEST_TIMEOUT, TestBroker, TestClient, broker, optional, packet};
use crate::clock::simulated::FrozenClock;
use crate::config::Limits;
use crate::gate::DisconnectCause;
use crate::registry::IMMEDIATE_WAKEUPS_MAX;
use crate::transport::tls::tests::certificates::TestAuthority;
use crate::transport::tls::tests::client;

const CLIENTS: usize = 1_536;
/// A PINGREQ and its response each wait for the runtime to poll the sockets, which it does at least every 128
/// socket operations.
const AHEAD_MAX: usize = 512;

async fn connect_many(broker: &TestBroker, count: usize) -> Vec<TestClient<TcpStream>> {
    revoq_resources::open_files::raise_limit();
    let mut clients = Vec::new();
    for number in 0..count {
        clients.push(broker.tcp(&format!("device-{number}")).await);
    }
    clients
}

/// Connects with an assigned client identifier, and with no timer but that of its credential.
async fn connect_without_keep_alive(client: &mut TestClient<impl AsyncRead + AsyncWrite + Unpin>) {
    client.send(&packet(0x10, b"\0\x04MQTT\x05\x02\0\0\0\0\0")).await;
    assert_eq!(client.receive().await.map(|(first, body)| (first, body[1])), Some((0x20, 0)));
}

/// Pings until all other connections have closed, and checks how many did so during each ping.
async fn expect_closing_in_turns(broker: &TestBroker, mut bystander: TestClient<TcpStream>) {
    let registry = &broker.node.access.registry;
    let mut before = CLIENTS + 1;
    let started = Instant::now();
    while before > 1 {
        assert!(started.elapsed() < TEST_TIMEOUT, "{before} connections are still open");
        bystander.ping().await;
        let ahead = before - registry.len();
        assert!(ahead <= AHEAD_MAX, "{ahead} connections closed ahead of a PINGREQ");
        before -= ahead;
    }
}

#[tokio::test]
async fn a_mass_disconnect_takes_turns_with_a_live_client() {
    // One large sweep, as for a tenant, and many small ones, as for a list of devices.
    for sweep_size in [CLIENTS, 1] {
        let broker = broker();
        let _clients = connect_many(&broker, CLIENTS).await;
        let connections = broker.node.access.registry.oldest(CLIENTS);
        let bystander = broker.tcp("bystander").await;
        for some in connections.chunks(sweep_size) {
            broker.node.access.disconnect_these(some, DisconnectCause::Denied);
        }
        assert_eq!(broker.node.access.registry.oldest(CLIENTS).len(), 1, "all gates are shut at once");
        expect_closing_in_turns(&broker, bystander).await;
    }
}

#[tokio::test]
async fn the_expiry_of_a_whole_fleet_takes_turns_with_a_live_client() {
    revoq_resources::open_files::raise_limit();
    let authority = TestAuthority::new("devices");
    let broker =
        TestBroker::new(Limits::default(), [authority.change("devices", State::Active, true), optional()]);
    let config =
        client(Some(&authority.issue_for("urn:revoq:default:meter", Duration::from_mins(30))), &TLS13);
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut session = broker.handshake(&config).await.expect("handshake failed");
        session.stream.get_ref().0.set_nodelay(true).expect("a socket");
        connect_without_keep_alive(&mut session).await;
        clients.push(session);
    }
    let mut bystander = broker.socket().await;
    connect_without_keep_alive(&mut bystander).await;
    // Only now, because admission control needs a running clock.
    let clock = FrozenClock::new();
    clock.advance(Duration::from_mins(31)).await;
    expect_closing_in_turns(&broker, bystander).await;
}

#[tokio::test]
async fn a_message_to_all_clients_takes_turns_with_a_live_client() {
    let broker = broker();
    let mut clients = connect_many(&broker, IMMEDIATE_WAKEUPS_MAX + CLIENTS).await;
    for client in &mut clients {
        client.subscribe("all").await;
    }
    let mut publisher = broker.tcp("publisher").await;
    let mut bystander = broker.tcp("bystander").await;
    publisher.publish_qos0("all", b"update").await;
    clients[0].stream.peek(&mut [0]).await.expect("the first client is served");
    bystander.ping().await;
    let has_input = |client: &&TestClient<TcpStream>| {
        socket2::SockRef::from(&client.stream).peek(&mut [std::mem::MaybeUninit::uninit()]).is_ok()
    };
    let served = clients.iter().filter(has_input).count();
    assert!(served <= IMMEDIATE_WAKEUPS_MAX + AHEAD_MAX, "{served} clients were served ahead of a PINGREQ");
    for client in &mut clients {
        assert!(client.receive().await.expect("the message").1.ends_with(b"update"));
    }
}

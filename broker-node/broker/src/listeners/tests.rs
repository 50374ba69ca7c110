use std::net::TcpStream;
use std::os::fd::AsFd;

use futures_util::FutureExt;
use revoq_credentials::LeaseGracePeriod;
use revoq_routing::SharedSubscriptionStrategy;
use rustls::sign::CertifiedKey;

use super::sockets::bind;
use super::*;
use crate::config::{Limits, ListenerKind};
use crate::node::tests::isolated_node;
use crate::transport::tls::provider;
use crate::transport::tls::tests::certificates::self_signed_ca;

/// A timeout that only a hang exceeds.
const TIMEOUT: Duration = Duration::from_secs(30);

fn opened(sockets: &[(Listener, BoundSocket)]) -> Vec<TcpListener> {
    let tcp = sockets.iter().filter_map(|(_, socket)| match socket {
        BoundSocket::Tcp(socket) => Some(listen(socket).expect("no other listener")),
        BoundSocket::Udp(_) => None,
    });
    tcp.collect()
}

#[tokio::test]
async fn both_families_share_a_port_and_a_lone_socket_is_dual_stack_with_ipv6() {
    let free = std::net::TcpListener::bind("[::]:0").and_then(|socket| socket.local_addr());
    let port = free.expect("this test needs IPv6").port();
    let bind = |addresses: &[&str]| {
        let addresses = addresses.iter().map(|host| format!("{host}:{port}").parse().expect("an address"));
        let config = Config { tls_listen: addresses.collect(), http_listen: None, ..Config::default() };
        ListenerSockets::bind(&config).map(|sockets| sockets.mqtt)
    };
    let reaches = |host: &str| TcpStream::connect(format!("{host}:{port}")).is_ok();
    let both = bind(&["127.0.0.1", "[::]"]).expect("one socket per family");
    assert!(!reaches("127.0.0.1") && !reaches("[::1]"), "clients are refused until the sockets listen");
    assert!(bind(&["[::1]"]).is_err(), "the port is taken before the socket listens");
    let listening = opened(&both);
    assert_eq!(listening.len(), 2);
    assert!(reaches("127.0.0.1") && reaches("[::1]"));
    assert!(bind(&["[::1]"]).is_err(), "the port is taken");
    drop((both, listening));
    let alone = bind(&["[::]"]).expect("the port is free again");
    let _listening = opened(&alone);
    assert!(reaches("127.0.0.1") && reaches("[::1]"));
}

#[tokio::test]
async fn accepted_sockets_have_nodelay_and_do_not_block_rebinding() {
    let listener = bind("a test", "127.0.0.1:0".parse().expect("an address"), false).expect("a port is free");
    let address = listener.local_addr().expect("a bound socket");
    let (client, accepted) = tokio::join!(tokio::net::TcpStream::connect(address), listener.accept());
    let accepted = accepted.expect("an accepted socket").0;
    assert!(accepted.nodelay().expect("the option is readable"));
    // The side that closes first stays in TIME-WAIT for a minute (RFC 9293 section 3.6.1).
    drop((accepted, listener));
    drop(client.expect("the client connects"));
    bind("a test", address, false).expect("the next process gets the port");
}

async fn until(what: &str, is_true: impl Fn() -> bool) {
    let wait = async {
        while !is_true() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, wait).await.is_ok(), "timed out waiting for: {what}");
}

#[tokio::test]
async fn listeners_open_when_the_node_is_ready_and_stay_open() {
    let free = || vec!["127.0.0.1:0".parse().expect("an address")];
    let config = Config {
        tcp_listen: free(),
        tls_listen: free(),
        quic_listen: free(),
        http_listen: None,
        ..Config::default()
    };
    let certificate = Arc::<ServerCertificate>::default();
    let node = isolated_node(Limits::default(), SharedSubscriptionStrategy::default(), certificate.clone());
    let sockets = ListenerSockets::bind(&config).expect("free ports");
    let address = |kind| {
        let addresses = sockets.addresses();
        addresses.into_iter().find(|(served, _)| *served == kind).expect("a bound socket").1
    };
    let [tcp, tls] = [ListenerKind::Tcp, ListenerKind::Tls].map(address);
    let secret = quic::StatelessResetSecret::new("node", b"secret");
    let listeners = node.listeners(&config, secret);
    for (listener, socket) in sockets.mqtt {
        listeners.serve(&listener, RecordOptions::default(), socket).expect("the listener starts");
    }
    let reaches = |address| TcpStream::connect(address).is_ok();
    tokio::time::sleep(POLL_INTERVAL * 5).await;
    assert!(!reaches(tcp) && !reaches(tls), "there is no view yet");
    node.access.freshness.set_grace(clock::now(), LeaseGracePeriod::Never);
    node.access.freshness.grant(clock::now(), 600_000);
    until("a view", || reaches(tcp)).await;
    assert!(!reaches(tls), "there is no certificate yet");
    let leaf = self_signed_ca();
    let certified = CertifiedKey::from_der(leaf.chain(), leaf.key(), &provider()).expect("a valid key");
    certificate.set(certified, Vec::new());
    until("a certificate", || reaches(tls)).await;
    until("open listeners", || node.unopened.load(Ordering::SeqCst) == 0).await;
    node.access.freshness.grant(clock::now(), 1);
    until("the view is stale", || node.access.freshness.state(clock::now()) != LeaseState::Fresh).await;
    assert!(reaches(tcp) && reaches(tls), "clients can connect to receive a rejection");
    node.access.drain();
}

#[tokio::test]
async fn a_burst_leaves_the_kernels_backlog_in_one_turn() {
    let node = isolated_node(Limits::default(), SharedSubscriptionStrategy::default(), Arc::default());
    let listener = bind("a test", "127.0.0.1:0".parse().expect("an address"), false).expect("a port is free");
    let address = listener.local_addr().expect("a bound socket");
    let backlog = std::net::TcpListener::from(listener.as_fd().try_clone_to_owned().expect("a descriptor"));
    let _clients: Vec<_> = (0..400).map(|_| TcpStream::connect(address).expect("a connection")).collect();
    // This tells the runtime that the listener is readable.
    listener.accept().await.expect("an accepted socket");
    assert!(tcp::serve(&node.server, listener, Arc::default()).now_or_never().is_none());
    assert_eq!(backlog.accept().expect_err("an empty backlog").kind(), std::io::ErrorKind::WouldBlock);
}

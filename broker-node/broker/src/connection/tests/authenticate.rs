//! Enhanced authentication without a control plane. For tests with one, see `tests/cluster/passwords.rs`.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_credentials::{Fingerprint, TenantName, Verifier};
use tracing::Level;

use super::handshakes::CapturedLog;
use super::harness::{TestBroker, broker_with, packet};
use crate::clock::simulated::FrozenClock;
use crate::config::Limits;
use crate::lookup::{PasswordLookupResult, StoredPassword};

const SCRAM: &str = "SCRAM-SHA-256";
/// The client keys for the correct password and a wrong one.
const RIGHT: [u8; 32] = [7; 32];
const WRONG: [u8; 32] = [8; 32];

/// Authentication Method and Authentication Data.
fn properties(method: &str, data: &str) -> Vec<u8> {
    let properties = [&[0x15][..], &text(method), &[0x16], &text(data)].concat();
    let length = u8::try_from(properties.len()).expect("the length should fit");
    [&[length][..], &properties].concat()
}

fn text(text: &str) -> Vec<u8> {
    let length = u16::try_from(text.len()).expect("the length should fit");
    [&length.to_be_bytes(), text.as_bytes()].concat()
}

/// Builds a CONNECT with client ID `a`.
fn connect_by(method: &str, data: &str) -> Vec<u8> {
    connect_as("a", method, data)
}

fn connect_as(client_id: &str, method: &str, data: &str) -> Vec<u8> {
    packet(0x10, &[&b"\0\x04MQTT\x05\x02\0\x3c"[..], &properties(method, data), &text(client_id)].concat())
}

fn connect(data: &str) -> Vec<u8> {
    connect_by(SCRAM, data)
}

/// Sends `connect`, and returns the CONNACK reason code after checking that the stream ends.
async fn refused(broker: &TestBroker, connect: &[u8]) -> u8 {
    let mut client = broker.socket().await;
    client.send(connect).await;
    let (first, body) = client.receive().await.expect("a response");
    assert_eq!(first, 0x20, "CONNACK");
    assert_eq!(client.receive().await, None);
    body[1]
}

/// Runs a full exchange with this client key, and returns the CONNACK reason code.
async fn log_in(broker: &TestBroker, username: &str, client_key: [u8; 32]) -> u8 {
    log_in_as(broker, "a", username, client_key).await
}

async fn log_in_as(broker: &TestBroker, client_id: &str, username: &str, client_key: [u8; 32]) -> u8 {
    let mut client = broker.socket().await;
    client.send(&connect_as(client_id, SCRAM, &format!("n,,n={username},r=x"))).await;
    let (first, body) = client.receive().await.expect("a challenge");
    assert_eq!(first, 0xf0, "AUTH");
    let start = body.windows(2).position(|two| two == b"r=").expect("a nonce");
    let challenge = std::str::from_utf8(&body[start..]).expect("valid UTF-8");
    let unproven = format!("c=biws,{}", challenge.split(',').next().expect("a nonce"));
    let signed = format!("n={username},r=x,{challenge},{unproven}");
    let mask = sign(&Key::new(HMAC_SHA256, digest(&SHA256, &client_key).as_ref()), signed.as_bytes());
    let proof: Vec<_> = client_key.iter().zip(mask.as_ref()).map(|(byte, mask)| byte ^ mask).collect();
    let last = format!("{unproven},p={}", STANDARD.encode(proof));
    client.send(&packet(0xf0, &[&[0x18][..], &properties(SCRAM, &last)].concat())).await;
    let (first, body) = client.receive().await.expect("a response");
    assert_eq!(first, 0x20, "CONNACK");
    body[1]
}

/// Starts a node that has cached the password of `pump` and cannot look up others.
fn broker(limits: Limits) -> TestBroker {
    let broker = broker_with(limits);
    set_password(&broker, RIGHT, 1);
    broker
}

/// Sets the password of `pump`. Each `version` has its own salt and fingerprint.
fn set_password(broker: &TestBroker, client_key: [u8; 32], version: u8) {
    let mut stored_key = [0; 32];
    stored_key.copy_from_slice(digest(&SHA256, &client_key).as_ref());
    let salt = vec![version; 16];
    let iterations = 4_096;
    let known = StoredPassword {
        tenant: TenantName::default(),
        device: "pump-7".parse().expect("a name"),
        fingerprint: Fingerprint([version; 32]),
        verifier: Verifier::new(salt.clone(), iterations, stored_key, [2; 32]).expect("in range"),
        client_id: None,
    };
    let found = PasswordLookupResult { salt, iterations, known: Some(known) };
    let username = "pump".parse().expect("a username");
    broker.node.access.lookups.insert_password(&TenantName::default(), &username, found);
}

/// Returns the device, client ID and cause of each rejection, oldest first.
fn rejections(broker: &TestBroker) -> Vec<(String, String, String)> {
    let last = broker.node.access.refusals.last(usize::MAX).into_iter().rev();
    last.map(|refusal| (refusal.device_path(), refusal.client_id, refusal.why.text)).collect()
}

#[tokio::test]
async fn failed_authentications_are_recorded_with_device_and_cause() {
    let (log, _guard) = CapturedLog::capture(Level::INFO);
    let broker = broker(Limits::default());
    assert_eq!(refused(&broker, &connect("p=tls-exporter,,n=pump,r=x")).await, 0x87);
    assert_eq!(refused(&broker, &connect("n,,n=secret,r=x")).await, 0x88);
    assert_eq!(refused(&broker, &connect_by("GS2-KRB5", "x")).await, 0x8c);
    for _ in 0..2 {
        assert_eq!(log_in(&broker, "no\tsecret", RIGHT).await, 0x87);
        assert_eq!(log_in(&broker, "pump", WRONG).await, 0x87);
    }
    assert_eq!(log_in(&broker, "pump", RIGHT).await, 0);
    let rejections = rejections(&broker);
    let rejections: Vec<_> =
        rejections.iter().map(|(who, id, cause)| (&who[..], &id[..], &cause[..])).collect();
    let unknown = ("", "a", "unknown username");
    let wrong = ("default/pump-7", "a", "wrong password");
    let malformed = "malformed SCRAM-SHA-256 message; channel binding is not supported";
    let unreachable_cause = "the control plane is unreachable";
    let first = [("", "a", malformed), ("", "a", unreachable_cause), ("", "", "Bad authentication method")];
    assert_eq!(rejections, [&first[..], &[unknown, wrong]].concat());
    let log = log.text();
    for (_, _, cause) in [first[0], first[1], first[2], unknown, wrong] {
        assert_eq!(log.lines().filter(|line| line.contains(cause)).count(), 1, "{cause}: {log}");
    }
    assert!(!log.contains("secret"), "{log}");
}

#[tokio::test]
async fn malformed_scram_is_rejected_immediately() {
    let broker = broker_with(Limits::default());
    for data in ["", "n,,", "p=tls-exporter,,n=pump,r=x"] {
        assert_eq!(refused(&broker, &connect(data)).await, 0x87, "{data:?}");
    }
    assert_eq!(broker.node.metrics.authentications.malformed.get(), 3);
}

#[tokio::test]
async fn password_lookup_fails_without_the_control_plane() {
    let broker = broker_with(Limits::default());
    assert_eq!(refused(&broker, &connect("n,,n=pump,r=x")).await, 0x88);
    assert_eq!(broker.node.metrics.authentications.no_answer.get(), 1);
    // An invalid username is not looked up, but is challenged like any other.
    let mut client = broker.socket().await;
    client.send(&connect("n,,n=no\tsuch,r=x")).await;
    assert_eq!(client.receive().await.expect("a challenge").0, 0xf0);
}

#[tokio::test]
async fn guesses_are_rate_limited_although_the_password_is_in_use() {
    let clock = FrozenClock::new();
    let broker = broker(Limits::default());
    let guesses = &broker.node.metrics.limits.guesses;
    for _ in 0..12 {
        assert_eq!(log_in(&broker, "pump", WRONG).await, 0x87);
    }
    assert!(guesses.get() > 0, "further guesses should be rate limited");
    clock.advance(Duration::from_secs(1)).await;
    assert_eq!(log_in(&broker, "pump", RIGHT).await, 0, "the penalty has passed");
    assert_eq!(log_in_as(&broker, "other", "pump", RIGHT).await, 0);
    let before = guesses.get();
    while guesses.get() == before {
        assert_eq!(log_in(&broker, "pump", WRONG).await, 0x87);
    }
    assert_eq!(log_in(&broker, "pump", RIGHT).await, 0x87, "the guessing client is blocked");
    assert_eq!(log_in_as(&broker, "other", "pump", RIGHT).await, 0);
}

#[tokio::test]
async fn unknown_usernames_are_not_logged() {
    let (log, _guard) = CapturedLog::capture(Level::DEBUG);
    let broker = broker(Limits::default());
    assert_eq!(refused(&broker, &connect("n,,n=secret,r=x")).await, 0x88);
    let log = log.text();
    assert!(log.contains("lookup failed") && !log.contains("secret"), "{log}");
}

#[tokio::test]
async fn the_connect_timeout_ends_an_exchange() {
    let clock = FrozenClock::new();
    let broker = broker(Limits { connect_timeout: Duration::from_millis(200), ..Limits::default() });
    let mut client = broker.socket().await;
    client.send(&connect("n,,n=no\tsuch,r=x")).await;
    assert_eq!(client.receive().await.expect("a challenge").0, 0xf0);
    clock.advance(Duration::from_millis(201)).await;
    let (first, body) = client.receive().await.expect("a response");
    assert_eq!((first, body[1]), (0x20, 0x87), "CONNACK");
    let late = (String::new(), "a".to_owned(), "not authenticated within 200 ms".to_owned());
    assert_eq!(rejections(&broker), [late]);
}

/// Starts a node on which the password `RIGHT` was in use, and has been replaced by `new`.
async fn broker_after_password_change(new: [u8; 32]) -> TestBroker {
    let broker = broker(Limits::default());
    assert_eq!(log_in(&broker, "pump", RIGHT).await, 0);
    set_password(&broker, new, 2);
    broker
}

#[tokio::test]
async fn devices_that_retry_the_previous_password_do_not_lock_out_an_updated_one() {
    let new = [9; 32];
    let broker = broker_after_password_change(new).await;
    for attempt in 0..100 {
        assert_eq!(log_in_as(&broker, &format!("device-{}", attempt % 20), "pump", RIGHT).await, 0x87);
    }
    assert!(rejections(&broker).last().is_some_and(|last| last.2.ends_with("the previous password")));
    assert_eq!(
        log_in_as(&broker, "device-3", "pump", new).await,
        0x87,
        "the previous password is checked first"
    );
    assert_eq!(log_in_as(&broker, "device-4", "pump", RIGHT).await, 0x87);
    assert_eq!(log_in_as(&broker, "device-3", "pump", new).await, 0);
    for _ in 0..20 {
        assert_eq!(log_in_as(&broker, "device-5", "pump", RIGHT).await, 0x87);
    }
    for expected in [0x87, 0] {
        assert_eq!(log_in_as(&broker, "device-4", "pump", new).await, expected);
    }
    assert_eq!(log_in_as(&broker, "device-5", "pump", RIGHT).await, 0x87);
}

#[tokio::test]
async fn guessing_is_throttled_after_a_password_change() {
    let _clock = FrozenClock::new();
    let broker = broker_after_password_change([200; 32]).await;
    for guess in 10..110 {
        assert_eq!(log_in_as(&broker, &format!("guesser-{}", guess % 5), "pump", [guess; 32]).await, 0x87);
    }
    let checked = broker.node.metrics.authentications.wrong.get();
    assert!((6..=12).contains(&checked), "{checked} guesses were checked");
}

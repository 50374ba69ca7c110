//! Which clients are accepted: usernames, passwords, tokens and certificates under every combination of
//! settings.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, Packet, QoS, ReasonCode, Version, decode};
use revoq_proto::v1;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::mqtt::{login, message};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::set_password;
use revoq_tests::transports::open;
use revoq_tests::wait::now_ms;
use revoq_tests::{FleetConfig, InProcessTestCluster, LeafCertificate, ProcessFleet, packets, until};

const PUMP_TOKEN: &str = "pump-token-1";
const VALVE_TOKEN: &str = "valve-token-1";
const SUSPENDED_TOKEN: &str = "pump-token-2";
const REVOKED_TOKEN: &str = "pump-token-3";
const EXPIRED_TOKEN: &str = "pump-token-4";

/// The lifetime of the credentials that expire during the test. They are used only after they have expired.
const SHORT_LIFETIME_MS: u64 = 5_000;
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A placeholder for one of `GUESSED_COUNT` usernames of the pump, all with the password `pencil`. Wrong
/// passwords are spread across them, so that each username sees only a few failed attempts.
const GUESSED: &str = "guessed";
const GUESSED_COUNT: usize = 24;

/// The outcome of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectOutcome {
    Accepted,
    /// CONNACK code 4, or 0x86 in MQTT 5.0.
    BadLogin,
    /// CONNACK code 5, or 0x87 in MQTT 5.0.
    NotAuthorized,
    /// The TLS handshake fails.
    Alert,
}

use ConnectOutcome::{Accepted, Alert, BadLogin, NotAuthorized};

/// The credentials that a client presents.
struct PresentedCredentials {
    certificate: Option<&'static str>,
    username: Option<&'static str>,
    password: Option<&'static str>,
}

const fn presented(
    certificate: Option<&'static str>,
    username: Option<&'static str>,
    password: Option<&'static str>,
) -> PresentedCredentials {
    PresentedCredentials { certificate, username, password }
}

impl PresentedCredentials {
    /// Only MQTT 5.0 allows a password without a username.
    fn is_valid_in(&self, version: Version) -> bool {
        self.username.is_some() || self.password.is_none() || version.is_v5()
    }
}

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

/// The values of the `anonymous` setting, in the order of each group of three outcomes in `TABLE`.
const ANONYMOUS: [&str; 3] = ["refuse", "allow", "unchecked"];

/// Credentials and their expected outcomes, with one group each for `client_certificate` = `off` (no
/// certificate is requested), `optional` and `required`.
#[rustfmt::skip]
const TABLE: &[(PresentedCredentials, [[ConnectOutcome; 3]; 3])] = &[
    (presented(None, None, None),
        [[NotAuthorized, Accepted, Accepted], [NotAuthorized, Accepted, Accepted], [Alert; 3]]),
    (presented(None, Some(""), None),
        [[NotAuthorized, Accepted, Accepted], [NotAuthorized, Accepted, Accepted], [Alert; 3]]),
    (presented(None, None, Some("pencil")),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [Alert; 3]]),
    (presented(None, Some(""), Some("pencil")),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [Alert; 3]]),
    (presented(None, Some("pump"), Some("pencil")), [[Accepted; 3], [Accepted; 3], [Alert; 3]]),
    (presented(None, Some("default/pump"), Some("pencil")), [[Accepted; 3], [Accepted; 3], [Alert; 3]]),
    (presented(None, Some(GUESSED), Some("pencil ")),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [Alert; 3]]),
    (presented(None, Some(GUESSED), None),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [Alert; 3]]),
    (presented(None, Some("nobody"), None),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [Alert; 3]]),
    (presented(None, Some("nobody \u{fc}"), Some("pencil")),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [Alert; 3]]),
    (presented(None, Some("held"), Some("pencil")),
        [[NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted], [Alert; 3]]),
    (presented(None, Some("gone"), Some("pencil")),
        [[NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted], [Alert; 3]]),
    (presented(None, Some(PUMP_TOKEN), None), [[Accepted; 3], [Accepted; 3], [Alert; 3]]),
    (presented(None, Some(PUMP_TOKEN), Some("whatever")), [[Accepted; 3], [Accepted; 3], [Alert; 3]]),
    (presented(None, Some(SUSPENDED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted], [Alert; 3]]),
    (presented(None, Some(REVOKED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted], [Alert; 3]]),
    (presented(None, Some(EXPIRED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted], [Alert; 3]]),
    (presented(Some("pump"), None, None), [[NotAuthorized, Accepted, Accepted], [Accepted; 3], [Accepted; 3]]),
    (presented(Some("pump"), Some("nobody"), None), [[BadLogin, BadLogin, Accepted], [Accepted; 3], [Accepted; 3]]),
    (presented(Some("pump"), None, Some("pencil")), [[BadLogin, BadLogin, Accepted], [Accepted; 3], [Accepted; 3]]),
    (presented(Some("pump"), Some("pump"), Some("pencil")), [[Accepted; 3], [Accepted; 3], [Accepted; 3]]),
    (presented(Some("pump"), Some(GUESSED), Some("wrong")),
        [[BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted], [BadLogin, BadLogin, Accepted]]),
    (presented(Some("pump"), Some(PUMP_TOKEN), None), [[Accepted; 3], [Accepted; 3], [Accepted; 3]]),
    (presented(Some("pump"), Some(VALVE_TOKEN), None),
        [[Accepted; 3], [NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted]]),
    (presented(Some("pump"), Some(SUSPENDED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted], [NotAuthorized, NotAuthorized, Accepted]]),
    (presented(Some("suspended"), None, None), [[NotAuthorized, Accepted, Accepted], [NotAuthorized; 3], [NotAuthorized; 3]]),
    (presented(Some("suspended"), Some(PUMP_TOKEN), None), [[Accepted; 3], [NotAuthorized; 3], [NotAuthorized; 3]]),
    (presented(Some("revoked"), None, None), [[NotAuthorized, Accepted, Accepted], [Alert; 3], [Alert; 3]]),
    (presented(Some("revoked"), Some(PUMP_TOKEN), None), [[Accepted; 3], [Alert; 3], [Alert; 3]]),
    (presented(Some("expired"), None, None), [[NotAuthorized, Accepted, Accepted], [Alert; 3], [Alert; 3]]),
    (presented(Some("unregistered"), None, None), [[NotAuthorized, Accepted, Accepted], [NotAuthorized; 3], [NotAuthorized; 3]]),
];

/// Certificates, by the names in the table.
type NamedCertificates = Vec<(&'static str, LeafCertificate)>;

/// Waits until the wall clock has passed `end_ms`.
async fn wait_until_after(end_ms: u64) -> Result<()> {
    until("the credential expires", EXPIRY_TIMEOUT, async || Ok((now_ms()? > end_ms).then_some(()))).await
}

async fn certificates(lab: &InProcessTestCluster) -> Result<NamedCertificates> {
    let suspended = lab.issue("suspended").await?;
    let revoked = lab.issue("revoked").await?;
    lab.transition(0, v1::Transition::Suspend, suspended.selector(), false).await?;
    lab.transition(0, v1::Transition::Revoke, revoked.selector(), false).await?;
    let expired = lab.issue_for("expired", SHORT_LIFETIME_MS).await?;
    wait_until_after(expired.certificate.not_after_ms).await?;
    Ok(vec![
        ("pump", lab.issue("pump").await?.leaf),
        ("suspended", suspended.leaf),
        ("revoked", revoked.leaf),
        ("expired", expired.leaf),
        ("unregistered", ExternalAuthority::root("Somebody else")?.leaf("pump", 1)?),
    ])
}

async fn passwords_and_tokens(lab: &InProcessTestCluster) -> Result<()> {
    for username in ["pump", "held", "gone"] {
        set_password(lab, username, "pump", "pencil").await?;
    }
    for n in 0..GUESSED_COUNT {
        set_password(lab, &format!("{GUESSED}-{n}"), "pump", "pencil").await?;
    }
    lab.revoqctl_ok(&["password", "suspend", "held"]).await?;
    lab.revoqctl_ok(&["password", "revoke", "gone"]).await?;
    lab.create_token("pump", PUMP_TOKEN).await?;
    lab.create_token("valve", VALVE_TOKEN).await?;
    let expired = lab.create_token_until("pump", EXPIRED_TOKEN, now_ms()? + SHORT_LIFETIME_MS).await?;
    let suspended = lab.create_token("pump", SUSPENDED_TOKEN).await?;
    let revoked = lab.create_token("pump", REVOKED_TOKEN).await?;
    lab.revoqctl_ok(&["token", "revoke", &revoked.id]).await?;
    lab.revoqctl_ok(&["token", "suspend", &suspended.id, "--wait"]).await?;
    wait_until_after(expired.not_after_ms).await
}

/// Attempts one connection. `guess` counts the guessed passwords so far, and selects the username for the
/// next.
async fn attempt(
    lab: &InProcessTestCluster,
    leaves: &NamedCertificates,
    presented: &PresentedCredentials,
    version: Version,
    guess: usize,
) -> Result<ConnectOutcome> {
    let leaf = presented.certificate.map(|name| {
        let (_, leaf) = leaves.iter().find(|(of, _)| *of == name).expect("a known certificate name");
        leaf
    });
    let Ok(stream) = open(ListenerKind::Tls, lab.broker(0), lab.tls(leaf)?).await else { return Ok(Alert) };
    let mut raw = RawMqttClient::new(stream, version);
    let mut connect = Connect { keepalive_s: 60, ..Connect::new(version, "client".parse()?) };
    let username = presented.username.map(|username| match username {
        GUESSED => format!("{GUESSED}-{}", guess % GUESSED_COUNT),
        other => other.to_owned(),
    });
    connect.username = username.map(|username| username.parse()).transpose()?;
    connect.password = presented.password.map(|password| Bytes::from_static(password.as_bytes()));
    // In TLS 1.3, the alert arrives after the client has finished its part of the handshake.
    if raw.send_packet(&Packet::Connect(Box::new(connect))).await.is_err() {
        return Ok(Alert);
    }
    let Some(frame) = raw.frame().await? else { return Ok(Alert) };
    let Packet::ConnAck(ack) = decode(frame, version)? else { return Err(raw.failed("no CONNACK")) };
    Ok(match ack.reason {
        ReasonCode::Success => Accepted,
        ReasonCode::BadUserNameOrPassword => BadLogin,
        ReasonCode::NotAuthorized => NotAuthorized,
        _ => return Err(raw.failed(&format!("{ack:?}"))),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_combination_of_settings_and_credentials_has_the_expected_outcome() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let (leaves, ()) = tokio::try_join!(certificates(&lab), passwords_and_tokens(&lab))?;
    let mut wrong = Vec::new();
    let mut guesses = 0;
    for (of_certificate, client_certificate) in ["off", "optional", "required"].into_iter().enumerate() {
        lab.set("client_certificate", client_certificate).await?;
        for (of_anonymous, anonymous) in ANONYMOUS.into_iter().enumerate() {
            lab.set("anonymous", anonymous).await?;
            for (presented, outcomes) in TABLE {
                let expected = outcomes[of_certificate][of_anonymous];
                for version in VERSIONS.into_iter().filter(|version| presented.is_valid_in(*version)) {
                    guesses += usize::from(presented.username == Some(GUESSED));
                    let outcome = attempt(&lab, &leaves, presented, version, guesses).await?;
                    if outcome != expected {
                        let PresentedCredentials { certificate, username, password } = presented;
                        wrong.push(format!(
                            "{client_certificate}, {anonymous}, {version:?}: {certificate:?} {username:?} {password:?}: \
                             {outcome:?}, not {expected:?}"
                        ));
                    }
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn allowing_anonymous_clients_causes_a_warning() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::sized(1, 0)).await?;
    let opened = fleet.revoqctl(&["setting", "set", "client_certificate", "optional"]).await?;
    ensure!(opened.err.contains("revoqctl setting set anonymous refuse"), "{opened:?}");
    let closed = fleet.revoqctl(&["setting", "set", "anonymous", "refuse"]).await?;
    ensure!(closed.code == 0 && !closed.err.contains("Warning"), "{closed:?}");
    Ok(())
}

/// A client has no session until its first topic. The token in that topic then determines its identity.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_topic_identifies_a_client() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    lab.create_token("pump", PUMP_TOKEN).await?;
    let connect_unidentified = async |version: Version, client_id: &str| {
        let stream = open(ListenerKind::Tls, lab.topic_token_address(0)?, lab.tls(None)?).await?;
        let mut raw = RawMqttClient::new(stream, version);
        let mut connect = Connect { keepalive_s: 60, ..Connect::new(version, client_id.parse()?) };
        connect.will = Some(packets::will("will", client_id.to_owned(), QoS::AtMostOnce)?);
        let ack = raw.connect(connect).await?;
        ensure!(ack.reason == ReasonCode::Success, "{ack:?}");
        ensure!(ack.properties.assigned_client_id.is_some() == client_id.is_empty(), "{ack:?}");
        anyhow::Ok(raw)
    };
    let mut pump = connect_unidentified(Version::V5, "").await?;
    ensure!(lab.sessions().await?.total == 0, "an unidentified client has a session");
    pump.subscribe_at(&format!("kp1/v1/dcx/{PUMP_TOKEN}/status"), QoS::AtMostOnce).await?;
    pump.subscribe_at("will", QoS::AtMostOnce).await?;
    let sessions = lab.sessions().await?.sessions;
    ensure!(
        sessions.len() == 1 && sessions[0].device == "pump" && !sessions[0].token.is_empty(),
        "{sessions:?}"
    );

    for topic in ["kp1/v1/dcx/unknown-token/json", "elsewhere"] {
        let mut nobody = connect_unidentified(Version::V5, "nobody").await?;
        nobody.send_packet(&message(topic, "x", None)?).await?;
        nobody.disconnected(ReasonCode::NotAuthorized).await?;
        let mut nobody = connect_unidentified(Version::V311, "nobody").await?;
        nobody.send_packet(&message(topic, "x", None)?).await?;
        nobody.ended().await?;
    }
    connect_unidentified(Version::V5, "nobody").await?.drop_connection().await;
    // Only the will of an identified client is published.
    let mut known = connect_unidentified(Version::V311, "known").await?;
    known.send_packet(&message(&format!("kp1/v1/dcx/{PUMP_TOKEN}/status"), "hello", None)?).await?;
    pump.take("hello").await?;
    known.drop_connection().await;
    pump.take("known").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_topic_token_setting_serves_devices_and_backends_on_one_listener() -> Result<()> {
    const PATTERN: &str = "up/{token}/#";
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (key, value) in
        [("anonymous", "refuse"), ("client_certificate", "optional"), ("topic_token", PATTERN)]
    {
        lab.set(key, value).await?;
    }
    lab.create_token("pump", PUMP_TOKEN).await?;
    let own = format!("up/{PUMP_TOKEN}/json");
    let other = format!("up/{VALVE_TOKEN}/json");
    let connect = async |connect: Connect| {
        let stream = open(ListenerKind::Tls, lab.broker(0), lab.tls(None)?).await?;
        let mut raw = RawMqttClient::new(stream, Version::V5);
        let reason = raw.connect(connect).await?.reason;
        anyhow::Ok((raw, reason))
    };
    let unnamed = Connect::new(Version::V5, "kaa".parse()?);
    let (mut nobody, _) = connect(unnamed.clone()).await?;
    nobody.send_packet(&message(&other, "unknown", None)?).await?;
    nobody.disconnected(ReasonCode::NotAuthorized).await?;

    let (mut by_topic, _) = connect(unnamed.clone()).await?;
    by_topic.subscribe_at(&own, QoS::AtMostOnce).await?;
    let (mut by_username, _) = connect(login(Version::V5, PUMP_TOKEN, None)?).await?;
    for raw in [&mut by_topic, &mut by_username] {
        let packet_id = Some(raw.next_id());
        raw.send_packet(&message(&other, "forged", packet_id)?).await?;
        let packet = raw.packet().await?;
        ensure!(
            matches!(&packet, Packet::PubAck(ack) if ack.reason == ReasonCode::NotAuthorized),
            "{packet:?}"
        );
    }
    let backend = lab.issue("backend").await?;
    let mut backend = lab.connect(0, &backend, "backend").await?;
    backend.publish_acknowledged(&own, "command").await?;
    by_topic.take("command").await?;

    // The subscription outlasts the pattern, and so must its mask.
    for value in [PATTERN, "down/{token}", "none"] {
        lab.set("topic_token", value).await?;
        let shown = lab.revoqctl(&["device", "diagnose", "pump", "--output", "json"]).await?.out;
        ensure!(shown.contains("up/{token}/json") && !shown.contains(PUMP_TOKEN), "{value}: {shown}");
    }
    ensure!(connect(unnamed).await?.1.is_error(), "a client without credentials is accepted");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_can_require_the_token_in_addition_to_the_certificate() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let pump = lab.issue("pump").await?;
    let backend = lab.issue("backend").await?;
    lab.create_token("pump", PUMP_TOKEN).await?;
    lab.create_token("valve", VALVE_TOKEN).await?;
    let mut backend = lab.connect(0, &backend, "backend").await?;
    backend.subscribe("kp1/#").await?;
    let publishes_under = async |token: &str| {
        let address = lab.required_topic_token_address(0)?;
        let stream = open(ListenerKind::Tls, address, lab.tls(Some(&pump.leaf))?).await?;
        let mut raw = RawMqttClient::new(stream, Version::V5);
        raw.connect(Connect::new(Version::V5, "pump".parse()?)).await?;
        raw.send_packet(&message(&format!("kp1/v1/dcx/{token}/json"), token, None)?).await?;
        anyhow::Ok(raw)
    };
    for token in ["unknown-token", VALVE_TOKEN] {
        publishes_under(token).await?.disconnected(ReasonCode::NotAuthorized).await?;
    }
    let mut raw = publishes_under(PUMP_TOKEN).await?;
    for token in ["unknown-token", VALVE_TOKEN] {
        let packet_id = Some(raw.next_id());
        raw.send_packet(&message(&format!("kp1/v1/dcx/{token}/json"), token, packet_id)?).await?;
        let packet = raw.packet().await?;
        ensure!(
            matches!(&packet, Packet::PubAck(ack) if ack.reason == ReasonCode::NotAuthorized),
            "{packet:?}"
        );
    }
    raw.send_packet(&message("kp1/elsewhere", "no token", None)?).await?;
    for expected in [PUMP_TOKEN, "no token"] {
        let received = backend.next_message().await?;
        ensure!(received.payload == expected, "{received:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

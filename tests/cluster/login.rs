//! Which clients are accepted: usernames, passwords, tokens and certificates under every combination of
//! settings.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, Packet, PublishProperties, QoS, ReasonCode, Version, Will, decode};
use revoq_proto::v1;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::mqtt::message;
use revoq_tests::raw::Raw;
use revoq_tests::scram::set_password;
use revoq_tests::transports::open;
use revoq_tests::wait::now_ms;
use revoq_tests::{Fleet, Lab, Leaf, Plan, until};

const PUMPS_TOKEN: &str = "pump-token-1";
const VALVES_TOKEN: &str = "valve-token-1";
const SUSPENDED_TOKEN: &str = "pump-token-2";
const REVOKED_TOKEN: &str = "pump-token-3";
const EXPIRED_TOKEN: &str = "pump-token-4";

/// The lifetime of the credentials that expire during the test. They are used only after they have expired.
const SHORT_MS: u64 = 5_000;
const ENDS_WITHIN: Duration = Duration::from_secs(30);

/// A placeholder for one of `GUESSED_COUNT` usernames of the pump, all with the password `pencil`. Wrong
/// passwords are spread across them, so that each username sees only a few failed attempts.
const GUESSED: &str = "guessed";
const GUESSED_COUNT: usize = 24;

/// The outcome of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    In,
    /// CONNACK code 4, or 0x86 in MQTT 5.0.
    BadLogin,
    /// CONNACK code 5, or 0x87 in MQTT 5.0.
    NotAuthorized,
    /// The TLS handshake fails.
    Alert,
}

use Answer::{Alert, BadLogin, In, NotAuthorized};

/// The credentials that a client presents.
struct Shown {
    certificate: Option<&'static str>,
    username: Option<&'static str>,
    password: Option<&'static str>,
}

const fn shown(
    certificate: Option<&'static str>,
    username: Option<&'static str>,
    password: Option<&'static str>,
) -> Shown {
    Shown { certificate, username, password }
}

impl Shown {
    /// Only MQTT 5.0 allows a password without a username.
    fn is_of(&self, version: Version) -> bool {
        self.username.is_some() || self.password.is_none() || version.is_v5()
    }
}

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

/// The values of the `anonymous` setting, in the order of each group of three outcomes in `TABLE`.
const ANONYMOUS: [&str; 3] = ["refuse", "allow", "unchecked"];

/// Credentials and their expected outcomes, with one group each for `client_certificate` = `off` (no
/// certificate is requested), `optional` and `required`.
#[rustfmt::skip]
const TABLE: &[(Shown, [[Answer; 3]; 3])] = &[
    (shown(None, None, None),
        [[NotAuthorized, In, In], [NotAuthorized, In, In], [Alert; 3]]),
    (shown(None, Some(""), None),
        [[NotAuthorized, In, In], [NotAuthorized, In, In], [Alert; 3]]),
    (shown(None, None, Some("pencil")),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [Alert; 3]]),
    (shown(None, Some(""), Some("pencil")),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [Alert; 3]]),
    (shown(None, Some("pump"), Some("pencil")), [[In; 3], [In; 3], [Alert; 3]]),
    (shown(None, Some("default/pump"), Some("pencil")), [[In; 3], [In; 3], [Alert; 3]]),
    (shown(None, Some(GUESSED), Some("pencil ")),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [Alert; 3]]),
    (shown(None, Some(GUESSED), None),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [Alert; 3]]),
    (shown(None, Some("nobody"), None),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [Alert; 3]]),
    (shown(None, Some("nobody \u{fc}"), Some("pencil")),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [Alert; 3]]),
    (shown(None, Some("held"), Some("pencil")),
        [[NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In], [Alert; 3]]),
    (shown(None, Some("gone"), Some("pencil")),
        [[NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In], [Alert; 3]]),
    (shown(None, Some(PUMPS_TOKEN), None), [[In; 3], [In; 3], [Alert; 3]]),
    (shown(None, Some(PUMPS_TOKEN), Some("whatever")), [[In; 3], [In; 3], [Alert; 3]]),
    (shown(None, Some(SUSPENDED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In], [Alert; 3]]),
    (shown(None, Some(REVOKED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In], [Alert; 3]]),
    (shown(None, Some(EXPIRED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In], [Alert; 3]]),
    (shown(Some("pump"), None, None), [[NotAuthorized, In, In], [In; 3], [In; 3]]),
    (shown(Some("pump"), Some("nobody"), None), [[BadLogin, BadLogin, In], [In; 3], [In; 3]]),
    (shown(Some("pump"), None, Some("pencil")), [[BadLogin, BadLogin, In], [In; 3], [In; 3]]),
    (shown(Some("pump"), Some("pump"), Some("pencil")), [[In; 3], [In; 3], [In; 3]]),
    (shown(Some("pump"), Some(GUESSED), Some("wrong")),
        [[BadLogin, BadLogin, In], [BadLogin, BadLogin, In], [BadLogin, BadLogin, In]]),
    (shown(Some("pump"), Some(PUMPS_TOKEN), None), [[In; 3], [In; 3], [In; 3]]),
    (shown(Some("pump"), Some(VALVES_TOKEN), None),
        [[In; 3], [NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In]]),
    (shown(Some("pump"), Some(SUSPENDED_TOKEN), None),
        [[NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In], [NotAuthorized, NotAuthorized, In]]),
    (shown(Some("suspended"), None, None), [[NotAuthorized, In, In], [NotAuthorized; 3], [NotAuthorized; 3]]),
    (shown(Some("suspended"), Some(PUMPS_TOKEN), None), [[In; 3], [NotAuthorized; 3], [NotAuthorized; 3]]),
    (shown(Some("revoked"), None, None), [[NotAuthorized, In, In], [Alert; 3], [Alert; 3]]),
    (shown(Some("revoked"), Some(PUMPS_TOKEN), None), [[In; 3], [Alert; 3], [Alert; 3]]),
    (shown(Some("expired"), None, None), [[NotAuthorized, In, In], [Alert; 3], [Alert; 3]]),
    (shown(Some("unregistered"), None, None), [[NotAuthorized, In, In], [NotAuthorized; 3], [NotAuthorized; 3]]),
];

/// Certificates, by the names in the table.
type Leaves = Vec<(&'static str, Leaf)>;

/// Waits until the wall clock has passed `end_ms`.
async fn has_passed(end_ms: u64) -> Result<()> {
    until("the credential expires", ENDS_WITHIN, async || Ok((now_ms()? > end_ms).then_some(()))).await
}

async fn certificates(lab: &Lab) -> Result<Leaves> {
    let (suspended, revoked) = (lab.issue("suspended").await?, lab.issue("revoked").await?);
    lab.transition(0, v1::Transition::Suspend, suspended.selector(), false).await?;
    lab.transition(0, v1::Transition::Revoke, revoked.selector(), false).await?;
    let expired = lab.issue_for("expired", SHORT_MS).await?;
    has_passed(expired.certificate.not_after_ms).await?;
    Ok(vec![
        ("pump", lab.issue("pump").await?.leaf),
        ("suspended", suspended.leaf),
        ("revoked", revoked.leaf),
        ("expired", expired.leaf),
        ("unregistered", ExternalAuthority::root("Somebody else")?.leaf("pump", 1)?),
    ])
}

async fn passwords_and_tokens(lab: &Lab) -> Result<()> {
    for username in ["pump", "held", "gone"] {
        set_password(lab, username, "pump", "pencil").await?;
    }
    for n in 0..GUESSED_COUNT {
        set_password(lab, &format!("{GUESSED}-{n}"), "pump", "pencil").await?;
    }
    lab.revoqctl_ok(&["password", "suspend", "held"]).await?;
    lab.revoqctl_ok(&["password", "revoke", "gone"]).await?;
    lab.create_token("pump", PUMPS_TOKEN).await?;
    lab.create_token("valve", VALVES_TOKEN).await?;
    let expired = lab.create_token_until("pump", EXPIRED_TOKEN, now_ms()? + SHORT_MS).await?;
    let (suspended, revoked) =
        (lab.create_token("pump", SUSPENDED_TOKEN).await?, lab.create_token("pump", REVOKED_TOKEN).await?);
    lab.revoqctl_ok(&["token", "revoke", &revoked.id]).await?;
    lab.revoqctl_ok(&["token", "suspend", &suspended.id, "--wait"]).await?;
    has_passed(expired.not_after_ms).await
}

/// Attempts one connection. `guess` counts the guessed passwords so far, and selects the username for the
/// next.
async fn attempt(
    lab: &Lab,
    leaves: &Leaves,
    shown: &Shown,
    version: Version,
    guess: usize,
) -> Result<Answer> {
    let leaf = shown.certificate.map(|name| {
        let (_, leaf) = leaves.iter().find(|(of, _)| *of == name).expect("a known certificate name");
        leaf
    });
    let Ok(stream) = open(ListenerKind::Tls, lab.broker(0), lab.tls(leaf)?).await else { return Ok(Alert) };
    let mut raw = Raw::new(stream, version);
    let mut connect = Connect { keepalive_s: 60, ..Connect::new(version, "client".parse()?) };
    let username = shown.username.map(|username| match username {
        GUESSED => format!("{GUESSED}-{}", guess % GUESSED_COUNT),
        other => other.to_owned(),
    });
    connect.username = username.map(|username| username.parse()).transpose()?;
    connect.password = shown.password.map(|password| Bytes::from_static(password.as_bytes()));
    // In TLS 1.3, the alert arrives after the client has finished its part of the handshake.
    if raw.send_packet(&Packet::Connect(Box::new(connect))).await.is_err() {
        return Ok(Alert);
    }
    let Some(frame) = raw.frame().await? else { return Ok(Alert) };
    let Packet::ConnAck(ack) = decode(frame, version)? else { return Err(raw.failed("no CONNACK")) };
    Ok(match ack.reason {
        ReasonCode::Success => In,
        ReasonCode::BadUserNameOrPassword => BadLogin,
        ReasonCode::NotAuthorized => NotAuthorized,
        _ => return Err(raw.failed(&format!("{ack:?}"))),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_combination_of_settings_and_credentials_has_the_expected_outcome() -> Result<()> {
    let lab = Lab::start(1, 1).await?;
    let (leaves, ()) = tokio::try_join!(certificates(&lab), passwords_and_tokens(&lab))?;
    let (mut wrong, mut guesses) = (Vec::new(), 0);
    for (of_certificate, client_certificate) in ["off", "optional", "required"].into_iter().enumerate() {
        lab.set("client_certificate", client_certificate).await?;
        for (of_anonymous, anonymous) in ANONYMOUS.into_iter().enumerate() {
            lab.set("anonymous", anonymous).await?;
            for (shown, answers) in TABLE {
                let expected = answers[of_certificate][of_anonymous];
                for version in VERSIONS.into_iter().filter(|version| shown.is_of(*version)) {
                    guesses += usize::from(shown.username == Some(GUESSED));
                    let answer = attempt(&lab, &leaves, shown, version, guesses).await?;
                    if answer != expected {
                        let Shown { certificate, username, password } = shown;
                        wrong.push(format!(
                            "{client_certificate}, {anonymous}, {version:?}: {certificate:?} {username:?} {password:?}: \
                             {answer:?}, not {expected:?}"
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
    let fleet = Fleet::start(Plan { replicas: 1, brokers: 0, ..Plan::default() }).await?;
    let status = async || fleet.revoqctl_ok(&["cluster", "status"]).await;
    ensure!(status().await?.contains("revoqctl policy apply own-topics"), "{}", status().await?);
    fleet.revoqctl_ok(&["policy", "apply", "own-topics"]).await?;
    ensure!(!status().await?.contains("warning"), "unexpected warning");
    let opened = fleet.revoqctl(&["setting", "set", "client_certificate", "optional"]).await?;
    ensure!(opened.err.contains("revoqctl setting set anonymous refuse"), "{opened:?}");
    ensure!(status().await?.contains("clients without credentials are accepted"), "{}", status().await?);
    let closed = fleet.revoqctl(&["setting", "set", "anonymous", "refuse"]).await?;
    ensure!(closed.code == 0 && !closed.err.contains("Warning"), "{closed:?}");
    ensure!(!status().await?.contains("warning"), "the warning remains");
    Ok(())
}

/// A client has no session until its first topic. The token in that topic then determines its identity.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_topic_identifies_a_client() -> Result<()> {
    let lab = Lab::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    lab.create_token("pump", PUMPS_TOKEN).await?;
    let greeted = async |version: Version, client_id: &str| {
        let stream = open(ListenerKind::Tls, lab.topic_token_address(0)?, lab.tls(None)?).await?;
        let mut raw = Raw::new(stream, version);
        let mut connect = Connect { keepalive_s: 60, ..Connect::new(version, client_id.parse()?) };
        connect.will = Some(Will {
            qos: QoS::AtMostOnce,
            retain: false,
            topic: "will".parse()?,
            payload: Bytes::copy_from_slice(client_id.as_bytes()),
            delay_s: 0,
            properties: PublishProperties::default(),
        });
        raw.send_packet(&Packet::Connect(Box::new(connect))).await?;
        let Packet::ConnAck(ack) = raw.packet().await? else { return Err(raw.failed("no CONNACK")) };
        ensure!(ack.reason == ReasonCode::Success, "{ack:?}");
        ensure!(ack.properties.assigned_client_id.is_some() == client_id.is_empty(), "{ack:?}");
        anyhow::Ok(raw)
    };
    let mut pump = greeted(Version::V5, "").await?;
    ensure!(lab.sessions().await?.total == 0, "an unidentified client has a session");
    pump.subscribe_at(&format!("kp1/v1/dcx/{PUMPS_TOKEN}/status"), QoS::AtMostOnce).await?;
    pump.subscribe_at("will", QoS::AtMostOnce).await?;
    let sessions = lab.sessions().await?.sessions;
    ensure!(
        sessions.len() == 1 && sessions[0].device == "pump" && !sessions[0].token.is_empty(),
        "{sessions:?}"
    );

    for topic in ["kp1/v1/dcx/unknown-token/json", "elsewhere"] {
        let mut nobody = greeted(Version::V5, "nobody").await?;
        nobody.send_packet(&message(topic, "x", None)?).await?;
        nobody.disconnected(ReasonCode::NotAuthorized).await?;
        let mut nobody = greeted(Version::V311, "nobody").await?;
        nobody.send_packet(&message(topic, "x", None)?).await?;
        nobody.ended().await?;
    }
    greeted(Version::V5, "nobody").await?.drop_connection().await;
    // Only the will of an identified client is published.
    let mut known = greeted(Version::V311, "known").await?;
    known.send_packet(&message(&format!("kp1/v1/dcx/{PUMPS_TOKEN}/status"), "hello", None)?).await?;
    pump.take("hello").await?;
    known.drop_connection().await;
    pump.take("known").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_can_require_the_token_in_addition_to_the_certificate() -> Result<()> {
    let lab = Lab::start(1, 1).await?;
    let (pump, backend) = (lab.issue("pump").await?, lab.issue("backend").await?);
    lab.create_token("pump", PUMPS_TOKEN).await?;
    lab.create_token("valve", VALVES_TOKEN).await?;
    let mut backend = lab.connect(0, &backend, "backend").await?;
    backend.subscribe("kp1/#").await?;
    let publishes_under = async |token: &str| {
        let address = lab.required_topic_token_address(0)?;
        let stream = open(ListenerKind::Tls, address, lab.tls(Some(&pump.leaf))?).await?;
        let mut raw = Raw::new(stream, Version::V5);
        raw.send_packet(&Packet::Connect(Box::new(Connect::new(Version::V5, "pump".parse()?)))).await?;
        let Packet::ConnAck(_) = raw.packet().await? else { return Err(raw.failed("no CONNACK")) };
        raw.send_packet(&message(&format!("kp1/v1/dcx/{token}/json"), token, None)?).await?;
        anyhow::Ok(raw)
    };
    for token in ["unknown-token", VALVES_TOKEN] {
        publishes_under(token).await?.disconnected(ReasonCode::NotAuthorized).await?;
    }
    let mut raw = publishes_under(PUMPS_TOKEN).await?;
    for token in ["unknown-token", VALVES_TOKEN] {
        let packet_id = Some(raw.next_id());
        raw.send_packet(&message(&format!("kp1/v1/dcx/{token}/json"), token, packet_id)?).await?;
        let packet = raw.packet().await?;
        ensure!(
            matches!(&packet, Packet::PubAck(ack) if ack.reason == ReasonCode::NotAuthorized),
            "{packet:?}"
        );
    }
    raw.send_packet(&message("kp1/elsewhere", "no token", None)?).await?;
    for expected in [PUMPS_TOKEN, "no token"] {
        let received = backend.next_message().await?;
        ensure!(received.payload == expected, "{received:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

//! TLS session tickets. A resumed handshake restores the client's identity without calling the certificate
//! verifier, so the broker repeats the same check afterwards.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{ReasonCode, Version};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{AuthorityName, Transition};
use revoq_tests::access::TENANT;
use revoq_tests::credential::{CredentialKind, TestCredential};
use revoq_tests::process::run;
use revoq_tests::{ConnectRejection, InProcessTestCluster, MqttTestClient, mqtt, until};
use rustls::{ClientConfig, HandshakeKind, SupportedProtocolVersion};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Connects to a broker node, and stores a session ticket in `tls`.
async fn take_ticket(
    lab: &InProcessTestCluster,
    broker: usize,
    tls: &Arc<ClientConfig>,
) -> Result<MqttTestClient> {
    let attempt = MqttTestClient::connect(lab.broker(broker), tls.clone(), Version::V5, "taker").await?;
    let mut client = attempt.map_err(|refused| anyhow::anyhow!("refused at broker {broker}: {refused:?}"))?;
    // TLS 1.3 sends tickets after the handshake. They have arrived once a response has been read.
    client.ping().await?;
    Ok(client)
}

/// Connects, and returns whether the handshake was resumed and the result of the attempt.
async fn try_connect(
    lab: &InProcessTestCluster,
    broker: usize,
    credential: &TestCredential,
    tls: &Arc<ClientConfig>,
) -> Result<(bool, Result<MqttTestClient, ConnectRejection>)> {
    let stream = match mqtt::connect_tls(lab.broker(broker), tls.clone()).await {
        Ok(stream) => stream,
        Err(error) => return Ok((false, Err(ConnectRejection::Tls(error.to_string())))),
    };
    let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
    let connect = credential.connect(Version::V5, "client")?;
    Ok((is_resumed, MqttTestClient::connect_over(async { Ok(stream) }, connect).await?))
}

async fn expect_resumption_refused(
    lab: &InProcessTestCluster,
    kind: CredentialKind,
    transition: Transition,
    version: &'static SupportedProtocolVersion,
) -> Result<()> {
    let what = format!("{kind:?}-{transition:?}-{:?}", version.version);
    let credential = TestCredential::new(lab, kind, &what).await?;
    // TLS 1.3 tickets are single-use, so get a ticket for each broker node. Each ticket is issued by the
    // other node.
    let tickets = [credential.tls(lab, &[version])?, credential.tls(lab, &[version])?];
    for (broker, tls) in tickets.iter().enumerate() {
        let (_, attempt) = try_connect(lab, 1 - broker, &credential, tls).await?;
        attempt.map_err(|refused| anyhow::anyhow!("{what}: {refused:?}"))?.ping().await?;
    }
    lab.change(0, transition, credential.selector.clone()).await?;
    for (broker, tls) in tickets.iter().enumerate() {
        let (is_resumed, answer) = try_connect(lab, broker, &credential, tls).await?;
        let answer = answer.map(drop);
        let is_refused = matches!(answer, Err(ConnectRejection::ConnAck(ReasonCode::NotAuthorized)));
        ensure!(is_resumed && is_refused, "{what}: resumed {is_resumed} at broker {broker}: {answer:?}");

        let without = credential.tls(lab, &[version])?;
        let (is_resumed, answer) = try_connect(lab, broker, &credential, &without).await?;
        let answer = answer.map(drop);
        let is_refused = match (kind, transition) {
            (CredentialKind::Certificate, Transition::Revoke) => {
                matches!(answer, Err(ConnectRejection::Tls(_)))
            }
            _ => matches!(answer, Err(ConnectRejection::ConnAck(ReasonCode::NotAuthorized))),
        };
        ensure!(!is_resumed && is_refused, "{what}: resumed {is_resumed} at broker {broker}: {answer:?}");
    }
    Ok(())
}

/// A revoked certificate is refused during a full handshake. Every other case is refused in CONNACK.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_does_not_admit_a_suspended_or_revoked_credential() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    lab.set("client_certificate", "optional").await?;
    for version in rustls::ALL_VERSIONS {
        for kind in CredentialKind::ALL {
            for transition in [Transition::Suspend, Transition::Revoke] {
                expect_resumption_refused(&lab, kind, transition, version).await?;
            }
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ticket_issued_without_a_certificate_is_refused_once_certificates_are_required() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    for version in rustls::ALL_VERSIONS {
        lab.set("client_certificate", "off").await?;
        let tls = mqtt::tls(&lab.root, None, &[version])?;
        take_ticket(&lab, 0, &tls).await?;
        lab.set("client_certificate", "required").await?;
        for broker in 0..2 {
            let again =
                MqttTestClient::connect(lab.broker(broker), tls.clone(), Version::V5, "again").await?;
            ensure!(again.is_err(), "{version:?}: accepted without a certificate by broker {broker}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticket_keys_are_rotated_and_shared_between_nodes() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    let device = lab.issue("device").await?;
    // Each configuration holds a ticket under the initial keys, and is used once.
    let mut old = Vec::new();
    for n in 0..40 {
        let tls = lab.tls(Some(&device.leaf))?;
        take_ticket(&lab, n % 2, &tls).await?;
        old.push(tls);
    }
    ensure!(take_ticket(&lab, 1, &old.pop().context("no ticket is left")?).await?.is_resumed());
    lab.set("ticket_rotation", "1s").await?;
    let mut broker = 0;
    until("old tickets no longer resume", TIMEOUT, || {
        broker = 1 - broker;
        let ticket = old.pop();
        let lab = &lab;
        async move {
            let ticket = ticket.context("no ticket is left")?;
            // Poll slowly, because each attempt uses up a ticket.
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok((!take_ticket(lab, broker, &ticket).await?.is_resumed()).then_some(()))
        }
    })
    .await?;
    lab.set("ticket_rotation", "1h").await?;
    let tls = lab.tls(Some(&device.leaf))?;
    take_ticket(&lab, 0, &tls).await?;
    ensure!(take_ticket(&lab, 1, &tls).await?.is_resumed(), "the new keys are not shared");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_an_authority_invalidates_all_tickets() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    for version in rustls::ALL_VERSIONS {
        let name = format!("{:?}", version.version).to_lowercase().replace('_', "-");
        let authority = format!("doomed-{name}");
        lab.create_authority(&authority).await?;
        let revoked = lab.issue_by(&authority, &format!("lost-{name}")).await?;
        let valid = lab.issue(&format!("kept-{name}")).await?;
        let revoked = mqtt::tls(&lab.root, Some(&revoked.leaf), &[version])?;
        // One ticket for each broker node, because tickets are single-use.
        let valid = [mqtt::tls(&lab.root, Some(&valid.leaf), &[version])?, lab.tls(Some(&valid.leaf))?];
        take_ticket(&lab, 0, &revoked).await?;
        for tls in &valid {
            take_ticket(&lab, 0, tls).await?;
        }
        let selector = Selector::Authority(AuthorityName { tenant: TENANT.into(), name: authority });
        lab.change(0, Transition::Revoke, selector).await?;
        // The keys are rotated by a separate change at the next revision. The fence of any later change
        // guarantees that the rotation is effective too.
        lab.set("will_on_cut", "true").await?;
        for (broker, tls) in valid.iter().enumerate() {
            let again =
                MqttTestClient::connect(lab.broker(broker), revoked.clone(), Version::V5, "again").await?;
            ensure!(again.is_err(), "{version:?}: broker {broker} accepted a revoked authority");
            let full = take_ticket(&lab, broker, tls).await?;
            ensure!(!full.is_resumed(), "{version:?}: an old ticket resumed at broker {broker}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// An MQTT 3.1.1 CONNECT and DISCONNECT, escaped for `printf`. The TLS 1.3 ticket arrives with the response.
const CONNECT: &str = r"\020\015\000\004MQTT\004\002\000\074\000\001a\340\000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ticket_lifetime_hint_is_two_rotation_periods() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    for (rotation, seconds) in [("6h", 43_200), ("1h", 7_200)] {
        lab.set("ticket_rotation", rotation).await?;
        for version in ["-tls1_2", "-tls1_3"] {
            let address = lab.broker(0);
            let client = format!("openssl s_client -connect {address} {version} -ign_eof");
            let done = run("sh", ["-c", &format!("printf '{CONNECT}' | {client}")]).await?;
            let hint = format!("lifetime hint: {seconds} (seconds)");
            ensure!(done.out.contains(&hint), "{version}, {rotation}: {done:?}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

//! The effect of suspending, replacing or revoking a certificate on its persistent session, the session's
//! queue and the device's retained messages.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};
use revoq_tests::access::AUTHORITY;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, MqttTestClient, until};

use super::{connect_persistent, expect_marker_next, lab, next, retain};

const PURGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A device with a persistent session subscribed to `news` and a retained message on `state`, and a separate
/// publisher.
struct PersistentSessionFixture {
    lab: InProcessTestCluster,
    device: DeviceWithCertificate,
    client: MqttTestClient,
    publisher: MqttTestClient,
}

impl PersistentSessionFixture {
    async fn start() -> Result<PersistentSessionFixture> {
        let lab = lab(1, 2).await?;
        let device = lab.issue("device").await?;
        let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
        client.subscribe("news").await?;
        retain(&mut client, "state", "on").await?;
        let publisher = lab.connect(1, &lab.issue("publisher").await?, "publisher").await?;
        Ok(PersistentSessionFixture { lab, device, client, publisher })
    }
}

/// Checks that a new subscriber receives the retained message on `state`.
async fn expect_state_retained(client: &mut MqttTestClient) -> Result<()> {
    client.subscribe("state").await?;
    let value = next(client).await?;
    ensure!(value == "on", "{value:?} is retained");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_session_queues_messages_until_its_device_reconnects() -> Result<()> {
    let mut fixture = PersistentSessionFixture::start().await?;
    fixture.lab.change(0, Transition::Suspend, fixture.device.selector()).await?;
    fixture.client.ended().await?;
    fixture.publisher.publish_acknowledged("news", "while it was suspended").await?;
    expect_state_retained(&mut fixture.publisher).await?;
    fixture.lab.change(0, Transition::Reactivate, fixture.device.selector()).await?;
    let (mut client, present) = connect_persistent(&fixture.lab, 1, &fixture.device, "lasting").await?;
    ensure!(present, "the suspension discarded the session");
    ensure!(next(&mut client).await? == "while it was suspended");
    expect_marker_next(&mut client, "news").await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_resumes_with_the_certificate_that_supersedes_its_own() -> Result<()> {
    let mut fixture = PersistentSessionFixture::start().await?;
    let new = fixture.lab.issue("device").await?;
    supersede(&fixture.lab, &fixture.device).await?;
    fixture.client.ended().await?;
    fixture.publisher.publish_acknowledged("news", "between two certificates").await?;
    expect_state_retained(&mut fixture.publisher).await?;
    let (mut client, present) = connect_persistent(&fixture.lab, 1, &new, "lasting").await?;
    ensure!(present, "the session was lost with the superseded certificate");
    ensure!(next(&mut client).await? == "between two certificates");
    expect_marker_next(&mut client, "news").await?;
    // The session now belongs to the new certificate, and ends when that certificate is revoked.
    fixture.lab.change(0, Transition::Revoke, new.selector()).await?;
    client.ended().await?;
    wait_for_new_session(&fixture.lab, &fixture.lab.issue("device").await?).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

async fn supersede(lab: &InProcessTestCluster, device: &DeviceWithCertificate) -> Result<()> {
    let selector = v1::Selector { selector: Some(Selector::CertificateId(device.certificate.id.clone())) };
    let request = v1::TransitionRequest {
        transition: Transition::Revoke.into(),
        reason: v1::RevocationReason::Superseded.into(),
        selector: Some(selector),
        ..Default::default()
    };
    let mut client = v1::credentials_client::CredentialsClient::new(lab.channel(0)?);
    let revision = client.transition(revoq_proto::without_wait(request)).await?.into_inner().revision;
    lab.fence(0, revision).await?;
    Ok(())
}

/// Waits until the session of the revoked certificate is discarded, and connects with a new session.
async fn wait_for_new_session(
    lab: &InProcessTestCluster,
    device: &DeviceWithCertificate,
) -> Result<MqttTestClient> {
    until("a session of a revoked certificate is discarded", PURGE_TIMEOUT, || async {
        let (client, present) = connect_persistent(lab, 1, device, "lasting").await?;
        Ok((!present).then_some(client))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_discards_only_the_queue_of_its_device() -> Result<()> {
    let mut fixture = PersistentSessionFixture::start().await?;
    let other = fixture.lab.issue("other").await?;
    let (mut bystander, _) = connect_persistent(&fixture.lab, 0, &other, "lasting").await?;
    bystander.subscribe("news").await?;
    drop((bystander, fixture.client));
    fixture.publisher.publish_acknowledged("news", "for both").await?;
    fixture.lab.change(0, Transition::Revoke, fixture.device.selector()).await?;
    let mut client = wait_for_new_session(&fixture.lab, &fixture.lab.issue("device").await?).await?;
    client.subscribe("news").await?;
    expect_marker_next(&mut client, "news").await?;
    let (mut bystander, present) = connect_persistent(&fixture.lab, 1, &other, "lasting").await?;
    ensure!(present && next(&mut bystander).await? == "for both", "another device lost its queue");
    // A retained message belongs to its topic, whoever published it.
    expect_state_retained(&mut fixture.publisher).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

/// Returns the numbers of offline sessions and queued messages that a dry run would discard.
fn discarded(sessions: &[v1::SessionCount]) -> (u64, u64) {
    (sessions.iter().map(|of| of.away).sum(), sessions.iter().map(|of| of.waiting).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_counts_offline_sessions_and_their_queued_messages() -> Result<()> {
    let mut fixture = PersistentSessionFixture::start().await?;
    drop(fixture.client);
    fixture.publisher.publish_acknowledged("news", "one").await?;
    fixture.publisher.publish_acknowledged("news", "two").await?;
    let channel = fixture.lab.channel(0)?;
    let dry_run = |transition: Transition, selector| {
        let mut client = v1::credentials_client::CredentialsClient::new(channel.clone());
        let selector = Some(v1::Selector { selector: Some(selector) });
        let request = v1::TransitionRequest {
            transition: transition.into(),
            selector,
            dry_run: true,
            ..Default::default()
        };
        async move {
            anyhow::Ok(discarded(
                &client.transition(revoq_proto::without_wait(request)).await?.into_inner().sessions,
            ))
        }
    };
    let certificate = || Selector::CertificateId(fixture.device.certificate.id.clone());
    until("the client counts as offline", PURGE_TIMEOUT, || async {
        Ok((dry_run(Transition::Revoke, certificate()).await? == (1, 2)).then_some(()))
    })
    .await?;
    let tenant = || Selector::Tenant("default".to_owned());
    for (transition, selector, expected) in [
        (Transition::Suspend, certificate(), (0, 0)),
        (Transition::Suspend, tenant(), (0, 0)),
        (Transition::Revoke, tenant(), (1, 2)),
    ] {
        let counted = dry_run(transition, selector.clone()).await?;
        ensure!(counted == expected, "{transition:?} {selector:?}: {counted:?}");
    }
    for (theirs, expected) in [("news/#", (1, 2)), ("other/#", (0, 0))] {
        let map =
            v1::TopicMap { tenant: "default".into(), theirs: theirs.into(), ours: "of/${device}/#".into() };
        let mut client = v1::topic_maps_client::TopicMapsClient::new(channel.clone());
        let answer = client.set(v1::SetTopicMapRequest { map: Some(map), dry_run: true }).await?.into_inner();
        ensure!(discarded(&answer.sessions) == expected, "{theirs}: {answer:?}");
    }
    // Revoking an authority also discards the sessions of its suspended certificates.
    let authority =
        || Selector::Authority(v1::AuthorityName { tenant: "default".into(), name: AUTHORITY.to_owned() });
    ensure!(dry_run(Transition::Revoke, authority()).await? == (1, 2));
    fixture.lab.change(0, Transition::Suspend, fixture.device.selector()).await?;
    ensure!(dry_run(Transition::Revoke, authority()).await? == (1, 2));
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

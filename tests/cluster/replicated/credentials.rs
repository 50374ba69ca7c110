//! The effect of suspending, replacing or revoking a certificate on its persistent session, the session's
//! queue and the device's retained messages.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::{self, Transition};
use revoq_tests::access::AUTHORITY;
use revoq_tests::{Client, Device, Lab, until};

use super::{come, lab, next, nothing_more, retain};

const PURGED_WITHIN: Duration = Duration::from_secs(20);

/// A device with a persistent session subscribed to `news` and a retained message on `state`, and a separate
/// publisher.
struct Scene {
    lab: Lab,
    device: Device,
    client: Client,
    publisher: Client,
}

impl Scene {
    async fn start() -> Result<Scene> {
        let lab = lab(1, 2).await?;
        let device = lab.issue("device").await?;
        let (mut client, _) = come(&lab, 0, &device, "lasting").await?;
        client.subscribe("news").await?;
        retain(&mut client, "state", "on").await?;
        let publisher = lab.connect(1, &lab.issue("publisher").await?, "publisher").await?;
        Ok(Scene { lab, device, client, publisher })
    }
}

/// Checks that a new subscriber receives the retained message on `state`.
async fn is_state_retained(client: &mut Client) -> Result<()> {
    client.subscribe("state").await?;
    let value = next(client).await?;
    ensure!(value == "on", "{value:?} is retained");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspended_session_queues_messages_until_its_device_reconnects() -> Result<()> {
    let mut scene = Scene::start().await?;
    scene.lab.change(0, Transition::Suspend, scene.device.selector()).await?;
    scene.client.ended().await?;
    scene.publisher.publish_acknowledged("news", "while it was suspended").await?;
    is_state_retained(&mut scene.publisher).await?;
    scene.lab.change(0, Transition::Reactivate, scene.device.selector()).await?;
    let (mut client, present) = come(&scene.lab, 1, &scene.device, "lasting").await?;
    ensure!(present, "the suspension discarded the session");
    ensure!(next(&mut client).await? == "while it was suspended");
    nothing_more(&mut client).await?;
    scene.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_resumes_with_the_certificate_that_supersedes_its_own() -> Result<()> {
    let mut scene = Scene::start().await?;
    let new = scene.lab.issue("device").await?;
    supersede(&scene.lab, &scene.device).await?;
    scene.client.ended().await?;
    scene.publisher.publish_acknowledged("news", "between two certificates").await?;
    is_state_retained(&mut scene.publisher).await?;
    let (mut client, present) = come(&scene.lab, 1, &new, "lasting").await?;
    ensure!(present, "the session was lost with the superseded certificate");
    ensure!(next(&mut client).await? == "between two certificates");
    nothing_more(&mut client).await?;
    // The session now belongs to the new certificate, and ends when that is revoked.
    scene.lab.change(0, Transition::Revoke, new.selector()).await?;
    client.ended().await?;
    begins_anew(&scene.lab, &scene.lab.issue("device").await?).await?;
    scene.lab.cluster.shutdown().await;
    Ok(())
}

async fn supersede(lab: &Lab, device: &Device) -> Result<()> {
    let selector = v1::Selector { selector: Some(Selector::CertificateId(device.certificate.id.clone())) };
    let request = v1::TransitionRequest {
        transition: Transition::Revoke.into(),
        reason: v1::RevocationReason::Superseded.into(),
        selector: Some(selector),
        ..Default::default()
    };
    let mut client = v1::credentials_client::CredentialsClient::new(lab.channel(0)?);
    let revision = client.transition(request).await?.into_inner().revision;
    lab.fence(0, revision).await?;
    Ok(())
}

/// Waits until the session of the revoked certificate is discarded, and connects with a new session.
async fn begins_anew(lab: &Lab, device: &Device) -> Result<Client> {
    until("a session of a revoked certificate is discarded", PURGED_WITHIN, || async {
        let (client, present) = come(lab, 1, device, "lasting").await?;
        Ok((!present).then_some(client))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_discards_only_the_queue_of_its_device() -> Result<()> {
    let mut scene = Scene::start().await?;
    let other = scene.lab.issue("other").await?;
    let (mut bystander, _) = come(&scene.lab, 0, &other, "lasting").await?;
    bystander.subscribe("news").await?;
    drop((bystander, scene.client));
    scene.publisher.publish_acknowledged("news", "for both").await?;
    scene.lab.change(0, Transition::Revoke, scene.device.selector()).await?;
    let mut client = begins_anew(&scene.lab, &scene.lab.issue("device").await?).await?;
    client.subscribe("news").await?;
    nothing_more(&mut client).await?;
    let (mut bystander, present) = come(&scene.lab, 1, &other, "lasting").await?;
    ensure!(present && next(&mut bystander).await? == "for both", "another device lost its queue");
    // A retained message belongs to its topic, whoever published it.
    is_state_retained(&mut scene.publisher).await?;
    scene.lab.cluster.shutdown().await;
    Ok(())
}

/// Returns the numbers of offline sessions and queued messages that a dry run would discard.
fn discarded(sessions: &[v1::SessionCount]) -> (u64, u64) {
    (sessions.iter().map(|of| of.away).sum(), sessions.iter().map(|of| of.waiting).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_counts_offline_sessions_and_their_queued_messages() -> Result<()> {
    let mut scene = Scene::start().await?;
    drop(scene.client);
    scene.publisher.publish_acknowledged("news", "one").await?;
    scene.publisher.publish_acknowledged("news", "two").await?;
    let channel = scene.lab.channel(0)?;
    let rehearse = |transition: Transition, selector| {
        let mut client = v1::credentials_client::CredentialsClient::new(channel.clone());
        let selector = Some(v1::Selector { selector: Some(selector) });
        let request = v1::TransitionRequest {
            transition: transition.into(),
            selector,
            dry_run: true,
            ..Default::default()
        };
        async move { anyhow::Ok(discarded(&client.transition(request).await?.into_inner().sessions)) }
    };
    let certificate = || Selector::CertificateId(scene.device.certificate.id.clone());
    until("the client counts as offline", PURGED_WITHIN, || async {
        Ok((rehearse(Transition::Revoke, certificate()).await? == (1, 2)).then_some(()))
    })
    .await?;
    let tenant = || Selector::Tenant("default".to_owned());
    for (transition, selector, expected) in [
        (Transition::Suspend, certificate(), (0, 0)),
        (Transition::Suspend, tenant(), (0, 0)),
        (Transition::Revoke, tenant(), (1, 2)),
    ] {
        let counted = rehearse(transition, selector.clone()).await?;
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
    ensure!(rehearse(Transition::Revoke, authority()).await? == (1, 2));
    scene.lab.change(0, Transition::Suspend, scene.device.selector()).await?;
    ensure!(rehearse(Transition::Revoke, authority()).await? == (1, 2));
    scene.lab.cluster.shutdown().await;
    Ok(())
}

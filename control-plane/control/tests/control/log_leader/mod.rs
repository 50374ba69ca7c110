//! The message log's leader serving broker nodes, over gRPC and mutual TLS.

pub(crate) mod broker;

use std::net::SocketAddr;

use crate::messages::{KillableReplica, wait_for_voters};
use crate::support::{TENANT, TestCluster, expect_error, transition_request, until};
use anyhow::{Context, Result, anyhow, ensure};
use broker::{FakeLogClient, channels, claim, message, payload, publish_command};
use revoq_credentials::NodeId;
use revoq_message_log::{ClaimCommand, Client, Fingerprint, LogCommand, Session, query};
use revoq_proto::client::{ControlChannel, Options, endpoint};
use revoq_proto::v1;
use revoq_proto::v1::certificates_client::CertificatesClient;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::tenants_client::TenantsClient;
use revoq_state::Operation;
use tonic::Code;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// Bootstraps the message log on the first replica.
async fn bootstrap_log(replicas: &TestCluster) -> Result<()> {
    replicas.get(0).commit(Operation::FoundMessages { replica: NodeId(1) }).await?;
    until("the message log is serving", async || Ok(replicas.get(0).serves_messages().then_some(()))).await
}

/// Returns the payloads of all messages queued for a session, read in pages of ten.
async fn queued_payloads(channel: &Channel, session: Session<'_>, at_least: u64) -> Result<Vec<String>> {
    let mut messages = Vec::new();
    let mut after = 0;
    while after < at_least {
        let request = v1::PageRequest {
            tenant: TENANT.into(),
            session: session.number.0,
            after,
            messages_max: 10,
            at_least,
            ..Default::default()
        };
        // Request the page twice in one call, as two sessions would.
        let request = v1::PagesRequest { pages: vec![request.clone(), request] };
        let pages = MessagesClient::new(channel.clone()).pages(request).await?.into_inner().pages;
        let [page, same] = pages.try_into().map_err(|pages| anyhow!("expected two pages: {pages:?}"))?;
        ensure!(page == same, "the pages differ: {page:?} and {same:?}");
        ensure!(page.messages.len() <= 10 && page.until > after, "each page respects the limit and advances");
        messages
            .extend(page.messages.iter().map(|stored| payload(&stored.message)).collect::<Result<Vec<_>>>()?);
        after = page.until;
    }
    Ok(messages)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_for_the_log_is_replaced_when_the_log_opens() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let tls = replicas.join_broker("b1").await?;
    let control = ControlChannel::new(&[replicas.get(0).address().to_string()], &tls, Options::default())?;
    let channel = control.for_message_log().current().1;
    let mut early =
        HealthClient::new(channel.clone()).watch(HealthCheckRequest::default()).await?.into_inner();
    bootstrap_log(&replicas).await?;
    until("the connection is closed", async || Ok(early.message().await.err())).await?;
    FakeLogClient::new(vec![channel.clone()], 1).claim(claim("c", &[], None)).await?;
    let refused = CertificatesClient::new(channel).list(v1::ListCertificatesRequest::default()).await;
    expect_error(refused, Code::PermissionDenied, &["Certificates.List"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_delivered_to_a_subscriber_and_stays_queued() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let tls = replicas.join_broker("b1").await?;
    let channel = replicas.channel_as(0, &tls)?;
    let absent = MessagesClient::new(channel.clone()).pages(v1::PagesRequest::default()).await;
    expect_error(absent, Code::Unavailable, &["message log"])?;
    bootstrap_log(&replicas).await?;
    let administrator = MessagesClient::new(replicas.channel(0)?).serve(tokio_stream::empty()).await;
    expect_error(administrator, Code::PermissionDenied, &["Messages.Serve", "a broker node"])?;

    let mut broker = FakeLogClient::new(channels(&replicas, 1, &tls)?, 1);
    let session = broker.claim(claim("c", &[], None)).await?;
    let queue = broker.subscribe(session, "a/+").await?;
    broker.until("the lease is granted", |broker| broker.has_lease).await?;
    ensure!(broker.interest == ["a/+"], "{:?}", broker.interest);
    let number = broker.publish(&message("a/b", true, "hello"))?;
    let (position, _) = broker.response(number).await?;
    broker.until("the message arrives", |broker| !broker.messages.is_empty()).await?;
    ensure!(broker.messages == [(position, "hello".to_owned())], "{:?}", broker.messages);

    ensure!(queued_payloads(&channel, session, position.0).await? == ["hello"]);
    let mut client = MessagesClient::new(channel);
    let resume = v1::ResumeRequest {
        tenant: TENANT.into(),
        session: session.number.0,
        at_least: position.0,
        device: "pump".into(),
        client_id: "c".into(),
        ..Default::default()
    };
    let resumed = client.resume(resume.clone()).await?.into_inner();
    let subscription = resumed.subscriptions.first().context("no subscription")?;
    ensure!((&*subscription.filter, subscription.queue) == ("a/+", queue.0), "{resumed:?}");
    let other = client.resume(v1::ResumeRequest { client_id: "other".into(), ..resume }).await;
    expect_error(other, Code::NotFound, &["session", "other"])?;

    let request = v1::RetainedRequest { tenant: TENANT.into(), filter: "#".into(), ..Default::default() };
    let retained = client.retained(request.clone()).await?.into_inner();
    ensure!(retained.messages.len() == 1 && retained.next.is_empty() && retained.at >= position.0);
    ensure!(payload(&retained.messages[0].message)? == "hello");
    let wrong = client.retained(v1::RetainedRequest { filter: "a#".into(), ..request }).await;
    expect_error(wrong, Code::InvalidArgument, &["filter", "a#"])?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_on_a_separate_stream_is_granted_on_the_main_stream() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    let mut broker = FakeLogClient::join(&replicas, 1, "b1").await?;
    bootstrap_log(&replicas).await?;
    broker.until("the lease is granted", |broker| broker.has_lease).await?;
    broker.claim(claim("c", &[], None)).await?;
    broker.renew_urgently().await?;
    replicas.stop().await;
    Ok(())
}

/// Starts the bootstrap replica, and two more that can be killed.
async fn start_three_replicas() -> Result<(TestCluster, Vec<KillableReplica>)> {
    let replicas = TestCluster::start(1).await?;
    let others = vec![KillableReplica::join(&replicas, 1).await?, KillableReplica::join(&replicas, 2).await?];
    replicas.get(0).commit(Operation::FoundMessages { replica: NodeId(2) }).await?;
    wait_for_voters(replicas.get(0), &[1, 2, 3]).await?;
    Ok((replicas, others))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_leader_responds_to_the_commands_of_a_killed_leader() -> Result<()> {
    let (mut replicas, mut others) = start_three_replicas().await?;
    let answered = publish_while_the_leader_dies(&replicas, &mut others).await;
    for KillableReplica { replica, threads } in others {
        replica.shutdown().await;
        threads.shutdown_background();
    }
    replicas.stop().await;
    answered
}

async fn publish_while_the_leader_dies(
    replicas: &TestCluster,
    others: &mut Vec<KillableReplica>,
) -> Result<()> {
    const MESSAGES: usize = 300;
    let tls = replicas.join_broker("b1").await?;
    let addresses = [replicas.get(0).address(), others[0].replica.address(), others[1].replica.address()];
    let channel = |address: &SocketAddr| endpoint(&address.to_string(), &tls, Options::default());
    let channels: Result<Vec<_>, _> = addresses.iter().map(|at| Ok(channel(at)?.connect_lazy())).collect();
    let channels = channels.map_err(|error: revoq_proto::Error| error)?;
    let mut broker = FakeLogClient::new(channels.clone(), 1);
    let session = broker.claim(claim("c", &[], None)).await?;
    broker.subscribe(session, "a").await?;

    let payloads: Vec<String> = (0..MESSAGES).map(|n| n.to_string()).collect();
    let mut numbers = Vec::new();
    for (n, payload) in payloads.iter().enumerate() {
        numbers.push(broker.publish(&message("a", false, payload))?);
        if n % 50 == 49 {
            broker.poll().await?;
        }
        if n == MESSAGES / 2 {
            KillableReplica::kill_log_leader(others);
        }
    }
    let mut last = 0;
    for number in numbers {
        last = broker.response(number).await?.0.0.max(last);
    }
    // Read from the first replica, which is never killed.
    ensure!(queued_payloads(&channels[0], session, last).await? == payloads, "exactly once, in order");
    Ok(())
}

/// Returns a client's session as the first replica stores it.
fn session(replicas: &TestCluster, id: &str) -> Result<Option<query::StoredSession>> {
    let state = replicas.get(0).messages().context("no message log")?.reader()?;
    Ok(query::session(&state, &Client { tenant: TENANT, device: "pump", id })?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_of_a_lost_broker_process_are_published() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    replicas.open_tenant().await?;
    bootstrap_log(&replicas).await?;
    let tls = replicas.join_broker("b1").await?;
    let mut broker = FakeLogClient::new(channels(&replicas, 1, &tls)?, 1);
    let will = message("wills", false, "gone");
    broker.claim(claim("kept", &[], None)).await?;
    broker.claim(ClaimCommand { expiry_s: 0, ..claim("passing", &[], Some(&will)) }).await?;
    drop(broker);
    // Another node receives the wills after a few seconds. A new process of the same node does so at once.
    let mut other = match std::env::var_os("REVOQ_LONG") {
        Some(_) => FakeLogClient::new(channels(&replicas, 1, &replicas.join_broker("b2").await?)?, 1),
        None => FakeLogClient::new(channels(&replicas, 1, &tls)?, 2),
    };
    other.until("the will arrives", |broker| !broker.wills.is_empty()).await?;
    ensure!(other.wills == ["gone"], "{:?}", other.wills);
    ensure!(session(&replicas, "passing")?.is_none(), "the session ends with its connection");
    ensure!(session(&replicas, "kept")?.context("no session")?.holder.is_none(), "the client is offline");
    replicas.stop().await;
    Ok(())
}

/// Issues a certificate, and returns its fingerprint and the name of its authority.
async fn issue(replicas: &TestCluster) -> Result<(Fingerprint, String)> {
    let request =
        v1::IssueCertificateRequest { tenant: TENANT.into(), device: "pump".into(), ..Default::default() };
    let issued = CertificatesClient::new(replicas.channel(0)?).issue(request).await?.into_inner();
    let certificate = issued.certificate.context("a certificate")?;
    Ok((Fingerprint(certificate.fingerprint[..].try_into()?), certificate.authority))
}

async fn revoke(replicas: &TestCluster, what: Selector, reason: v1::RevocationReason) -> Result<()> {
    let request =
        v1::TransitionRequest { reason: reason.into(), ..transition_request(v1::Transition::Revoke, what) };
    CredentialsClient::new(replicas.channel(0)?).transition(revoq_proto::without_wait(request)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_end_with_their_credentials() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    bootstrap_log(&replicas).await?;
    let mut broker = FakeLogClient::join(&replicas, 1, "b1").await?;
    let mut fingerprints = Vec::new();
    let mut authority = String::new();
    for id in ["stolen", "replaced", "issued"] {
        let issued = issue(&replicas).await?;
        broker.claim(claim(id, &[issued.0], None)).await?;
        fingerprints.push(Selector::Fingerprint(issued.0.0.to_vec().into()));
        authority = issued.1;
    }
    let ended = async |id: &str| {
        until("the session has ended", async || Ok(session(&replicas, id)?.is_none().then_some(()))).await
    };
    revoke(&replicas, fingerprints[1].clone(), v1::RevocationReason::Superseded).await?;
    revoke(&replicas, fingerprints[0].clone(), v1::RevocationReason::KeyCompromise).await?;
    ended("stolen").await?;
    let authority = v1::AuthorityName { tenant: TENANT.into(), name: authority };
    revoke(&replicas, Selector::Authority(authority), v1::RevocationReason::Unspecified).await?;
    ended("issued").await?;
    ensure!(session(&replicas, "replaced")?.is_some(), "a superseded certificate keeps its session");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_tenant_removes_all_its_rows() -> Result<()> {
    const GONE: &str = "gone";
    let mut replicas = TestCluster::start(1).await?;
    bootstrap_log(&replicas).await?;
    TenantsClient::new(replicas.channel(0)?).create(v1::CreateTenantRequest { name: GONE.into() }).await?;
    let mut broker = FakeLogClient::join(&replicas, 1, "b1").await?;
    for tenant in [GONE, TENANT] {
        // An anonymous client, which no purge by credential would match.
        let client = Client { tenant, device: "", id: "c" };
        broker.execute(&LogCommand::Claim(ClaimCommand { client, ..claim("c", &[], None) })).await?;
        broker.execute(&publish_command(tenant, &message("a", true, "kept"))).await?;
    }
    let tenants =
        || anyhow::Ok(query::tenants(&replicas.get(0).messages().context("no message log")?.reader()?)?);
    ensure!(tenants()? == [TENANT, GONE], "{:?}", tenants()?);
    let request = transition_request(v1::Transition::Delete, Selector::Tenant(GONE.into()));
    CredentialsClient::new(replicas.channel(0)?).transition(revoq_proto::without_wait(request)).await?;
    until("the tenant is purged", async || Ok((tenants()? == [TENANT]).then_some(()))).await?;
    replicas.stop().await;
    Ok(())
}

/// No recent event names these rows, as when a purge outlasts the leader that began it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_finishes_the_purges_of_its_predecessor() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    bootstrap_log(&replicas).await?;
    let mut broker = FakeLogClient::join(&replicas, 1, "b1").await?;
    for tenant in ["gone", TENANT] {
        let client = Client { tenant, device: "", id: "c" };
        broker.execute(&LogCommand::Claim(ClaimCommand { client, ..claim("c", &[], None) })).await?;
    }
    drop(broker);
    replicas.stop().await;
    replicas.restart().await?;
    until("only the existing tenant has rows", async || {
        let Some(log) = replicas.get(0).messages() else { return Ok(None) };
        Ok((query::tenants(&log.reader()?)? == [TENANT]).then_some(()))
    })
    .await?;
    replicas.stop().await;
    Ok(())
}

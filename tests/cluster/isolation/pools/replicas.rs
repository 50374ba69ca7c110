//! The pools of replicas. The state machine's tests cover those that take too long to fill through the API.

use std::any::Any;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, select_all};
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::crl_files_client::CrlFilesClient;
use revoq_proto::v1::diagnostics_client::DiagnosticsClient;
use revoq_proto::v1::topics_client::TopicsClient;
use revoq_tests::{InProcessTestCluster, until};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::isolation::fixture::{
    ACME, RIVAL, TIMEOUT, administrator, api_client, browser, call, call_on, message, start_lab,
};
use crate::isolation::transport::{HttpClient, stalled_upload};

/// The number of concurrent requests.
const ROUND: usize = 12;

#[derive(Debug, Clone, Copy)]
enum Pool {
    Administrators,
    SignIns,
    Followers,
    Traces,
    LiveFragments,
    GrpcConnections,
    WebConnections,
    Calls,
}

/// Each pool, and the part of it that one tenant gets while the others hold next to nothing.
const POOLS: [(Pool, RangeInclusive<usize>); 8] = [
    (Pool::Administrators, 800..=810),
    (Pool::SignIns, 800..=810),
    (Pool::Followers, 26..=26),
    (Pool::Traces, 26..=26),
    (Pool::LiveFragments, 207..=207),
    // The connections of nodes and of cluster administrators reduce the share.
    (Pool::GrpcConnections, 280..=324),
    (Pool::WebConnections, 324..=324),
    (Pool::Calls, 3_310..=3_318),
];

/// An administrator of a tenant, or of the cluster.
struct Party {
    tenant: &'static str,
    /// One for each replica.
    channels: Vec<Channel>,
    console: HttpClient,
    rest: HttpClient,
    /// Only for a tenant's administrator.
    identity: Option<PemIdentity>,
    /// Enough connections to one replica for all the calls that it admits.
    streams: Vec<Channel>,
}

struct PemIdentity {
    certificate: String,
    key: String,
}

/// Returns a channel with its own connection.
fn connect(lab: &InProcessTestCluster, replica: usize, identity: Option<&PemIdentity>) -> Result<Channel> {
    match identity {
        Some(PemIdentity { certificate, key }) => lab.channel_as(replica, certificate, key),
        None => lab.channel(replica),
    }
}

async fn start_limited(replicas: usize, connections: usize) -> Result<InProcessTestCluster> {
    let limit = format!("limits.connections = {connections}");
    InProcessTestCluster::open_with_control(tempfile::tempdir()?, replicas, 1, &limit).await
}

impl Party {
    /// An empty `tenant` stands for the cluster.
    async fn new(lab: &InProcessTestCluster, tenant: &'static str) -> Result<Party> {
        let mut channels = vec![lab.channel(0)?, lab.channel(1)?, lab.channel(2)?];
        let mut identity = None;
        if !tenant.is_empty() {
            lab.create_open_tenant(tenant).await?;
            let within = message!(RoleWithin, tenant: tenant, role: v1::Role::Administrator);
            let request = message!(IssueAdministratorRequest, name: "olga", within: within);
            let issued: v1::IssueAdministratorResponse = call(lab, "Administrators.Issue", request).await?;
            let key = pem::encode(pem::PRIVATE_KEY, &issued.private_key);
            identity = Some(PemIdentity { certificate: pem::encode_certificates(&issued.certificates), key });
            for (replica, channel) in channels.iter_mut().enumerate() {
                *channel = connect(lab, replica, identity.as_ref())?;
                let list = async || Ok(call_on::<()>(channel.clone(), "Administrators.List", ()).await.ok());
                until("the replica knows the administrator", TIMEOUT, list).await?;
            }
        }
        Ok(Party {
            tenant,
            console: browser(lab, channels[0].clone()).await?,
            rest: api_client(lab, tenant, &format!("rest-{tenant}0")).await?,
            streams: (0..4).map(|_| connect(lab, 2, identity.as_ref())).collect::<Result<_>>()?,
            channels,
            identity,
        })
    }

    /// An auditor of the same tenant, whose connections replace no others.
    async fn auditor(&self, lab: &InProcessTestCluster) -> Result<Party> {
        let within = message!(RoleWithin, tenant: self.tenant, role: v1::Role::Auditor);
        let request = message!(IssueAdministratorRequest, name: "audrey", within: within);
        let issued: v1::IssueAdministratorResponse = call(lab, "Administrators.Issue", request).await?;
        let key = pem::encode(pem::PRIVATE_KEY, &issued.private_key);
        let identity = Some(PemIdentity { certificate: pem::encode_certificates(&issued.certificates), key });
        let channel = connect(lab, 0, identity.as_ref())?;
        let request =
            message!(CreateAccessRequest, name: "dashboard", tenant: self.tenant, role: v1::Role::Auditor);
        let created: v1::CreateAccessResponse = call(lab, "Administrators.CreateAccess", request).await?;
        Ok(Party {
            tenant: self.tenant,
            console: browser(lab, channel.clone()).await?,
            rest: HttpClient::with_token(lab.rest(0)?, &created.token),
            streams: Vec::new(),
            channels: vec![channel],
            identity,
        })
    }

    /// Takes one unit of a pool, and returns what keeps it, or `None` if it is refused. A pool of the whole cluster
    /// is used through every replica.
    async fn take(
        &self,
        lab: &InProcessTestCluster,
        pool: Pool,
        number: usize,
    ) -> Result<Option<Box<dyn Any + Send>>> {
        let mut any = AdministratorsClient::new(self.channels[number % self.channels.len()].clone());
        let first = self.channels[0].clone();
        let tenant = if self.tenant.is_empty() { RIVAL } else { self.tenant };
        match pool {
            Pool::Administrators => {
                let name = format!("token-{number}");
                let request =
                    message!(CreateAccessRequest, name: name, tenant: self.tenant, role: v1::Role::Auditor);
                held(any.create_access(request).await)
            }
            Pool::SignIns => held(any.sign_in(v1::SignInRequest::default()).await),
            Pool::Followers => {
                let request =
                    message!(FollowRequest, tenant: tenant, of: v1::follow_request::Of::Filter("a".into()));
                held(TopicsClient::new(first).follow(request).await)
            }
            Pool::Traces => held(
                DiagnosticsClient::new(first)
                    .trace(message!(TraceRequest, tenant: tenant, client_id: "a"))
                    .await,
            ),
            Pool::LiveFragments => {
                let (reply, stream) = self.console.open("GET", "/live/now", "").await?;
                ensure!(reply.is_ok || reply.to_string().contains("Too many pages"), "{reply}");
                Ok(reply.is_ok.then(|| Box::new(stream) as _))
            }
            Pool::GrpcConnections => {
                let mut client =
                    v1::tenants_client::TenantsClient::new(connect(lab, 1, self.identity.as_ref())?);
                let listed = client.list(v1::ListTenantsRequest::default()).await;
                held(listed.map(|_| client))
            }
            Pool::WebConnections => {
                let (client, target) =
                    [(&self.rest, "/api/v1/devices"), (&self.console, "/devices")][number % 2];
                Ok(client.keep_alive(lab.rest(1)?, target).await?.map(|stream| Box::new(stream) as _))
            }
            Pool::Calls => {
                let channel = self.streams[number % self.streams.len()].clone();
                held(
                    v1::credentials_client::CredentialsClient::new(channel)
                        .watch(v1::WatchRequest::default())
                        .await,
                )
            }
        }
    }
}

fn held<T: Any + Send>(result: Result<T, Status>) -> Result<Option<Box<dyn Any + Send>>> {
    match result {
        Ok(response) => Ok(Some(Box::new(response))),
        Err(status) if status.code() == Code::ResourceExhausted && status.message().contains("share") => {
            Ok(None)
        }
        Err(status) => Err(status.into()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_leaves_room_in_each_pool_of_the_replicas() -> Result<()> {
    let lab = start_limited(3, 400).await?;
    lab.set("message_access", "allow").await?;
    let administrator = Party::new(&lab, RIVAL).await?;
    let auditor = administrator.auditor(&lab).await?;
    let others = [Party::new(&lab, ACME).await?, Party::new(&lab, "").await?];
    for (pool, share) in POOLS {
        let is_connection = matches!(pool, Pool::GrpcConnections | Pool::WebConnections);
        let greedy = if is_connection { &auditor } else { &administrator };
        let mut kept = Vec::new();
        let mut sent = 0;
        while kept.len() == sent && sent <= *share.end() {
            for taken in join_all((sent..sent + ROUND).map(|number| greedy.take(&lab, pool, number))).await {
                kept.extend(taken.with_context(|| format!("{pool:?}"))?);
            }
            sent += ROUND;
        }
        ensure!(share.contains(&kept.len()), "{pool:?}: one tenant took {}", kept.len());
        if matches!(pool, Pool::Calls) {
            call_on::<()>(administrator.streams[0].clone(), "Administrators.List", ()).await?;
        }
        for party in others.iter().chain(is_connection.then_some(&administrator)) {
            kept.push(
                party
                    .take(&lab, pool, 0)
                    .await?
                    .with_context(|| format!("{pool:?}: {:?} is refused", party.tenant))?,
            );
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaked_event_streams_do_not_block_a_denial() -> Result<()> {
    let lab = start_limited(1, 40).await?;
    lab.create_open_tenant(ACME).await?;
    call::<()>(&lab, "Devices.Create", message!(CreateDeviceRequest, tenant: ACME, name: "pump")).await?;
    let client = api_client(&lab, ACME, "dashboard").await?;
    let mut streams = Vec::new();
    for _ in 0..60 {
        streams.push(client.keep_alive(lab.rest(0)?, "/api/v1/events").await?.context("refused")?);
    }
    let reply = client.send("PUT", "/api/v1/devices/pump/state", r#"{"state": "suspended"}"#).await?;
    ensure!(reply.is_ok, "{reply}");
    let oldest = tokio::time::timeout(TIMEOUT, tokio::io::copy(&mut streams[0], &mut tokio::io::sink()))
        .await
        .map(drop);
    oldest.context("the oldest stream stays open")?;
    drop(streams);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stalled_uploads_of_a_tenant_do_not_block_another() -> Result<()> {
    let lab = start_lab().await?;
    let mut channels = Vec::new();
    for tenant in [RIVAL, ACME] {
        lab.create_open_tenant(tenant).await?;
        channels.push(administrator(&lab, tenant, "olga").await?);
    }
    let uploads = [(); 2].map(|()| tokio::spawn(stalled_upload(channels[0].clone(), "CrlFiles/Import")));
    let (second, ..) = tokio::time::timeout(TIMEOUT, select_all(uploads)).await?;
    ensure!(second??.code() == Code::Unavailable, "the tenant's second upload was accepted");
    let request = message!(ImportCrlRequest, tenant: ACME, name: "list", crl: vec![1]);
    let status = CrlFilesClient::new(channels[1].clone()).import(request).await.err().context("no CRL")?;
    ensure!(status.code() == Code::FailedPrecondition, "the file was not read: {status}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_do_not_authenticate_are_replaced() -> Result<()> {
    let lab = start_limited(1, 40).await?;
    let mut idle = Vec::new();
    for _ in 0..80 {
        // Nobody is authenticated for an unknown method.
        let channel = lab.channel(0)?;
        let error = call_on::<()>(channel.clone(), "Unknown.Method", ()).await.err().context("no error")?;
        ensure!(error.to_string().contains("Unimplemented"), "{error}");
        idle.push(channel);
    }
    call::<()>(&lab, "Administrators.List", ()).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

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
    ACME, RIVAL, TIMEOUT, administrator, browser, call, call_on, message, start_lab,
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
}

/// Each pool, and the part of it that one tenant gets while the others hold next to nothing.
const POOLS: [(Pool, RangeInclusive<usize>); 5] = [
    (Pool::Administrators, 800..=810),
    (Pool::SignIns, 800..=810),
    (Pool::Followers, 26..=26),
    (Pool::Traces, 26..=26),
    (Pool::LiveFragments, 207..=207),
];

/// An administrator of a tenant, or of the cluster.
struct Party {
    tenant: &'static str,
    /// One for each replica.
    channels: Vec<Channel>,
    console: HttpClient,
}

impl Party {
    /// An empty `tenant` stands for the cluster.
    async fn new(lab: &InProcessTestCluster, tenant: &'static str) -> Result<Party> {
        let mut channels = vec![lab.channel(0)?, lab.channel(1)?, lab.channel(2)?];
        if !tenant.is_empty() {
            call::<()>(lab, "Tenants.Create", message!(CreateTenantRequest, name: tenant)).await?;
            let within = message!(RoleWithin, tenant: tenant, role: v1::Role::Administrator);
            let request = message!(IssueAdministratorRequest, name: "olga", within: within);
            let issued: v1::IssueAdministratorResponse = call(lab, "Administrators.Issue", request).await?;
            let key = pem::encode(pem::PRIVATE_KEY, &issued.private_key);
            for (replica, channel) in channels.iter_mut().enumerate() {
                *channel = lab.channel_as(replica, &pem::encode_certificates(&issued.certificates), &key)?;
                let list = async || Ok(call_on::<()>(channel.clone(), "Administrators.List", ()).await.ok());
                until("the replica knows the administrator", TIMEOUT, list).await?;
            }
        }
        Ok(Party { tenant, console: browser(lab, channels[0].clone()).await?, channels })
    }

    /// Takes one unit of a pool, and returns what keeps it, or `None` if it is refused. A pool of the whole cluster
    /// is used through every replica.
    async fn take(&self, pool: Pool, number: usize) -> Result<Option<Box<dyn Any + Send>>> {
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
    let lab = InProcessTestCluster::start(3, 1).await?;
    lab.set("message_access", "allow").await?;
    let greedy = Party::new(&lab, RIVAL).await?;
    let others = [Party::new(&lab, ACME).await?, Party::new(&lab, "").await?];
    for (pool, share) in POOLS {
        let mut kept = Vec::new();
        let mut sent = 0;
        while kept.len() == sent && sent <= *share.end() {
            for taken in join_all((sent..sent + ROUND).map(|number| greedy.take(pool, number))).await {
                kept.extend(taken.with_context(|| format!("{pool:?}"))?);
            }
            sent += ROUND;
        }
        ensure!(share.contains(&kept.len()), "{pool:?}: one tenant took {}", kept.len());
        for party in &others {
            kept.push(
                party
                    .take(pool, 0)
                    .await?
                    .with_context(|| format!("{pool:?}: {:?} is refused", party.tenant))?,
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stalled_uploads_of_a_tenant_do_not_block_another() -> Result<()> {
    let lab = start_lab().await?;
    let mut channels = Vec::new();
    for tenant in [RIVAL, ACME] {
        call::<()>(&lab, "Tenants.Create", message!(CreateTenantRequest, name: tenant)).await?;
        channels.push(administrator(&lab, tenant, "olga").await?);
    }
    let uploads = [(); 2].map(|()| tokio::spawn(stalled_upload(channels[0].clone(), "CrlFiles/Import")));
    let (second, ..) = tokio::time::timeout(TIMEOUT, select_all(uploads)).await?;
    ensure!(second??.code() == Code::Unavailable, "the tenant's second upload was accepted");
    let request = message!(ImportCrlRequest, tenant: ACME, name: "list", crl: vec![1]);
    let status = CrlFilesClient::new(channels[1].clone()).import(request).await.err().context("no CRL")?;
    ensure!(status.code() == Code::FailedPrecondition, "the file was not read: {status}");
    Ok(())
}

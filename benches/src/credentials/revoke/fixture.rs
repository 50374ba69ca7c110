//! The cluster of a run, its certificates, and the timestamps that its nodes report.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use revoq_local::{Cluster, ConfigFiles, Options, Ports};
use revoq_proto::client::{Options as Dial, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::RevokeArguments;
use crate::observers::{ClientFleetJob, FleetProcess};
use crate::servers::admin::{
    IssuedCertificate, TENANT, create_authority, issue_many, open_tenant, transition,
};
use crate::system::clock::now_ns;

/// A cluster in a temporary directory, with brokers and replicas in this process.
pub(crate) struct RevokeFixture {
    pub(crate) cluster: Cluster,
    pub(crate) root: Vec<u8>,
    /// A channel to the leader.
    pub(crate) channel: Channel,
    pub(crate) leader: usize,
    _directory: TempDir,
}

/// The timestamps of one suspension, by [`now_ns`].
pub(crate) struct SuspensionTimestamps {
    /// When the request was sent.
    pub(crate) called: u64,
    /// When the leader learned of the commit and began to apply it.
    pub(crate) committed: u64,
    /// When each broker had shut the affected gates, in broker order.
    pub(crate) gates: Vec<u64>,
}

impl RevokeFixture {
    pub(crate) async fn start(arguments: &RevokeArguments) -> Result<RevokeFixture> {
        let directory = TempDir::new()?;
        let options = Options {
            data: directory.path().join("data"),
            replicas: arguments.replicas,
            brokers: arguments.brokers,
            ports: Ports::Free,
            tcp: false,
            listeners: Vec::new(),
            config_files: ConfigFiles::default(),
        };
        let cluster = Box::pin(Cluster::start(options)).await?;
        let bundle = Bundle::parse(&std::fs::read_to_string(cluster.bundle_path()?)?)?;
        let mut roots = revoq_credentials::pem::decode_all(
            "authority",
            revoq_credentials::pem::CERTIFICATE,
            &bundle.authority,
        )?;
        let root = roots.pop().context("the bundle has no authority")?;
        let leader = (0..arguments.replicas)
            .find(|n| cluster.replica(*n).is_ok_and(revoq_control::Replica::is_leader))
            .context("no replica is the leader")?;
        let tls = Tls::Mutual(bundle.identity());
        let address = cluster.layout().replicas[leader].grpc.to_string();
        let channel = endpoint(&address, &tls, Dial::default())?.connect().await?;
        open_tenant(&channel, TENANT).await?;
        Ok(RevokeFixture { cluster, root, channel, leader, _directory: directory })
    }

    pub(crate) fn brokers(&self) -> Vec<SocketAddr> {
        self.cluster.layout().brokers.iter().map(|broker| broker.tls).collect()
    }

    /// Creates an authority and issues `certificates` certificates from it.
    pub(crate) async fn issue(&self, authority: &str, certificates: usize) -> Result<Vec<IssuedCertificate>> {
        create_authority(&self.channel, authority).await?;
        issue_many(&self.channel, authority, certificates).await
    }

    /// Opens idle sessions and flows with these certificates.
    pub(crate) async fn open(
        &self,
        issued: &[IssuedCertificate],
        sessions: usize,
        flows: usize,
    ) -> Result<FleetProcess> {
        let name = "bench".to_owned();
        let root = self.root.clone();
        let brokers = self.brokers();
        let leaves = issued.iter().map(|issued| issued.leaf.clone()).collect();
        FleetProcess::open(&ClientFleetJob { name, root, brokers, leaves, sessions, flows }).await
    }

    /// Suspends the selected credentials and waits until the last gate is shut.
    pub(crate) async fn suspend(&self, selector: v1::selector::Selector) -> Result<SuspensionTimestamps> {
        let brokers = (0..self.cluster.layout().brokers.len()).map(|n| self.cluster.broker(n));
        let sweeps = brokers.map(|broker| Ok(broker?.sweeps())).collect::<Result<Vec<_>>>()?;
        let called = now_ns();
        let revision = transition(&self.channel, v1::Transition::Suspend, selector).await?.revision;
        let leader = self.cluster.replica(self.leader)?;
        let committed = leader.applied_at(revision).context("the leader has not applied the revision")?;
        let committed = nanoseconds(committed);
        let mut gates = Vec::new();
        for mut sweeps in sweeps {
            gates.push(loop {
                let sweep = sweeps.recv().await?;
                if sweep.revision >= revision {
                    break nanoseconds(sweep.at);
                }
            });
        }
        Ok(SuspensionTimestamps { called, committed, gates })
    }

    pub(crate) async fn shutdown(self) {
        self.cluster.shutdown().await;
    }
}

pub(crate) fn authority(name: &str) -> v1::selector::Selector {
    v1::selector::Selector::Authority(v1::AuthorityName { tenant: TENANT.into(), name: name.into() })
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("less than 500 years of uptime")
}

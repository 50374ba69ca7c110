//! The cluster of a run, and certificates whose state changes.

use anyhow::Result;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use tonic::transport::Channel;

use super::WatchArguments;
use crate::servers::admin::{AUTHORITY, IssuedCertificate, issue_many};
use crate::servers::{ClusterOptions, ReleaseCluster, broker_binary};

const REPLICAS: usize = 3;

/// A cluster, and certificates whose state changes.
pub(crate) struct WatchFixture {
    pub(crate) cluster: ReleaseCluster,
    certificates: Vec<IssuedCertificate>,
    /// The number of state changes requested so far.
    changes: usize,
}

impl WatchFixture {
    /// Starts three replicas and issues `certificates` certificates.
    pub(crate) async fn start(arguments: &WatchArguments, certificates: usize) -> Result<WatchFixture> {
        let replica_environment = &[
            ("REVOQ_CONTROL_LIMITS_CHANGES_KEPT", arguments.changes_kept.to_string()),
            ("REVOQ_CONTROL_LIMITS_CHANGES_IN_MEMORY", arguments.changes_in_memory.to_string()),
        ];
        let options = ClusterOptions { replica_environment, ..Default::default() };
        let broker = broker_binary(arguments.binaries.as_deref())?;
        let cluster = ReleaseCluster::start_replicas(&broker, REPLICAS, options).await?;
        let channel = cluster.connect(REPLICAS - 1).await?;
        let certificates = issue_many(&channel, AUTHORITY, certificates).await?;
        Ok(WatchFixture { cluster, certificates, changes: 0 })
    }

    pub(crate) async fn leader_channel(&self) -> Result<Channel> {
        self.cluster.connect(self.cluster.credentials_leader().await?).await
    }

    /// Returns the total CPU time of all replicas, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<u64> {
        Ok(self.cluster.replica_usage()?.iter().map(|usage| usage.cpu_us).sum())
    }

    /// Returns the number of state changes requested so far.
    pub(crate) fn changes(&self) -> usize {
        self.changes
    }

    /// Returns the next change: each certificate in turn is suspended, then each reactivated, and so on.
    pub(crate) fn next_change(&mut self) -> CertificateChange {
        let round = self.changes / self.certificates.len();
        let n = self.changes % self.certificates.len();
        self.changes += 1;
        let transition =
            if round.is_multiple_of(2) { v1::Transition::Suspend } else { v1::Transition::Reactivate };
        CertificateChange { transition, selector: self.certificates[n].selector.clone() }
    }
}

/// A transition of one certificate.
pub(crate) struct CertificateChange {
    pub(crate) transition: v1::Transition,
    pub(crate) selector: Selector,
}

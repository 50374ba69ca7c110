//! The cluster of a run, and certificates whose state changes.

use anyhow::Result;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use tempfile::TempDir;

use crate::servers::admin::{AUTHORITY, create_authority, issue_certificate};
use crate::servers::replica::{ChangeRetention, ReplicaCluster};

const REPLICAS: usize = 3;

/// A cluster, and certificates whose state changes.
pub(crate) struct WatchFixture {
    pub(crate) cluster: ReplicaCluster,
    /// The certificates' fingerprints.
    certificates: Vec<Vec<u8>>,
    /// The number of state changes requested so far.
    changes: usize,
    _directory: TempDir,
}

impl WatchFixture {
    /// Starts three replicas and issues `certificates` certificates.
    pub(crate) async fn start(retention: ChangeRetention, certificates: usize) -> Result<WatchFixture> {
        let directory = TempDir::new()?;
        let cluster = ReplicaCluster::start(directory.path(), REPLICAS, retention).await?;
        let channel = cluster.channel().await?;
        create_authority(&channel, AUTHORITY).await?;
        let mut fingerprints = Vec::with_capacity(certificates);
        for n in 0..certificates {
            let issued = issue_certificate(channel.clone(), AUTHORITY, format!("device-{n}")).await?;
            fingerprints.push(issued.fingerprint);
        }
        Ok(WatchFixture { cluster, certificates: fingerprints, changes: 0, _directory: directory })
    }

    /// Returns the number of state changes requested so far.
    pub(crate) fn changes(&self) -> usize {
        self.changes
    }

    /// Returns the next change: each certificate in turn is suspended, then each reactivated, and so on.
    pub(crate) fn next_change(&mut self) -> (v1::Transition, Selector) {
        let (round, n) = (self.changes / self.certificates.len(), self.changes % self.certificates.len());
        self.changes += 1;
        let transition =
            if round.is_multiple_of(2) { v1::Transition::Suspend } else { v1::Transition::Reactivate };
        (transition, Selector::Fingerprint(self.certificates[n].clone().into()))
    }
}

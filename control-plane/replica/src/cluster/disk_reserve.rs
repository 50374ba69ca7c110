//! Keeps room for denials on the replicas' disks, by deciding which commands may be proposed.
//!
//! Every replica stores every command, and a commit needs a majority. So the disk that counts is the fullest one of
//! the best majority: a single full disk is a failed replica, which the cluster tolerates. Each replica measures the
//! voters' disks in the background, so a proposal waits for none of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use revoq_consensus::{DiskUsage, Member, StateReader};
use revoq_credentials::{Outcome, Refusal, Revision};
use revoq_proto::v1;
use revoq_state::Command;
use revoq_state::command::Growth;
use revoq_state::low_disk::{Effect, effect};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response};

use super::Cluster;
use crate::blocking::{run_blocking, run_periodic_read};
use crate::counts::LimitKind;
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata key with which `Peer.Disk` asks for the credential store's disk. Its messages cannot gain fields.
pub(crate) const CREDENTIAL_STORE: &str = "credential-store";
const FREE_BYTES: &str = "free-bytes";
const SIZE_BYTES: &str = "size-bytes";
/// Stands for the disk of a replica whose release does not report it.
const UNREPORTED: DiskUsage = DiskUsage { total: u64::MAX, available: u64::MAX };

/// How full a disk is, in terms of its [reserve](DiskUsage::reserve).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskLevel {
    /// At least three reserves are free.
    #[default]
    Healthy,
    /// Administrators are warned. The message log stops growing at two reserves.
    NearlyFull,
    /// Less than one and a half reserves are free. Additions are refused.
    Low,
    /// Less than half a reserve is free. Only removals and upkeep are proposed.
    Critical,
}

impl DiskLevel {
    pub fn of(disk: &DiskUsage) -> DiskLevel {
        match disk.available / (disk.reserve() / 2) {
            0 => DiskLevel::Critical,
            1..3 => DiskLevel::Low,
            3..6 => DiskLevel::NearlyFull,
            _ => DiskLevel::Healthy,
        }
    }

    /// Returns the level of the best majority of `voters`, or of all that responded if they are fewer.
    fn of_majority(disks: &BTreeMap<u64, DiskUsage>, voters: usize) -> DiskLevel {
        let mut levels: Vec<_> = disks.values().map(DiskLevel::of).collect();
        levels.sort();
        levels.into_iter().take(voters / 2 + 1).max().unwrap_or_default()
    }
}

/// The latest measurements.
#[derive(Default)]
pub struct VoterDisks {
    level: Mutex<DiskLevel>,
    by_node: Mutex<BTreeMap<u64, DiskUsage>>,
}

impl VoterDisks {
    /// Returns the level that decides which commands are proposed.
    pub fn level(&self) -> DiskLevel {
        *self.level.lock()
    }

    /// Returns the disk of each voter that responded.
    pub fn by_node(&self) -> BTreeMap<u64, DiskUsage> {
        self.by_node.lock().clone()
    }
}

impl Cluster {
    /// Decides whether a command may use the disks. On low disks, one that would write only audit entries must not be
    /// proposed, and its result is returned with the revision that it holds at.
    pub(super) async fn check_room(
        &self,
        command: &Command,
    ) -> Result<Option<(Revision, Result<Outcome, Refusal>)>, Error> {
        let level = self.disks.level();
        if level < DiskLevel::Low {
            return Ok(None);
        }
        let mut growth = command.operation.growth();
        if matches!(growth, Growth::Removal | Growth::Repeatable) {
            let mut found = dry_run(self.state.stale_read()?, command).await?;
            if !matches!(found, (_, Effect::Some(Growth::Removal))) {
                // The local state may be behind, and a denial must not be dropped because of that.
                found = dry_run(self.state.read().await?, command).await?;
            }
            match found {
                (revision, Effect::None(result)) => return Ok(Some((revision, result))),
                (_, Effect::Some(actual)) => growth = actual,
            }
        }
        if growth == Growth::Addition || (growth == Growth::Repeatable && level == DiskLevel::Critical) {
            self.state.counts.limit(LimitKind::Disk, 1);
            return Err(Error::LowDisk);
        }
        Ok(None)
    }

    /// Measures the voters' disks while the state changes or a disk is nearly full.
    pub(crate) async fn measure_disks(self: Arc<Self>) {
        let mut pacer = self.state.pacer(POLL_INTERVAL);
        loop {
            let status = self.state.group.status();
            let voters: Vec<_> = status.members.iter().filter(|member| member.voter).collect();
            let disks = join_all(voters.iter().map(|member| self.query_disk(member, status.node))).await;
            let disks: BTreeMap<_, _> =
                voters.iter().zip(disks).filter_map(|(member, disk)| Some((member.node, disk?))).collect();
            let is_idle = disks.values().all(|disk| DiskLevel::of(disk) == DiskLevel::Healthy);
            *self.disks.level.lock() = DiskLevel::of_majority(&disks, voters.len());
            *self.disks.by_node.lock() = disks;
            pacer.wait(is_idle).await;
        }
    }

    /// The response to another replica's query.
    pub(crate) async fn report_disk(&self) -> Result<Response<v1::PeerDiskReply>, Error> {
        let disk = self.own_disk().await?;
        let mut response = Response::new(v1::PeerDiskReply::default());
        response.metadata_mut().insert(FREE_BYTES, disk.available.into());
        response.metadata_mut().insert(SIZE_BYTES, disk.total.into());
        Ok(response)
    }

    async fn own_disk(&self) -> Result<DiskUsage, Error> {
        let path = self.state.data.state();
        run_periodic_read(move || DiskUsage::of(&path).map_err(Error::file(&path))).await
    }

    async fn query_disk(&self, member: &Member, own: u64) -> Option<DiskUsage> {
        if member.node == own {
            return self.own_disk().await.ok();
        }
        let mut client = self.state.peers.client(&member.address).ok()?;
        let mut request = Request::new(v1::PeerDiskRequest {});
        request.metadata_mut().insert(CREDENTIAL_STORE, MetadataValue::from_static("1"));
        let response = timeout(RESPONSE_TIMEOUT, client.disk(request)).await.ok()?.ok()?;
        let number = |key: &str| response.metadata().get(key)?.to_str().ok()?.parse().ok();
        let reported = number(SIZE_BYTES).zip(number(FREE_BYTES));
        Some(reported.map_or(UNREPORTED, |(total, available)| DiskUsage { total, available }))
    }
}

async fn dry_run(reader: StateReader, command: &Command) -> Result<(Revision, Effect), Error> {
    let applied = Revision(reader.applied());
    let command = command.clone();
    run_blocking(move || Ok((applied, effect(&reader, applied, &command)?))).await
}

#[cfg(test)]
mod tests {
    use super::DiskLevel::{Critical, Healthy, Low, NearlyFull};
    use super::*;

    #[test]
    fn the_fullest_disk_of_the_best_majority_counts() {
        // The reserve is 100 MiB.
        let disk = |free_mib: &u64| DiskUsage { total: 1_000 << 20, available: free_mib << 20 };
        for (free_mib, voters, expected) in [
            (&[300][..], 1, Healthy),
            (&[150], 1, NearlyFull),
            (&[149], 1, Low),
            (&[50], 1, Low),
            (&[49], 1, Critical),
            (&[0, 900, 900], 3, Healthy),
            (&[0, 100, 900], 3, Low),
            (&[100, 900], 3, Low),
            (&[900], 3, Healthy),
            (&[0, 0, 900, 900, 900], 5, Healthy),
            (&[], 0, Healthy),
        ] {
            let disks = (0..).zip(free_mib.iter().map(disk)).collect();
            assert_eq!(DiskLevel::of_majority(&disks, voters), expected, "{free_mib:?} of {voters}");
        }
    }
}

//! Keeps room for denials on the replicas' disks, by deciding which commands may be proposed.
//!
//! Every replica stores every command, and a commit needs a majority. So the disk that counts is the fullest one of
//! the best majority: a single full disk is a failed replica, which the cluster tolerates. Each replica measures the
//! voters' disks in the background, so a proposal waits for none of them.
//!
//! Tenants share the room above each level. Once the disk is nearly full, a tenant that has written more than its share
//! of that room is treated as if the disk had reached the level, so the tenant that grows most is stopped first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use revoq_consensus::{DiskUsage, Member, StateReader};
use revoq_credentials::{Outcome, Refusal, Revision};
use revoq_limits::Pool;
use revoq_proto::v1;
use revoq_state::command::Growth;
use revoq_state::low_disk::{Effect, charged_tenant, effect};
use revoq_state::{Command, query};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response};

use super::Cluster;
use crate::blocking::{run_blocking, run_periodic_read};
use crate::counts::LimitKind;
use crate::error::Error;
use crate::state::growth::TenantGrowth;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The metadata key with which `Peer.Disk` asks for the credential store's disk. Its messages cannot gain fields.
pub(crate) const CREDENTIAL_STORE: &str = "credential-store";
const FREE_BYTES: &str = "free-bytes";
const SIZE_BYTES: &str = "size-bytes";
/// Stands for the disk of a replica whose release does not report it.
const UNREPORTED: DiskUsage = DiskUsage { total: u64::MAX, available: u64::MAX };
/// The free space at which these levels begin.
const LOW_HALF_RESERVES: u64 = 3;
const CRITICAL_HALF_RESERVES: u64 = 1;
/// How many bytes of room a written byte counts as. Until a compaction, a row is also in the Raft log, the write-ahead
/// log and the journal, and the free space varies by a good part of a reserve. The estimate is high enough to stop one
/// tenant before the message log stops.
const WRITE_WEIGHT: u64 = 8;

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
            0..CRITICAL_HALF_RESERVES => DiskLevel::Critical,
            CRITICAL_HALF_RESERVES..LOW_HALF_RESERVES => DiskLevel::Low,
            LOW_HALF_RESERVES..6 => DiskLevel::NearlyFull,
            _ => DiskLevel::Healthy,
        }
    }

    /// Returns the level for a tenant that has written `grown` bytes since the disk became nearly full.
    fn for_tenant(disk: &DiskUsage, grown: u64) -> DiskLevel {
        let held = grown.saturating_mul(WRITE_WEIGHT);
        let has_room_above = |half_reserves: u64| {
            let room = disk.available.saturating_sub(half_reserves * (disk.reserve() / 2));
            Pool { capacity: held.saturating_add(room), used: held, is_shared: true }.admits(held, 1)
        };
        match DiskLevel::of(disk) {
            DiskLevel::Healthy => DiskLevel::Healthy,
            _ if !has_room_above(CRITICAL_HALF_RESERVES) => DiskLevel::Critical,
            _ if !has_room_above(LOW_HALF_RESERVES) => DiskLevel::Low,
            level => level,
        }
    }
}

/// Returns the fullest disk of the best majority of `voters`, or of all that responded if they are fewer.
fn deciding_disk(disks: &BTreeMap<u64, DiskUsage>, voters: usize) -> Option<DiskUsage> {
    let mut disks: Vec<_> = disks.values().copied().collect();
    disks.sort_by_key(|disk| (DiskLevel::of(disk), Reverse(disk.available)));
    disks.truncate(voters / 2 + 1);
    disks.pop()
}

/// The latest measurements.
pub struct VoterDisks {
    deciding: Mutex<Option<DiskUsage>>,
    by_node: Mutex<BTreeMap<u64, DiskUsage>>,
    growth: Arc<TenantGrowth>,
}

impl VoterDisks {
    pub(crate) fn new(growth: Arc<TenantGrowth>) -> VoterDisks {
        VoterDisks { deciding: Mutex::default(), by_node: Mutex::default(), growth }
    }

    /// Returns the level that decides which commands are proposed, unless a tenant has used its share.
    pub fn level(&self) -> DiskLevel {
        self.deciding.lock().as_ref().map_or_default(DiskLevel::of)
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
        let level = self.disk_level_for(command)?;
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

    fn disk_level_for(&self, command: &Command) -> Result<DiskLevel, Error> {
        let deciding = *self.disks.deciding.lock();
        let Some(disk) = deciding.filter(|disk| DiskLevel::of(disk) > DiskLevel::Healthy) else {
            return Ok(DiskLevel::Healthy);
        };
        Ok(match charged_tenant(command) {
            Some(tenant) if query::counts(&self.state.stale_read()?)?.tenants > 1 => {
                DiskLevel::for_tenant(&disk, self.disks.growth.of(&tenant))
            }
            _ => DiskLevel::of(&disk),
        })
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
            *self.disks.deciding.lock() = deciding_disk(&disks, voters.len());
            self.disks.growth.set_counting(self.disks.level() > DiskLevel::Healthy);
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
            let level = deciding_disk(&disks, voters).as_ref().map_or_default(DiskLevel::of);
            assert_eq!(level, expected, "{free_mib:?} of {voters}");
        }
    }

    #[test]
    fn a_growing_tenant_is_stopped_before_the_others() {
        // The reserve is 100 MiB, and one tenant writes everything.
        let level_after = |start: u64, grown: u64, own: u64| {
            DiskLevel::for_tenant(
                &DiskUsage { total: 1_000 << 20, available: (start - grown) << 20 },
                own << 20,
            )
        };
        let stop = |start, level| (0..start).find(|grown| level_after(start, *grown, *grown) >= level);
        assert_eq!(
            [stop(299, Low), stop(299, Critical), stop(100, Critical)],
            [Some(79), Some(132), Some(27)]
        );
        assert_eq!([level_after(299, 132, 0), level_after(299, 132, 10)], [NearlyFull; 2]);
        assert_eq!([level_after(100, 27, 0), level_after(100, 27, 10)], [Low; 2]);
    }
}

//! Collects the disk space of every replica for the leader of the message log.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_consensus::{DiskUsage, Member};
use revoq_message_log::quota::DiskSpace;
use revoq_proto::v1;
use tokio::time::{Instant, timeout};

use super::LeaderContext;
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::plane::ControlPlane;

/// How long a replica may take to report its disk space.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last report of an unresponsive replica stays valid. A stopped replica must not limit the
/// others.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);
/// How long to ignore a sudden drop of a replica's capacity to less than half, provided that the other
/// replicas form a quorum. If its disk is full, the replica exits meanwhile, and clients are unaffected.
const SUDDEN_LOSS_GRACE: Duration = Duration::from_secs(20);

/// The latest report of each replica, by node number.
#[derive(Default)]
pub(super) struct ReplicaDiskReports(BTreeMap<u64, (Instant, DiskSpace)>);

impl ReplicaDiskReports {
    /// Queries every member of the group, and returns the reports that are still valid.
    pub(super) async fn survey(&mut self, context: &LeaderContext) -> BTreeMap<u64, DiskSpace> {
        let status = context.group.status();
        let reports =
            join_all(status.members.iter().map(|member| query(&context.plane, member, status.node))).await;
        let (previous, is_redundant) = (std::mem::take(&mut self.0), status.members.len() >= 3);
        for (member, report) in status.members.iter().zip(reports) {
            let report =
                report.map(|report| DiskSpace { spare: report.spare_bytes, used: report.message_log_bytes });
            let previous = previous.get(&member.node).copied().filter(|(received, old)| match report {
                None => received.elapsed() < REPORT_LIFETIME,
                Some(new) => {
                    is_redundant
                        && new.capacity() < old.capacity() / 2
                        && received.elapsed() < SUDDEN_LOSS_GRACE
                }
            });
            let current = previous.or(report.map(|report| (Instant::now(), report)));
            self.0.extend(current.map(|current| (member.node, current)));
        }
        self.0.iter().map(|(node, (_, space))| (*node, *space)).collect()
    }
}

async fn query(plane: &ControlPlane, member: &Member, own: u64) -> Option<v1::PeerDiskReply> {
    if member.node == own {
        return plane.disk_for_peer().await.ok();
    }
    let mut client = plane.peers.client(&member.address).ok()?;
    let reply = timeout(RESPONSE_TIMEOUT, client.disk(v1::PeerDiskRequest {})).await.ok()?;
    reply.ok().map(tonic::Response::into_inner)
}

impl ControlPlane {
    /// Measures the disk that holds this replica's message log.
    pub(crate) async fn disk_for_peer(&self) -> Result<v1::PeerDiskReply, Error> {
        let path = self.data.messages();
        run_blocking(move || {
            let disk = DiskUsage::of(&path)
                .map_err(|error| Error::Unavailable(format!("cannot measure {}: {error}", path.display())))?;
            // Subtract the reserve twice: once for the credential store, and once as working space for the
            // message log.
            let spare_bytes = disk.available.saturating_sub(2 * disk.reserve());
            Ok(v1::PeerDiskReply { spare_bytes, message_log_bytes: directory_bytes(&path) })
        })
        .await
    }
}

/// Returns the total size of the files below a directory. Files that are deleted meanwhile are skipped.
fn directory_bytes(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    entries.map(size).sum()
}

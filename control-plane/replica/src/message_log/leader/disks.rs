//! Collects the disk space of every replica for the leader of the message log.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_consensus::Member;
use revoq_message_log::quota::DiskSpace;
use revoq_proto::v1;
use tokio::time::{Instant, timeout};

use super::LeaderContext;
use crate::state::CredentialState;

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
            join_all(status.members.iter().map(|member| query(&context.cluster.state, member, status.node)))
                .await;
        let previous = std::mem::take(&mut self.0);
        let is_redundant = status.members.len() >= 3;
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

async fn query(state: &CredentialState, member: &Member, own: u64) -> Option<v1::PeerDiskReply> {
    if member.node == own {
        return state.disk_for_peer().await.ok();
    }
    let mut client = state.peers.client(&member.address).ok()?;
    let reply = timeout(RESPONSE_TIMEOUT, client.disk(v1::PeerDiskRequest {})).await.ok()?;
    reply.ok().map(tonic::Response::into_inner)
}

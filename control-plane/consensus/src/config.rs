//! Group configuration, and this crate's limits and timeouts.
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;

use crate::{Error, Features};

/// Maximum size of a command in bytes: an MQTT packet of 16 MiB, plus overhead.
pub const COMMAND_SIZE_MAX: usize = 17 * 1024 * 1024 + 64 * 1024;
/// Maximum size of a command that replicas of every release accept, in bytes.
pub const COMMAND_SIZE_PORTABLE: usize = 1088 * 1024;
/// Maximum size of a gRPC message between replicas, in bytes.
pub const MESSAGE_SIZE_MAX: usize = 18 * 1024 * 1024;
/// Maximum bytes of log entries in one read or append request. A single entry may exceed it.
pub(crate) const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Size in bytes at which a batch of state writes is committed and a new one is started.
pub(crate) const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Size of a snapshot chunk on the wire, in bytes.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// How long a request is retried while there is no leader.
pub(crate) const NO_LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// After this timeout, the outcome of a proposal is unknown.
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// See [`Config::response_timeout`].
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// An fsync that exceeds the response timeout by this much counts as a stalled disk.
pub(crate) const DISK_STALL_MARGIN: Duration = Duration::from_secs(2);
/// The slowest link to a follower, in bytes per second. It extends the timeout of a large append request.
pub(crate) const APPEND_RATE_MIN: u64 = 32 * 1024;
/// How long a follower waits for the leader to confirm its leadership with a quorum.
pub(crate) const PROOF_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a membership change may take, including catch-up.
pub(crate) const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a new replica may take to respond to the leader for the first time.
pub(crate) const LEARNER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a snapshot transfer may make no progress, and how long the installation may take.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The configuration of one group on one replica.
#[derive(Clone, Debug)]
pub struct Config {
    /// This replica's node id. It must never change.
    pub node: u64,
    /// The group id, which distinguishes groups that share a store.
    pub group: u32,
    /// The leader's heartbeat interval. Each follower has at most one heartbeat in flight. An idle leader
    /// extends it to 300 ms, or to half of `election_max` if that is less.
    pub heartbeat: Duration,
    /// The minimum election timeout. A follower first waits `election_max` for a silent leader, and then
    /// waits at least this timeout before it starts an election.
    pub election_min: Duration,
    /// The maximum election timeout. A dead leader is replaced within twice this time, unless the vote is
    /// split. Both timeouts double with each election that fails.
    pub election_max: Duration,
    /// How long the leader may hold back a new commit index, and small entries for a follower that the fastest
    /// quorum does not include. It sends them early if a commit takes a tenth of this time, or if
    /// [`crate::Group::wait_applied`] is called on the follower.
    pub replication_delay: Duration,
    /// The interval between comparisons of the replicas' state digests.
    pub compare: Duration,
    /// The log is compacted after this many entries, and a compaction retains at most this many entries.
    pub snapshot_logs: u64,
    /// The log is compacted after this many bytes, and a compaction retains at most this many bytes. The log
    /// therefore grows to about twice this size. `None` derives the limit from the size of the disk.
    ///
    /// For a lagging follower, the leader retains up to half the size of the state instead.
    pub log_bytes_max: Option<u64>,
    /// The size limit of the [journal](crate::Group::journal) in bytes. `None` derives it from the size of the
    /// disk.
    pub journal_bytes_max: Option<u64>,
    /// The size of the largest command that the group accepts, in bytes. At most [`COMMAND_SIZE_MAX`].
    pub command_size_max: usize,
    /// The number of recent indexes whose changes [`crate::Group::changes`] can return.
    pub changes_kept: u64,
    /// The features that this binary supports, and those that the log requires.
    pub features: Arc<Features>,
}

impl Config {
    /// Returns the default configuration for replica `node` of `group`.
    #[must_use]
    pub fn new(node: u64, group: u32) -> Self {
        Self {
            node,
            group,
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            replication_delay: Duration::ZERO,
            compare: Duration::from_secs(1),
            snapshot_logs: 20_000,
            log_bytes_max: None,
            journal_bytes_max: None,
            command_size_max: COMMAND_SIZE_PORTABLE,
            changes_kept: 100_000,
            features: Arc::default(),
        }
    }

    /// Returns how long a replica may take to respond to a heartbeat or a vote request. A leader yields once a
    /// quorum has been silent for this long.
    pub(crate) fn response_timeout(&self) -> Duration {
        RESPONSE_TIMEOUT_MIN.max(2 * self.election_max)
    }

    /// Returns how long openraft accepts proposals after the last response of a quorum. It must exceed openraft's
    /// other two timeouts.
    pub(crate) fn leader_lease(&self) -> Duration {
        hard_ttl(self.response_timeout()) + Duration::from_millis(2)
    }

    pub(crate) fn raft(&self) -> Result<Arc<openraft::Config>, Error> {
        if self.heartbeat >= self.election_min || self.election_min >= self.election_max {
            return Err(Error::Config("heartbeat, election_min and election_max must increase".to_owned()));
        }
        let lease_ms = millis(self.leader_lease());
        let config = openraft::Config {
            cluster_name: format!("group-{}", self.group),
            // `run_timers` replaces both timers. The three values after them, which must increase, are then only
            // the timeouts of a heartbeat, of a vote request, and of the leader's contact with a quorum.
            enable_tick: false,
            enable_elect: false,
            heartbeat_interval: lease_ms - 2,
            election_timeout_min: lease_ms - 1,
            election_timeout_max: lease_ms,
            install_snapshot_timeout: millis(hard_ttl(SNAPSHOT_STALL_TIMEOUT)),
            max_payload_entries: 1024,
            // Only `run_compaction` triggers snapshots and purges.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // Replicate while the leader is still flushing, so that a commit waits for the slower of the two
            // flushes rather than their sum.
            broadcast_submitted_on_append: Some(true),
            enable_pre_vote: Some(true),
            backoff: Some("20ms 50ms 100ms ...500ms".to_owned()),
            // A restarted leader would campaign at once, without a pre-vote, and could depose its successor.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };
        Ok(Arc::new(config.validate().map_err(|e| Error::Config(e.to_string()))?))
    }
}

/// Returns the limit to configure in openraft, so that the network is told to time out after `soft_ttl`.
fn hard_ttl(soft_ttl: Duration) -> Duration {
    soft_ttl * 4 / 3
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use openraft::network::RPCOption;

    use super::*;

    /// openraft does not promise the ratio that `hard_ttl` assumes.
    #[test]
    fn the_network_is_told_to_wait_for_the_response_timeout() -> Result<(), Error> {
        let config = Config::new(1, 1);
        let raft = config.raft()?;
        let soft_ttl = |hard_ms| RPCOption::new(Duration::from_millis(hard_ms)).soft_ttl().as_millis();
        assert_eq!(soft_ttl(raft.heartbeat_interval), config.response_timeout().as_millis());
        assert_eq!(soft_ttl(raft.election_timeout_min), config.response_timeout().as_millis());
        assert_eq!(soft_ttl(raft.install_snapshot_timeout), SNAPSHOT_STALL_TIMEOUT.as_millis());
        Ok(())
    }
}

//! The public interface of a Raft group.
mod bulk;
mod compaction;
mod compare;
mod election;
pub(crate) mod forward;
mod heartbeat;
mod leadership;
mod membership;
mod quorum;
pub(crate) mod shutdown;
mod submit;
pub(crate) mod succession;
mod timers;

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_recursion::async_recursion as boxed;
use openraft::alias::InstantOf;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::storage::RaftLogStorage as _;
use openraft::{BasicNode, Instant as _, Raft, RaftLogReader as _, RaftMetrics, RaftState, ServerState};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Error;
use crate::config::{Config, DISK_STALL_MARGIN};
use crate::digest::Digest;
use crate::journal::{Journal, JournalPage};
use crate::log::LogStore;
use crate::log::size::LogSize;
use crate::machine::{AnyMachine, Machine, erase};
use crate::network::NetworkFactory;
use crate::network::channels::{Dial, ReplicaChannels};
use crate::network::standby::Standbys;
use crate::opaque::Opaque;
use crate::reader::StateReader;
use crate::snapshot::{SnapshotTransfers, TransferCounts};
use crate::state::reclaim::run_reclaim;
use crate::state::{SharedMachineState, StateMachine};
use crate::store::Store;
use crate::store::disk_stall::{DiskStall, StallDetector};
use crate::types::TypeConfig;
pub use bulk::BulkTurn;
use bulk::LateReplicas;
use compaction::run_compaction;
use compare::run_comparison;
use election::ElectionTimer;
use heartbeat::HeartbeatPacer;
use leadership::{RoleWatch, reset_standbys, watch_leadership, watch_role};
use quorum::QuorumCheck;
use shutdown::{check_not_diverged, supervise};
use timers::run_timers;

/// The minimum time without contact before [`Progress::leader`] becomes `None`, so that a brief stall is not
/// reported as an outage.
const LEADER_SILENCE_MIN: Duration = Duration::from_secs(3);
/// See [`Group::keep_current`].
const KEEP_CURRENT_ENTRIES: u64 = 4;

/// One replica of a Raft group. Clones refer to the same replica.
#[derive(Clone)]
pub struct Group {
    pub(crate) inner: Arc<Opaque<GroupInner>>,
}

pub(crate) type WeakGroup = Weak<Opaque<GroupInner>>;

pub(crate) struct GroupInner {
    config: Config,
    raft: Raft<TypeConfig, StateMachine>,
    shared_state: Arc<SharedMachineState>,
    channels: Arc<ReplicaChannels>,
    log: LogStore,
    log_size: Arc<LogSize>,
    leadership: watch::Receiver<Leadership>,
    election: Mutex<ElectionTimer>,
    pub(crate) disk: StallDetector,
    /// Whether the store belonged to a group at startup.
    was_initialized: bool,
    /// The reason why the replica stopped, once it has.
    pub(crate) stop_reason: watch::Sender<Option<Error>>,
    /// See [`Status::differing`].
    pub(crate) differing: Mutex<Vec<u64>>,
    closing: watch::Sender<bool>,
    /// When the last append request from a leader arrived.
    pub(crate) last_append: Mutex<Instant>,
    /// The highest index that a reader has waited for, if the group delays commit notices.
    pub(crate) awaited: watch::Sender<u64>,
    /// Held by the [`BulkTurn`].
    bulk_turn: Arc<tokio::sync::Mutex<LateReplicas>>,
}

/// The result of a committed command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposed {
    /// The command's log index, which is its revision.
    pub index: u64,
    /// The response of [`Machine::apply`].
    pub response: Vec<u8>,
}

/// A quorum's confirmation that this replica is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The confirmed term. [`Leadership`] may not show it yet.
    pub term: u64,
    /// The commit index, which is at or after the first entry of the term.
    pub index: u64,
}

/// The current leader, as far as this replica knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The leader of this term, once known.
    pub leader: Option<u64>,
    /// The leader's address.
    pub leader_address: Option<String>,
    /// The current term. It never decreases.
    pub term: u64,
    /// Whether this replica believes that it is the leader. Only a quorum can confirm that.
    pub is_leader: bool,
}

/// The status of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This replica's node id.
    pub node: u64,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// The highest index known to be committed.
    pub committed: u64,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Approximate size of the log in bytes.
    pub log_bytes: u64,
    /// All members of the group.
    pub members: Vec<Member>,
    /// The digest of the state at `applied`.
    pub digest: Digest,
    /// Voters whose state differs from this replica's. This replica keeps running, because either a majority
    /// of the voters agree with it or no state has a majority.
    pub differing: Vec<u64>,
}

/// A replica's replication progress, for comparison with the other replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The leader. `None` if this replica is out of contact with the leader, or is itself a leader without a
    /// quorum.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// The highest index known to be committed.
    pub committed: u64,
    /// The term and index of the last log entry. Of two replicas, the one with the greater pair has every
    /// committed entry that the other has.
    pub last_log: (u64, u64),
    /// The sets of voters. A quorum is a majority of each set. There are two sets during a membership change,
    /// and none if the log is empty.
    pub voter_sets: Vec<Vec<u64>>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's node id.
    pub node: u64,
    /// The member's address.
    pub address: String,
    /// Whether the member is a voter. Otherwise it is a learner.
    pub voter: bool,
    /// The highest index at which the member's log matches the leader's. Known only on the leader.
    pub matched: Option<u64>,
}

impl Group {
    /// Starts this replica from the contents of `store`. With an empty store, the replica waits for
    /// [`Group::bootstrap`] or to be added to an existing group.
    ///
    /// # Errors
    /// Fails if the configuration is inconsistent, the store is damaged, or an earlier run found that the
    /// state has diverged.
    pub async fn start(
        config: Config,
        store: &Store,
        machine: Arc<impl Machine>,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, Error> {
        let started = Self::start_inner(config, store, erase(machine), dial).await;
        started.map_err(|error| match error {
            Error::Storage(text) => store.shared.database.classify_error(text),
            other => other,
        })
    }

    #[boxed]
    async fn start_inner(
        config: Config,
        store: &Store,
        machine: AnyMachine,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, Error> {
        let rows = Arc::new(store.group(config.group)?.with_journal(config.journal_bytes_max)?);
        check_not_diverged(&rows)?;
        let fault = rows.shared.database.fault();
        let shared_state = SharedMachineState::open(Arc::clone(&rows), config.changes_kept)?;
        let channels = Arc::new(ReplicaChannels::new(config.group, dial, Arc::clone(&config.features)));
        let mut log = LogStore::open(Arc::clone(&rows))?;
        let vote = log.read_vote().await?;
        let log_size = Arc::clone(log.log_size());
        let disk = store.stall_detector(config.response_timeout() + DISK_STALL_MARGIN);
        let ended = watch::channel(None).0;
        let closing = watch::channel(false).0;
        let standbys = Arc::new(Mutex::new(Standbys::new(config.node, config.replication_delay)));
        let gate = watch::Sender::new(true);
        let network = NetworkFactory {
            node: config.node,
            replication_delay: config.replication_delay,
            standbys: Arc::clone(&standbys),
            channels: Arc::clone(&channels),
            store: rows,
            disk: disk.clone(),
            log_size: Arc::clone(&log_size),
            transfers: Arc::clone(&shared_state.transfers),
            gate: gate.subscribe(),
            closing: closing.subscribe(),
        };
        let mut states = StateMachine::open(Arc::clone(&shared_state), Arc::clone(&machine))?;
        states.replay(&mut log).await?;
        states.follow(&mut log);
        let was_initialized = belongs_to_group(config.node, &mut log, &shared_state).await?;
        let raft = Raft::build(config.node, config.raft()?, network, log.clone(), states)
            .await
            .map_err(|e| Error::Storage(e.to_string()))?;
        let state = StateReader::new(&shared_state.store)?;
        machine.restored(state.applied(), &state).map_err(|e| Error::Storage(e.to_string()))?;
        drop(state);
        shared_state.start_publishing();
        let role = watch_role(raft.server_metrics());
        let leadership = watch_leadership(config.node, disk.clone(), role.clone());
        tokio::spawn(reset_standbys(standbys, role.clone()));
        raft.run();
        let differing = Mutex::default();
        let last_append = Mutex::new(Instant::now());
        let election =
            ElectionTimer::new(&config, Instant::now(), vote.map_or(0, |vote| vote.leader_id.term));
        let inner = GroupInner {
            config,
            raft,
            shared_state,
            channels,
            log,
            log_size,
            leadership,
            election: Mutex::new(election),
            disk,
            was_initialized,
            stop_reason: ended,
            differing,
            closing,
            last_append,
            awaited: watch::channel(0).0,
            bulk_turn: Arc::default(),
        };
        let group = Self { inner: Arc::new(Opaque::new(inner)) };
        group.spawn_tasks(role, fault, gate);
        group.elect_if_sole_voter().await.map_err(|e| Error::Stopped(e.to_string()))?;
        Ok(group)
    }

    fn spawn_tasks(&self, role: RoleWatch, fault: watch::Receiver<Option<Error>>, gate: watch::Sender<bool>) {
        tokio::spawn(supervise(Arc::downgrade(&self.inner), role.clone(), fault));
        self.spawn_until_closed(QuorumCheck::new(self, gate).run(role.clone()));
        let pacer = HeartbeatPacer::new(self.config(), Instant::now());
        self.spawn_until_closed(run_timers(Arc::downgrade(&self.inner), role, pacer));
        self.spawn_until_closed(run_comparison(
            Arc::downgrade(&self.inner),
            self.applied(),
            self.config().compare,
        ));
        let log_size = Arc::clone(&self.inner.log_size);
        let interval = self.compaction_interval();
        self.spawn_until_closed(run_compaction(Arc::downgrade(&self.inner), log_size, interval));
        self.spawn_until_closed(run_reclaim(Arc::downgrade(&self.inner.shared_state), self.applied()));
    }

    fn spawn_until_closed(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut closing = self.inner.closing.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                () = work => {}
                _ = closing.wait_for(|closing| *closing) => {}
            }
        });
    }

    pub(crate) fn upgrade(inner: &WeakGroup) -> Option<Self> {
        inner.upgrade().map(|inner| Self { inner })
    }

    /// Starts an election at once if this replica is the only voter, instead of waiting for the election
    /// timeout.
    async fn elect_if_sole_voter(&self) -> Result<(), Fatal<TypeConfig>> {
        let voters = |state: &RaftState<TypeConfig>| {
            state.membership_state.effective().voter_ids().collect::<Vec<_>>()
        };
        if self.raft().with_raft_state(voters).await? == [self.config().node] {
            self.raft().trigger().elect(false).await?;
        }
        Ok(())
    }

    /// Bootstraps a new group whose only member is this replica, reachable at `address`.
    ///
    /// # Errors
    /// Fails if the replica already belongs to a group.
    #[boxed]
    pub async fn bootstrap(&self, address: &str) -> Result<(), Error> {
        let members = std::collections::BTreeMap::from([(self.config().node, BasicNode::new(address))]);
        self.raft().initialize(members).await.map_err(|e| Error::Membership(e.to_string()))
    }

    /// Returns whether this replica belongs to a group, according to its store or to entries that it has
    /// received.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.inner.was_initialized || self.raft().metrics().borrow_watched().last_log_index.is_some()
    }

    /// Returns a snapshot of the local state. For a linearizable read, call [`Group::read_barrier`] first.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn reader(&self) -> Result<StateReader, Error> {
        Ok(StateReader::new(&self.shared_state().store)?)
    }

    /// Returns up to `limit` change rows after index `after`, in order.
    ///
    /// # Errors
    /// [`Error::Compacted`] if some of them have been compacted.
    pub fn changes(&self, after: u64, limit: usize) -> Result<Vec<(u64, Vec<u8>)>, Error> {
        let reader = self.reader()?;
        let floor = reader.state_meta().changes_floor;
        if after < floor {
            return Err(Error::Compacted { oldest: floor + 1 });
        }
        Ok(reader.changes(after, limit)?)
    }

    /// Returns the row changes of the entries after index `after`: about `bytes_max` of them, but at least one
    /// entry unless `after` is the last. Blocks.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the journal lacks the next entry, and [`Error::Late`] if `after` is not applied.
    pub fn journal(&self, after: u64, bytes_max: usize) -> Result<JournalPage, Error> {
        let state = self.shared_state().state_meta();
        let applied = state.index();
        let digest = state.digest;
        match &self.shared_state().store.journal {
            _ if after > applied => Err(Error::Late { index: after, applied }),
            _ if after == applied => Ok(JournalPage { before: digest, after: digest, entries: Vec::new() }),
            Some(journal) => journal.read(after, applied, bytes_max),
            None => Err(Error::Compacted { oldest: applied + 1 }),
        }
    }

    /// Returns the size of the journal's files in bytes.
    #[must_use]
    pub fn journal_bytes(&self) -> u64 {
        self.shared_state().store.journal.as_ref().map_or(0, Journal::bytes)
    }

    /// Waits until the local state has reached `index`.
    ///
    /// # Errors
    /// [`Error::Late`] if that takes longer than `max_wait`.
    #[boxed]
    pub async fn wait_applied(&self, index: u64, max_wait: Duration) -> Result<(), Error> {
        let mut applied = self.shared_state().applied();
        if *applied.borrow() < index {
            self.request_commit_notices(index);
        }
        let reached = timeout(max_wait, applied.wait_for(|applied| *applied >= index)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => {
                // The log may never reach this index.
                self.inner.awaited.send_replace(0);
                self.running()?;
                Err(Error::Late { index, applied: self.shared_state().state_meta().index() })
            }
        }
    }

    /// Suspends [`Config::replication_delay`] for this replica's next few entries. A reader that polls until it
    /// has caught up with the leader would otherwise always be one entry behind.
    pub fn keep_current(&self) {
        let applied = *self.applied().borrow();
        self.request_commit_notices(applied + KEEP_CURRENT_ENTRIES);
    }

    fn request_commit_notices(&self, until: u64) {
        if !self.config().replication_delay.is_zero() {
            self.inner
                .awaited
                .send_if_modified(|awaited| std::mem::replace(awaited, until.max(*awaited)) < until);
        }
    }

    /// Returns a watch of the last applied index.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.shared_state().applied()
    }

    /// Returns a watch of the current leader.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns whether this replica has been out of contact with a majority for `max_wait`: as the leader it
    /// has had no response from a quorum, or as a follower it has not heard from a leader.
    #[must_use]
    pub fn is_cut_off(&self, max_wait: Duration) -> bool {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        let is_alone = now.membership_config.membership().voter_ids().eq([self.config().node]);
        let is_silent = match now.state {
            ServerState::Leader => now.last_quorum_acked.is_some_and(|at| at.elapsed() > max_wait),
            _ => self.inner.last_append.lock().elapsed() > max_wait,
        };
        !is_alone && is_silent
    }

    /// Returns the age of the last request that a quorum acknowledged, if this replica leads and there is one.
    fn quorum_silence(&self) -> Option<Duration> {
        self.raft().metrics().borrow_watched().last_quorum_acked.map(|at| at.elapsed())
    }

    /// Returns the fsync that keeps this replica from taking part in the group, if any. It never blocks.
    #[must_use]
    pub fn disk_stall(&self) -> Option<DiskStall> {
        self.inner.disk.stall()
    }

    /// Returns the directory of this replica's store.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.inner.disk.path
    }

    /// Returns whether this replica is a voter, and the membership change that made it a voter is complete.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        matches!(&now.committed_membership_config.membership().get_joint_config()[..],
            [voters] if voters.contains(&self.config().node))
    }

    /// Returns this replica's replication progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let Status { node, leader, term, applied, committed, .. } = self.status();
        let is_leader = self.inner.leadership.borrow().is_leader;
        let last_log = self.raft().data_metrics().borrow_watched().last_log;
        let members = Arc::clone(&self.raft().metrics().borrow_watched().membership_config);
        let voter_sets = members.membership().get_joint_config().iter();
        let is_cut_off = self.is_cut_off(LEADER_SILENCE_MIN.max(2 * self.config().election_max));
        Progress {
            leader: leader.filter(|leader| !is_cut_off && (*leader != node || is_leader)),
            term,
            applied,
            committed,
            last_log: last_log.map_or((0, 0), |id| (id.committed_leader_id().term, id.index)),
            voter_sets: voter_sets.map(|voters| voters.iter().copied().collect()).collect(),
        }
    }

    /// Returns this replica's status.
    #[must_use]
    pub fn status(&self) -> Status {
        let metrics = self.raft().metrics().borrow_watched().clone();
        let state_meta = self.shared_state().state_meta();
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let matched = |node: &u64| {
            let progress = metrics.replication.as_ref()?.get(node)?.as_ref()?;
            Some(progress.index)
        };
        let members = membership.nodes().map(|(node, at)| Member {
            node: *node,
            address: at.addr.clone(),
            voter: voters.contains(node),
            matched: matched(node),
        });
        Status {
            node: self.config().node,
            leader: self.disk_stall().map_or(metrics.current_leader, |_| self.leadership().borrow().leader),
            term: metrics.current_term,
            applied: state_meta.index(),
            committed: metrics.local_committed.map_or(0, |id| id.index).max(state_meta.index()),
            last_log: metrics.last_log_index.unwrap_or(0),
            log_bytes: self.inner.log_size.bytes(),
            members: members.collect(),
            digest: state_meta.digest,
            differing: self.inner.differing.lock().clone(),
        }
    }

    /// Triggers a flush of the state, after which the log up to that point can be purged.
    ///
    /// # Errors
    /// Fails if the replica has stopped.
    #[boxed]
    pub async fn compact(&self) -> Result<(), Error> {
        self.raft().trigger().snapshot().await.map_err(|e| Error::Stopped(e.to_string()))
    }

    /// Stops this replica. If it is the leader, it first transfers leadership to another voter.
    #[boxed]
    pub async fn shutdown(&self) {
        if self.inner.leadership.borrow().is_leader
            && let Some(heir) = self.best_successor().await
        {
            self.transfer_leadership(heir).await;
        }
        self.inner.closing.send_replace(true);
        self.stop(Error::Stopped("shutdown was requested".to_owned())).await;
        // If the replica had already stopped, that shutdown may still be in progress.
        if let Err(error) = self.raft().shutdown().await {
            tracing::error!(%error, group = self.config().group, "the Raft task did not shut down cleanly");
        }
    }

    /// Returns another voter that has the whole log and responds to a new heartbeat, because a silent voter can
    /// have the whole log too. After one heartbeat interval, it settles for the most complete log.
    async fn best_successor(&self) -> Option<u64> {
        let status = self.status();
        let asked_at = InstantOf::<TypeConfig>::now();
        let best = |metrics: &RaftMetrics<TypeConfig>| {
            let others = status.members.iter().filter(|member| member.voter && member.node != status.node);
            let ranked = others.map(|Member { node, .. }| {
                let matched =
                    metrics.replication.as_ref().and_then(|all| Some(all.get(node)?.as_ref()?.index));
                let responded = metrics.heartbeat.as_ref().and_then(|all| Some(**all.get(node)?.as_ref()?));
                let is_ready = matched >= Some(status.last_log) && responded >= Some(asked_at);
                (is_ready, matched, responded, *node)
            });
            ranked.max()
        };
        self.raft().trigger().heartbeat().await.ok()?;
        let is_decided =
            |metrics: &RaftMetrics<TypeConfig>| best(metrics).is_none_or(|(is_ready, ..)| is_ready);
        _ = self.raft().wait(Some(self.config().heartbeat)).metrics(is_decided, "a successor").await;
        best(&self.raft().metrics().borrow_watched()).map(|(.., node)| node)
    }

    async fn transfer_leadership(&self, heir: u64) {
        if self.raft().trigger().transfer_leader(heir).await.is_err() {
            return;
        }
        let mut leadership = self.leadership();
        let taken = leadership.wait_for(|now| !now.is_leader && now.leader.is_some());
        if timeout(self.config().election_max, taken).await.is_err() {
            tracing::info!(heir, group = self.config().group, "the leadership transfer timed out");
        }
    }

    /// Returns the counts of this replica's snapshot transfers.
    #[must_use]
    pub fn transfer_counts(&self) -> TransferCounts {
        self.transfers().counts()
    }

    pub(crate) fn transfers(&self) -> &SnapshotTransfers {
        &self.shared_state().transfers
    }

    pub(crate) fn config(&self) -> &Config {
        &self.inner.config
    }

    pub(crate) fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        &self.inner.raft
    }

    pub(crate) fn shared_state(&self) -> &SharedMachineState {
        &self.inner.shared_state
    }

    pub(crate) fn log_size(&self) -> &LogSize {
        &self.inner.log_size
    }

    pub(crate) fn channels(&self) -> &ReplicaChannels {
        &self.inner.channels
    }
}

/// Returns whether the store of replica `node` belongs to a group.
async fn belongs_to_group(node: u64, log: &mut LogStore, state: &SharedMachineState) -> Result<bool, Error> {
    // An interrupted `Survivor::restart` can leave nothing but this replica's vote for itself.
    Ok(log.read_vote().await?.is_some_and(|vote| vote.leader_id.voted_for != node)
        || log.get_log_state().await?.last_log_id.is_some()
        || StateReader::new(&state.store)?.applied() > 0)
}

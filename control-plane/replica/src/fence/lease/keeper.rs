//! Drives [`LeaseTracker`]: supplies the time, rows and settings, proves the leadership, and issues grants.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::Settings;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_lease::{
    IncarnationId, LeaseRenewal, LeaseTerms, LeaseTracker, RenewalBatch, RenewalError, RevisionAck,
    SessionCutReport,
};
use revoq_proto::v1;
use revoq_proto::v1::leader_message::Grant;
use revoq_proto::v1::peer_message;
use revoq_proto::v1::peer_message::Message;
use revoq_state::query::PastSetting;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, warn};

use super::backend::LeaseBackend;
use super::served::{BrokerRenewalInfo, LeaseGrantSink};
use crate::clock::{millis, moment};
use crate::counts::{LimitKind, ReplicaCounters};
use crate::error::Error;
use crate::state::cluster_clock::ClusterClock;
use crate::state::feed::EventFeed;
use crate::state::machine::ChangeTracker;

/// The number of leadership proofs per lease period. A thousand brokers send a renewal every two
/// milliseconds, and each proof needs a quorum, so renewals that arrive in between share the next proof.
const PROOFS_PER_LEASE: u32 = 50;

/// The maximum interval between proofs, because a new broker has to wait for one.
const PROOF_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The delay between a new leader's attempts to prove its leadership.
const SETTLE_RETRY: Duration = Duration::from_millis(50);

/// The lease table, and how much of the state it reflects.
pub(super) struct LeaseTable {
    pub(super) leases: LeaseTracker,
    settings: Settings,
    /// Setting changes up to this revision are in `leases`.
    settings_at: u64,
    /// The last values read from [`ChangeTracker`].
    nodes: u64,
    restored: u64,
    /// The nodes that renew their leases.
    pub(super) served: HashMap<u64, BrokerRenewalInfo>,
}

impl LeaseTable {
    fn record_history(&mut self, revision: u64, history: &[PastSetting]) {
        self.settings_at = revision;
        for changes in history.chunk_by(|a, b| a.revision == b.revision) {
            for past in changes {
                _ = self.settings.set(&past.key, Some(&past.value));
            }
            self.leases.set_terms(moment(), changes[0].revision.0, LeaseTerms::from(&self.settings));
        }
    }
}

/// The effects of a batch of messages about brokers.
#[derive(Default)]
struct MessageBatchEffects {
    /// A fence may have progressed.
    fence_progress: bool,
    /// A renewal waits for a proof.
    renewals: bool,
    /// A broker's mesh address changed.
    addresses: bool,
}

/// Tracks the leases of all brokers and serves fences while this replica is the leader.
pub struct LeaseKeeper {
    table: Mutex<LeaseTable>,
    pub(super) backend: Arc<dyn LeaseBackend>,
    pub(super) feed: Arc<EventFeed>,
    pub(super) clock: ClusterClock,
    marks: Arc<ChangeTracker>,
    renewals: Notify,
    /// Notified when a broker's mesh address changes.
    pub(super) address_changed: Notify,
    counts: ReplicaCounters,
    /// Changes whenever a fence may have progressed.
    changed: watch::Sender<u64>,
}

impl LeaseKeeper {
    /// Creates a keeper that is not the leader yet.
    pub fn new(
        backend: Arc<dyn LeaseBackend>,
        feed: Arc<EventFeed>,
        marks: Arc<ChangeTracker>,
        clock: ClusterClock,
        counts: ReplicaCounters,
    ) -> LeaseKeeper {
        let settings = Settings::default();
        let table = LeaseTable {
            leases: LeaseTracker::new(LeaseTerms::from(&settings)),
            settings,
            settings_at: 0,
            nodes: 0,
            // Forces the initial read.
            restored: u64::MAX,
            served: HashMap::new(),
        };
        LeaseKeeper {
            table: Mutex::new(table),
            backend,
            feed,
            clock,
            marks,
            renewals: Notify::new(),
            address_changed: Notify::new(),
            counts,
            changed: watch::Sender::new(0),
        }
    }

    /// Serves renewals until `stop`.
    #[boxed]
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let unsettled = self.unsettled();
            tokio::select! {
                () = self.renewals.notified() => {}
                () = sleep(SETTLE_RETRY), if unsettled => {}
                () = stop.cancelled() => return,
            }
            if self.unsettled()
                && let Err(status) = self.settle(0).await
            {
                debug!(reason = status.message(), "the leadership is not confirmed yet");
            }
            // One proof serves all pending renewals. Renewals that arrive during a proof share the next
            // proof.
            while let Some(batch) = self.begin_proof() {
                let next = Instant::now() + (self.lease() / PROOFS_PER_LEASE).min(PROOF_INTERVAL_MAX);
                self.serve(&batch).await;
                sleep_until(next).await;
            }
        }
    }

    /// Returns whether this replica is the leader but has not proved it yet. Nodes that join before the proof
    /// are presumed to hold a lease.
    fn unsettled(&self) -> bool {
        let table = self.table.lock();
        table.leases.term().is_some() && !table.leases.settled()
    }

    fn begin_proof(&self) -> Option<RenewalBatch> {
        self.table.lock().leases.begin_proof()
    }

    async fn serve(&self, batch: &RenewalBatch) {
        let proof = self.backend.prove().await;
        let proof = proof.and_then(|proof| match self.backend.withholds_leases()? {
            true => Err(Error::Unavailable("the cluster is closed".to_owned())),
            false => Ok(proof),
        });
        let mut table = self.table.lock();
        match proof {
            Ok(proof) => {
                for granted in table.leases.complete_proof(batch, proof) {
                    let Some(served) = table.served.get(&granted.renewal.node) else { continue };
                    served.outlet.grant(Grant {
                        node: granted.renewal.node,
                        sequence: granted.renewal.sequence,
                        commit: granted.commit,
                        lease_ms: millis(granted.lease),
                        incarnation: granted.renewal.incarnation.0.to_vec().into(),
                    });
                }
            }
            Err(error) => {
                debug!(%error, "cannot grant lease renewals");
                table.leases.fail_proof(batch);
            }
        }
        drop(table);
        self.wake();
    }

    fn wake(&self) {
        self.changed.send_modify(|changes| *changes = changes.wrapping_add(1));
    }

    /// Returns a receiver that changes whenever a fence may have progressed.
    pub(crate) fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Returns a receiver that changes with the node rows.
    pub(crate) fn watch_nodes(&self) -> watch::Receiver<u64> {
        self.marks.watch_nodes()
    }

    /// Records that this replica is the leader in `term`.
    pub fn elected(&self, term: u64) {
        let mut table = self.table.lock();
        if table.leases.term() != Some(term) {
            table.leases.elected(moment(), term);
            table.served.clear();
        }
        drop(table);
        self.renewals.notify_one();
        self.wake();
    }

    /// Records that this replica is not the leader.
    pub(crate) fn deposed(&self) {
        let mut table = self.table.lock();
        table.leases.deposed();
        table.served.clear();
        drop(table);
        self.wake();
    }

    /// Processes messages about brokers. Their grants go to `outlet`, the replica that serves them. If a
    /// message fails, the messages before it still take effect.
    pub(crate) fn receive(
        &self,
        messages: impl IntoIterator<Item = Result<v1::PeerMessage, Status>>,
        outlet: &Arc<dyn LeaseGrantSink>,
    ) -> Result<(), Status> {
        let mut effects = MessageBatchEffects::default();
        let taken = self.with(|table| {
            messages.into_iter().try_for_each(|message| match message?.message {
                Some(Message::Renewal(renewal)) => self.renew(table, renewal, outlet, &mut effects),
                Some(Message::Acknowledgement(ack)) => acknowledge(table, ack, &mut effects),
                // Possibly a message from a later release.
                None => Ok(()),
            })
        });
        if effects.fence_progress {
            self.wake();
        }
        if effects.renewals {
            self.renewals.notify_one();
        }
        if effects.addresses {
            self.address_changed.notify_one();
        }
        taken?
    }

    fn renew(
        &self,
        table: &mut LeaseTable,
        renewal: peer_message::Renewal,
        outlet: &Arc<dyn LeaseGrantSink>,
        effects: &mut MessageBatchEffects,
    ) -> Result<(), Status> {
        let incarnation = incarnation(&renewal.incarnation)?;
        let ack = RevisionAck {
            node: renewal.node,
            incarnation,
            revision: renewal.revision,
            sessions: Some(renewal.sessions),
            cuts: Vec::new(),
            farewell: false,
        };
        let wanted = LeaseRenewal { node: renewal.node, incarnation, sequence: renewal.sequence };
        let taken = table.leases.renew(moment(), wanted);
        effects.fence_progress |= table.leases.acknowledge(moment(), ack);
        match taken {
            Ok(()) => {
                let peer_message::Renewal { node, address, no_link_to, is_leaving, .. } = renewal;
                let before = table.served.get(&node).map_or("", |served| &served.address);
                effects.addresses |= before != address;
                let outlet = Arc::clone(outlet);
                table.served.insert(node, BrokerRenewalInfo { outlet, address, no_link_to, is_leaving });
                effects.renewals = true;
            }
            Err(RenewalError::NotLeader) => return Err(not_leader()),
            Err(refused) => {
                debug!(%refused, "rejected a lease renewal");
                // The node's fence must be reversed.
                effects.fence_progress |= matches!(refused, RenewalError::Fenced(_));
                self.counts
                    .limit(LimitKind::Renewals, usize::from(matches!(refused, RenewalError::TooMany(_))));
            }
        }
        Ok(())
    }

    /// Brings the lease table up to date with the replicated state, and passes it to the closure.
    pub(super) fn with<T>(&self, f: impl FnOnce(&mut LeaseTable) -> T) -> Result<T, Status> {
        let mut table = self.table.lock();
        if let Err(error) = self.catch_up(&mut table) {
            warn!(%error, "cannot update the lease table from the replicated state");
            return Err(Status::unavailable("this replica cannot read its state"));
        }
        Ok(f(&mut table))
    }

    /// Like `with`, for the leases only.
    pub(in crate::fence) fn leases<T>(&self, f: impl FnOnce(&mut LeaseTracker) -> T) -> Result<T, Status> {
        self.with(|table| f(&mut table.leases))
    }

    fn catch_up(&self, table: &mut LeaseTable) -> Result<(), Error> {
        let restored = self.marks.restored();
        if table.restored != restored {
            // A broker may still use an earlier value of a setting, if it has not received the change yet.
            self.backend.each_event_after(table.settings_at, &mut |event| self.marks.record(event))?;
            if let Some((revision, history)) = self.backend.lease_history()? {
                table.record_history(revision, &history);
            }
            self.take_settings(table);
            let (revision, settings) = self.backend.settings()?;
            table.leases.set_terms(moment(), revision, LeaseTerms::from(&settings));
            table.settings = settings;
            table.restored = restored;
        }
        self.take_settings(table);
        let nodes = self.marks.nodes();
        self.marks.take_gone().into_iter().for_each(|node| table.leases.end(node));
        for (node, revision) in self.marks.take_exited() {
            table.leases.exit(node, revision);
        }
        if table.nodes != nodes {
            self.read_rows(table)?;
            table.nodes = nodes;
        }
        Ok(())
    }

    fn take_settings(&self, table: &mut LeaseTable) {
        let mut changes: Vec<_> = self.marks.take_settings().into();
        changes.sort_by_key(|change| change.revision);
        for change in changes {
            if change.revision > table.settings_at
                && table.settings.set(&change.key, Some(&change.value)).is_ok()
            {
                table.leases.set_terms(moment(), change.revision, LeaseTerms::from(&table.settings));
                table.settings_at = change.revision;
            }
        }
    }

    fn read_rows(&self, table: &mut LeaseTable) -> Result<(), Error> {
        let (revision, rows) = self.backend.brokers()?;
        table.served.retain(|node, _| rows.binary_search_by_key(node, |row| row.node).is_ok());
        // After a recovery that lost nothing, this row disappears without an event.
        if rows.first().is_none_or(|row| row.node != UNKNOWN_BROKERS.0) {
            table.leases.end(UNKNOWN_BROKERS.0);
        }
        table.leases.rows(moment(), revision, rows);
        Ok(())
    }

    /// Ensures that this replica is the leader, knows every node that joined before its election, and has
    /// applied `revision`.
    pub(in crate::fence) async fn settle(&self, revision: u64) -> Result<(), Status> {
        let covered = self.with(|table| table.leases.covers(revision))?;
        if covered && revision <= self.feed.revision() {
            return Ok(());
        }
        let proof = self.backend.prove().await.map_err(Status::from)?;
        let commit = proof.commit;
        if revision > commit {
            return Err(Status::out_of_range(format!(
                "revision {revision} is not committed; the last one is {commit}"
            )));
        }
        let timeout = Duration::from_secs(5);
        self.backend.wait_applied(commit, timeout).await.map_err(Status::from)?;
        // Changes are tracked before events are published. If the feed has reached the commit, catching up
        // therefore sees every row change up to that commit. Reading a thousand rows for each fence would
        // delay the delivery of the events that the fence waits for.
        let published = self.feed.revision() >= commit;
        let covered = self.with(|table| {
            table.leases.record_proof(proof);
            match published && table.leases.settled() {
                true => table.leases.forget_removed(moment()),
                false => self.read_rows(table)?,
            }
            Ok::<_, Error>(table.leases.covers(revision))
        })?;
        // Fails if the proof and the lease table are from different terms.
        covered.map_err(Status::from)?.then_some(()).ok_or_else(leader_changed)
    }

    /// The length of a lease.
    pub fn lease(&self) -> Duration {
        self.table.lock().settings.lease
    }

    /// Returns the rotation interval of ticket keys.
    pub(super) fn ticket_rotation(&self) -> Duration {
        self.table.lock().settings.ticket_rotation
    }

    /// Catches up with the state even without a request, because past settings bound current leases.
    pub(crate) fn refresh(&self) {
        _ = self.with(|_| ());
    }
}

fn acknowledge(
    table: &mut LeaseTable,
    ack: peer_message::Acknowledgement,
    effects: &mut MessageBatchEffects,
) -> Result<(), Status> {
    table.leases.term().ok_or_else(not_leader)?;
    let cut = |cut: peer_message::Cut| SessionCutReport {
        revision: cut.revision,
        sessions: cut.sessions,
        gate: Duration::from_micros(cut.gate_micros),
    };
    let ack = RevisionAck {
        node: ack.node,
        incarnation: incarnation(&ack.incarnation)?,
        revision: ack.revision,
        sessions: None,
        cuts: ack.cuts.into_iter().map(cut).collect(),
        farewell: ack.farewell,
    };
    effects.fence_progress |= table.leases.acknowledge(moment(), ack);
    Ok(())
}

fn incarnation(bytes: &[u8]) -> Result<IncarnationId, Status> {
    IncarnationId::try_from(bytes).map_err(|_| {
        Status::invalid_argument(format!("incarnation has {} bytes: it must have 16", bytes.len()))
    })
}

pub(super) fn leader_changed() -> Status {
    Status::unavailable("the leader has changed")
}

pub(super) fn not_leader() -> Status {
    Status::failed_precondition("this replica is not the leader")
}

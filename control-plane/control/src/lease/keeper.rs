//! Drives [`LeaseTracker`]: supplies the time, rows and settings, proves the leadership, and issues grants.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::Settings;
use revoq_lease::{Acknowledgement, Batch, Cut, IncarnationId, Leases, Refused, Renewal, Terms};
use revoq_proto::v1;
use revoq_proto::v1::leader_message::Grant;
use revoq_proto::v1::peer_message::{self, Message};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, warn};

use super::ground::Ground;
use super::served::{Outlet, Served};
use super::{millis, moment};
use crate::cluster_clock::ClusterClock;
use crate::counts::{Counts, Limit};
use crate::error::Error;
use crate::machine::Marks;
use crate::watch::Feed;

/// The number of leadership proofs per lease period. A thousand brokers send a renewal every two
/// milliseconds, and each proof needs a quorum, so renewals that arrive in between share the next proof.
const PROOFS: u32 = 50;

/// The maximum interval between proofs, because a new broker has to wait for one.
const PROOF_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The delay between a new leader's attempts to prove its leadership.
const SETTLE_RETRY: Duration = Duration::from_millis(50);

/// The lease table, and how much of the state it reflects.
pub(super) struct Account {
    pub(super) leases: Leases,
    settings: Settings,
    /// Setting changes up to this revision are in `leases`.
    settings_at: u64,
    /// The last values read from [`ChangeTracker`].
    nodes: u64,
    restored: u64,
    /// The nodes that renew their leases.
    pub(super) served: HashMap<u64, Served>,
}

/// The effects of a batch of messages about brokers.
#[derive(Default)]
struct Heard {
    /// A fence may have progressed.
    news: bool,
    /// A renewal waits for a proof.
    renewals: bool,
    /// A broker's mesh address changed.
    addresses: bool,
}

/// Tracks the leases of all brokers and serves fences while this replica is the leader.
pub(crate) struct LeaseKeeper {
    account: Mutex<Account>,
    pub(super) ground: Arc<dyn Ground>,
    pub(super) feed: Arc<Feed>,
    pub(super) clock: ClusterClock,
    marks: Arc<Marks>,
    renewals: Notify,
    /// Notified when a broker's mesh address changes.
    pub(super) moved: Notify,
    counts: Counts,
    /// Changes whenever a fence may have progressed.
    changed: watch::Sender<u64>,
}

impl LeaseKeeper {
    /// Creates a keeper that is not the leader yet.
    pub(crate) fn new(
        ground: Arc<dyn Ground>,
        feed: Arc<Feed>,
        marks: Arc<Marks>,
        clock: ClusterClock,
        counts: Counts,
    ) -> LeaseKeeper {
        let settings = Settings::default();
        let account = Account {
            leases: Leases::new(Terms::from(&settings)),
            settings,
            settings_at: 0,
            nodes: 0,
            // Forces the initial read.
            restored: u64::MAX,
            served: HashMap::new(),
        };
        LeaseKeeper {
            account: Mutex::new(account),
            ground,
            feed,
            clock,
            marks,
            renewals: Notify::new(),
            moved: Notify::new(),
            counts,
            changed: watch::Sender::new(0),
        }
    }

    /// Serves renewals until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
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
            // One proof serves all pending renewals. Those that arrive meanwhile share the next one.
            while let Some(batch) = self.begin_proof() {
                let next = Instant::now() + (self.lease() / PROOFS).min(PROOF_INTERVAL_MAX);
                self.serve(&batch).await;
                sleep_until(next).await;
            }
        }
    }

    /// Returns whether this replica is the leader but has not proved it yet. Nodes that join before the proof
    /// are presumed to hold a lease.
    fn unsettled(&self) -> bool {
        let account = self.account.lock();
        account.leases.term().is_some() && !account.leases.settled()
    }

    fn begin_proof(&self) -> Option<Batch> {
        self.account.lock().leases.begin_proof()
    }

    async fn serve(&self, batch: &Batch) {
        let proof = self.ground.prove().await;
        let proof = proof.and_then(|proof| match self.ground.withholds()? {
            true => {
                Err(Error::Unavailable("the lost cluster's audit log has not been replayed".to_owned()))
            }
            false => Ok(proof),
        });
        let mut account = self.account.lock();
        match proof {
            Ok(proof) => {
                for granted in account.leases.proved(batch, proof) {
                    let Some(served) = account.served.get(&granted.renewal.node) else { continue };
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
                account.leases.failed(batch);
            }
        }
        drop(account);
        self.wake();
    }

    fn wake(&self) {
        self.changed.send_modify(|changes| *changes = changes.wrapping_add(1));
    }

    /// Returns a receiver that changes whenever a fence may have progressed.
    pub(super) fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Records that this replica is the leader in `term`.
    pub(crate) fn elected(&self, term: u64) {
        let mut account = self.account.lock();
        if account.leases.term() != Some(term) {
            account.leases.elected(moment(), term);
            account.served.clear();
        }
        drop(account);
        self.renewals.notify_one();
        self.wake();
    }

    /// Records that this replica is not the leader.
    pub(crate) fn deposed(&self) {
        let mut account = self.account.lock();
        account.leases.deposed();
        account.served.clear();
        drop(account);
        self.wake();
    }

    /// Processes messages about brokers. Their grants go to `outlet`, the replica that serves them. Messages
    /// before an error still take effect.
    pub(crate) fn receive(
        &self,
        messages: impl IntoIterator<Item = Result<v1::PeerMessage, Status>>,
        outlet: &Arc<dyn Outlet>,
    ) -> Result<(), Status> {
        let mut heard = Heard::default();
        let taken = self.with(|account| {
            messages.into_iter().try_for_each(|message| match message?.message {
                Some(Message::Renewal(renewal)) => self.renew(account, renewal, outlet, &mut heard),
                Some(Message::Acknowledgement(ack)) => acknowledge(account, ack, &mut heard),
                // Possibly a message from a later release.
                None => Ok(()),
            })
        });
        if heard.news {
            self.wake();
        }
        if heard.renewals {
            self.renewals.notify_one();
        }
        if heard.addresses {
            self.moved.notify_one();
        }
        taken?
    }

    fn renew(
        &self,
        account: &mut Account,
        renewal: peer_message::Renewal,
        outlet: &Arc<dyn Outlet>,
        heard: &mut Heard,
    ) -> Result<(), Status> {
        let incarnation = incarnation(&renewal.incarnation)?;
        let ack = Acknowledgement {
            node: renewal.node,
            incarnation,
            revision: renewal.revision,
            sessions: Some(renewal.sessions),
            cuts: Vec::new(),
            farewell: false,
        };
        let wanted = Renewal { node: renewal.node, incarnation, sequence: renewal.sequence };
        let taken = account.leases.renew(moment(), wanted);
        heard.news |= account.leases.acknowledge(moment(), ack);
        match taken {
            Ok(()) => {
                let peer_message::Renewal { node, address, no_link_to, .. } = renewal;
                let before = account.served.get(&node).map_or("", |served| &served.address);
                heard.addresses |= before != address;
                let outlet = Arc::clone(outlet);
                account.served.insert(node, Served { outlet, address, no_link_to });
                heard.renewals = true;
            }
            Err(Refused::NotLeading) => return Err(not_leading()),
            Err(refused) => {
                debug!(%refused, "rejected a lease renewal");
                self.counts.limit(Limit::Renewals, usize::from(matches!(refused, Refused::TooMany(_))));
            }
        }
        Ok(())
    }

    /// Brings the lease table up to date with the replicated state, and passes it to the closure.
    pub(super) fn with<T>(&self, ask: impl FnOnce(&mut Account) -> T) -> Result<T, Status> {
        let mut account = self.account.lock();
        if let Err(error) = self.catch_up(&mut account) {
            warn!(%error, "cannot update the lease table from the replicated state");
            return Err(Status::unavailable("this replica cannot read its state"));
        }
        Ok(ask(&mut account))
    }

    /// Like `with`, for the leases only.
    pub(super) fn leases<T>(&self, ask: impl FnOnce(&mut Leases) -> T) -> Result<T, Status> {
        self.with(|account| ask(&mut account.leases))
    }

    fn catch_up(&self, account: &mut Account) -> Result<(), Error> {
        let restored = self.marks.restored();
        if account.restored != restored {
            // A broker may still use any past setting whose replacement it has not received.
            self.ground.past(account.settings_at, &mut |event| self.marks.note(event))?;
            self.take_settings(account);
            let (revision, settings) = self.ground.settings()?;
            account.leases.set_terms(moment(), revision, Terms::from(&settings));
            (account.settings, account.restored) = (settings, restored);
        }
        self.take_settings(account);
        let nodes = self.marks.nodes();
        self.marks.take_gone().into_iter().for_each(|node| account.leases.end(node));
        for (node, revision) in self.marks.take_exited() {
            account.leases.exit(node, revision);
        }
        if account.nodes != nodes {
            self.read_rows(account)?;
            account.nodes = nodes;
        }
        Ok(())
    }

    fn take_settings(&self, account: &mut Account) {
        let mut changes: Vec<_> = self.marks.take_settings().into();
        changes.sort_by_key(|change| change.revision);
        for change in changes {
            if change.revision > account.settings_at
                && account.settings.set(&change.key, Some(&change.value)).is_ok()
            {
                account.leases.set_terms(moment(), change.revision, Terms::from(&account.settings));
                account.settings_at = change.revision;
            }
        }
    }

    fn read_rows(&self, account: &mut Account) -> Result<(), Error> {
        let (revision, rows) = self.ground.brokers()?;
        account.served.retain(|node, _| rows.binary_search_by_key(node, |row| row.node).is_ok());
        account.leases.rows(moment(), revision, rows);
        Ok(())
    }

    /// Ensures that this replica is the leader, knows every node that joined before its election, and has
    /// applied `revision`.
    pub(super) async fn settle(&self, revision: u64) -> Result<(), Status> {
        let covered = self.with(|account| account.leases.covers(revision))?;
        if covered && revision <= self.feed.revision() {
            return Ok(());
        }
        let proof = self.ground.prove().await.map_err(crate::status::status)?;
        let commit = proof.commit;
        if revision > commit {
            return Err(Status::out_of_range(format!(
                "revision {revision} is not committed; the last one is {commit}"
            )));
        }
        let patience = Duration::from_secs(5);
        self.ground.wait_applied(commit, patience).await.map_err(crate::status::status)?;
        // Changes are tracked before events are published. If the feed has reached the commit, catching up
        // therefore sees every row change up to it. Reading a thousand rows for each fence would delay its
        // events.
        let published = self.feed.revision() >= commit;
        let covered = self.with(|account| {
            account.leases.led(proof);
            match published && account.leases.settled() {
                true => account.leases.forget_removed(moment()),
                false => self.read_rows(account)?,
            }
            Ok::<_, Error>(account.leases.covers(revision))
        })?;
        // Fails if the proof and the lease table are from different terms.
        covered.map_err(crate::status::status)?.then_some(()).ok_or_else(moved)
    }

    /// The length of a lease.
    pub(crate) fn lease(&self) -> Duration {
        self.account.lock().settings.lease
    }

    /// Returns the rotation interval of ticket keys.
    pub(super) fn ticket_rotation(&self) -> Duration {
        self.account.lock().settings.ticket_rotation
    }

    /// Catches up with the state even without a request, because past settings bound current leases.
    pub(crate) fn refresh(&self) {
        _ = self.with(|_| ());
    }
}

fn acknowledge(
    account: &mut Account,
    ack: peer_message::Acknowledgement,
    heard: &mut Heard,
) -> Result<(), Status> {
    account.leases.term().ok_or_else(not_leading)?;
    let cut = |cut: peer_message::Cut| Cut {
        revision: cut.revision,
        sessions: cut.sessions,
        gate: Duration::from_micros(cut.gate_micros),
    };
    let ack = Acknowledgement {
        node: ack.node,
        incarnation: incarnation(&ack.incarnation)?,
        revision: ack.revision,
        sessions: None,
        cuts: ack.cuts.into_iter().map(cut).collect(),
        farewell: ack.farewell,
    };
    heard.news |= account.leases.acknowledge(moment(), ack);
    Ok(())
}

fn incarnation(bytes: &[u8]) -> Result<IncarnationId, Status> {
    IncarnationId::try_from(bytes).map_err(|_| {
        Status::invalid_argument(format!("incarnation has {} bytes: it must have 16", bytes.len()))
    })
}

pub(super) fn moved() -> Status {
    Status::unavailable("the leader has changed")
}

pub(super) fn not_leading() -> Status {
    Status::failed_precondition("this replica is not the leader")
}

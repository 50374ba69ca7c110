//! Access control: decides which clients may be served and what they may do, and cuts those that are denied.

mod budgets;
mod command;
mod publisher;
mod rights;
mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use revoq_credentials::{
    AdmissionVerdict, AffectedPrincipals, Change, ExpiredLeaseConnectPolicy, Millis, Principal,
    RejectionCause, View,
};
use revoq_lease::{LeaseFreshness, LeaseState};
use revoq_mqtt::ClientId;
use tokio_util::sync::CancellationToken;

use crate::clock::{self, ClockReading};
use crate::gate::{DisconnectCause, DisconnectCounters};
use crate::history::{ClientHistory, RefusalLog};
use crate::lookup::{CredentialLookupClient, LookupError};
use crate::passwords::PasswordVerifier;
use crate::pool::Tenancy;
use crate::registry::{ConnectionRegistry, ConnectionSweepResult};
use budgets::DeviceBudgets;
pub(crate) use command::{DRAINED, NodeCommand, NodeCommandChannel};
pub(crate) use publisher::publisher_stamp;
pub(crate) use rights::{ClientRights, RightsUpdate, TopicTokenRestriction};
pub(crate) use usage::{CredentialUsageTracker, UsageReport};

/// The message that explains why a node beyond the mesh's limit rejects clients.
const MESH_FULL: &str = "the limit mesh_nodes_max of 255 broker nodes is reached: this node accepts no clients until another stops";

/// The view and its lease, by which clients are authorized, and the registry of their connections.
pub(crate) struct AccessControl {
    /// Only the watch driver replaces the view, and always before it sweeps the registry.
    pub(crate) view: Arc<ArcSwap<View>>,
    /// Follows the view.
    pub(crate) tenancy: Tenancy,
    /// How long the view may still be used.
    pub(crate) freshness: LeaseFreshness,
    pub(crate) registry: Arc<ConnectionRegistry>,
    pub(crate) lookups: CredentialLookupClient,
    pub(crate) usage: CredentialUsageTracker,
    pub(crate) passwords: PasswordVerifier,
    pub(crate) refusals: Arc<RefusalLog>,
    pub(crate) history: Arc<ClientHistory>,
    pub(crate) budgets: DeviceBudgets,
    /// The current drain or rebalance command.
    pub(crate) commands: NodeCommandChannel,
    cuts: DisconnectCounters,
    /// Cancelled when the node drains. Connections that have not been accepted yet then close immediately.
    pub(crate) stopping: CancellationToken,
    /// The node is about to drain. It still serves clients, but reports that it is not ready.
    is_leaving: AtomicBool,
    /// The cluster removed this node.
    is_removed: AtomicBool,
    /// The mesh has no room for this node, so its clients would miss the messages of other nodes.
    awaits_mesh: AtomicBool,
    /// The number of times that any tenant's policies or any device's labels have changed.
    policy_changes: AtomicU64,
}

impl AccessControl {
    /// Starts without a view, so all clients are rejected.
    pub(crate) fn new(
        registry: Arc<ConnectionRegistry>,
        lookups: CredentialLookupClient,
        usage: CredentialUsageTracker,
        passwords: PasswordVerifier,
        history: Arc<ClientHistory>,
        tenancy: Tenancy,
        cuts: DisconnectCounters,
    ) -> AccessControl {
        AccessControl {
            view: Arc::new(ArcSwap::from_pointee(View::new())),
            tenancy,
            freshness: LeaseFreshness::default(),
            registry,
            lookups,
            usage,
            passwords,
            refusals: Arc::new(RefusalLog::new(history.clone())),
            history,
            budgets: DeviceBudgets::new(),
            commands: NodeCommandChannel::new(),
            cuts,
            stopping: CancellationToken::new(),
            is_leaving: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            awaits_mesh: AtomicBool::new(false),
            policy_changes: AtomicU64::new(0),
        }
    }

    /// Returns whether the node's state and the age of its view allow it to accept a new client.
    pub(crate) fn accepts_new_clients(&self, now: ClockReading) -> bool {
        if self.stopping.is_cancelled()
            || self.is_removed.load(Ordering::SeqCst)
            || self.awaits_mesh()
            || self.commands.is_drained()
        {
            return false;
        }
        match self.freshness.state(now) {
            LeaseState::Fresh => true,
            LeaseState::Stale => self.view.load().settings().stale_new == ExpiredLeaseConnectPolicy::Serve,
            LeaseState::NotGranted | LeaseState::Lapsed => false,
        }
    }

    /// Returns whether packets must no longer be processed, because the grace period has expired or the node
    /// was removed.
    #[inline]
    pub(crate) fn is_lapsed(&self, now: ClockReading) -> bool {
        self.freshness.state(now) == LeaseState::Lapsed || self.is_removed.load(Ordering::SeqCst)
    }

    /// Returns whether the node has begun to shut down.
    pub(crate) fn is_leaving(&self) -> bool {
        self.stopping.is_cancelled() || self.is_leaving.load(Ordering::Relaxed)
    }

    /// Returns why clients should use another node, or `None` if the view is fresh and the node is running.
    pub(crate) fn not_ready_reason(&self) -> Option<&'static str> {
        if self.is_leaving() {
            return Some("the node is shutting down");
        }
        if self.is_removed.load(Ordering::SeqCst) {
            return Some("the node was removed from the cluster");
        }
        match self.freshness.state(clock::now()) {
            LeaseState::NotGranted => Some("no view yet: the control plane has not granted a lease"),
            LeaseState::Stale => {
                Some("the view is stale: the lease expired, and the grace period is running")
            }
            LeaseState::Lapsed => Some("the view is stale: grace period expired, all sessions are closed"),
            LeaseState::Fresh => self.awaits_mesh().then_some(MESH_FULL),
        }
    }

    /// Installs the view that all later verdicts use. The sweep that follows finds the connections that were
    /// evaluated against the previous view.
    pub(crate) fn publish(&self, view: View) {
        self.freshness.set_grace(clock::now(), view.settings().stale_grace);
        if let Some(pattern) = &view.settings().topic_token {
            self.history.add_token_pattern(pattern);
        }
        let before = self.view.load_full();
        let has_new_policies = !view.shares_policies(&before) || !view.shares_settings(&before);
        self.tenancy.set_tenants(view.tenant_count());
        self.view.store(Arc::new(view));
        if has_new_policies {
            // Nothing else is needed here: each client's rights and stamp are recomputed on its next action.
            self.policy_changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Makes the clients whose labels have changed look them up again, before their next action. This must
    /// precede the acknowledgement of the changes.
    pub(crate) fn record_label_changes<'a>(&self, changes: impl IntoIterator<Item = &'a Change>) {
        for change in changes {
            if let Change::Labels(change) = change {
                self.lookups.record_label_change(change);
                self.policy_changes.fetch_add(1, Ordering::SeqCst);
            }
        }
    }

    /// Returns the number of policy changes so far. Rights that were computed after reading this number are
    /// current until it changes.
    #[inline]
    pub(crate) fn policy_changes(&self) -> u64 {
        self.policy_changes.load(Ordering::SeqCst)
    }

    /// Computes a client's rights, and returns them with the policy change count that they reflect. `now` is
    /// boot time.
    pub(crate) async fn rights(
        &self,
        principal: &Principal,
        client_id: &ClientId,
        now: u64,
    ) -> Result<(ClientRights, u64), LookupError> {
        let mut rights = ClientRights::default();
        loop {
            let changes = self.policy_changes();
            if rights.renew(&self.view.load(), principal, client_id) != RightsUpdate::NeedDetails {
                return Ok((rights, changes));
            }
            rights.set_details(self.lookups.find_details(principal, now).await?);
        }
    }

    /// Shuts the gates of the affected connections that the current view denies. The caller acknowledges the
    /// change, then calls [`AccessControl::finish`].
    pub(crate) fn sweep(&self, affected: &[AffectedPrincipals]) -> ConnectionSweepResult {
        let view = self.view.load();
        let now = clock::now().millis();
        self.registry.sweep(affected, |principal| evaluate(&view, principal, now))
    }

    /// Counts the swept sessions, and wakes their tasks to close the connections.
    pub(crate) fn finish(&self, swept: ConnectionSweepResult) {
        for why in DisconnectCause::ALL {
            self.cuts.of(why).inc_by(swept.sessions_by(why));
        }
        self.registry.close(swept);
    }

    /// Closes every session, and returns how many there were. [`AccessControl::accepts_new_clients`] decides
    /// whether clients may reconnect.
    pub(crate) fn shut_all(&self, why: DisconnectCause) -> u64 {
        let swept = self.registry.shut_all(why);
        let sessions = swept.sessions;
        self.finish(swept);
        sessions
    }

    pub(crate) fn awaits_mesh(&self) -> bool {
        self.awaits_mesh.load(Ordering::SeqCst)
    }

    /// Starts or stops waiting for room in the mesh. Waiting closes all sessions and rejects new clients.
    pub(crate) fn set_awaits_mesh(&self, is_waiting: bool) {
        match (self.awaits_mesh.swap(is_waiting, Ordering::SeqCst), is_waiting) {
            (false, true) => {
                let sessions = self.shut_all(DisconnectCause::Moved);
                tracing::error!(sessions, "{MESH_FULL}");
            }
            (true, false) => tracing::info!("this node has joined the mesh"),
            _ => {}
        }
    }

    /// Marks the node as not ready. It still accepts new clients.
    pub(crate) fn mark_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Disconnects up to `most` clients, so that they move to another node.
    pub(crate) fn disconnect_some(&self, most: usize, why: DisconnectCause) {
        self.finish(self.registry.shut_some(most, why));
    }

    /// Disconnects the given connections, if they are still open.
    pub(crate) fn disconnect_these(&self, connections: &[u64], why: DisconnectCause) {
        self.finish(self.registry.shut_these(connections, why));
    }

    /// Stops accepting clients and closes all sessions. Returns how many there were.
    pub(crate) fn drain(&self) -> u64 {
        self.stopping.cancel();
        self.shut_all(DisconnectCause::Draining)
    }

    /// Closes all sessions after the cluster has removed this node, whose view can no longer be trusted.
    pub(crate) fn remove(&self) -> u64 {
        self.is_removed.store(true, Ordering::SeqCst);
        self.shut_all(DisconnectCause::Lapsed)
    }
}

/// Evaluates a principal against the view. Returns the cause for shutting its gate, or `None` if it is
/// allowed.
pub(crate) fn evaluate(view: &View, principal: &Principal, now: Millis) -> Option<DisconnectCause> {
    match view.verdict(principal, now) {
        AdmissionVerdict::Allow => None,
        AdmissionVerdict::Deny(RejectionCause::Expired | RejectionCause::TokenExpired) => {
            Some(DisconnectCause::Expired)
        }
        AdmissionVerdict::Deny(RejectionCause::CertificateRequired) => {
            Some(DisconnectCause::CertificateRequired)
        }
        AdmissionVerdict::Deny(RejectionCause::CredentialRequired) => {
            Some(DisconnectCause::CredentialRequired)
        }
        AdmissionVerdict::Deny(_) => Some(DisconnectCause::Denied),
    }
}

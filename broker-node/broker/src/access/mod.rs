//! Access control: decides which clients may be served, and tracks those that are connected.

mod gate;
mod lookup;
mod order;
mod proofs;
mod refusals;
mod registry;
mod rights;
mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use revoq_credentials::{Affected, Cause, Millis, Principal, StaleNew, Verdict, View};
use revoq_lease::{Freshness, Permitted};
use revoq_mqtt::ClientId;
use tokio_util::sync::CancellationToken;

use crate::clock::{self, Now};
pub(crate) use gate::{Cuts, Shut};
pub(crate) use lookup::{Details, Found, FoundPassword, KnownPassword, KnownToken, LookUps, NoAnswer, User};
pub(crate) use order::{DRAINED, Order, Orders};
pub(crate) use proofs::{Proof, Proofs};
pub(crate) use refusals::{Refusal, Refusals};
pub(crate) use registry::{Entry, NewEntry, Posted, Registered, Registry, Swept, Transport};
pub(crate) use rights::{Renewed, Rights};
pub(crate) use usage::Usage;

/// The view and its lease, by which clients are authorized, and the registry of their connections.
pub(crate) struct Access {
    /// Only the watch driver replaces the view, and always before it sweeps the registry.
    pub(crate) view: Arc<ArcSwap<View>>,
    /// How long the view may still be used.
    pub(crate) freshness: Freshness,
    pub(crate) registry: Arc<Registry>,
    pub(crate) lookups: LookUps,
    pub(crate) usage: Usage,
    pub(crate) proofs: Proofs,
    pub(crate) refusals: Arc<Refusals>,
    /// The current drain or rebalance command.
    pub(crate) orders: Orders,
    cuts: Cuts,
    /// Cancelled when the node drains. Connections that have not been accepted yet then close immediately.
    pub(crate) stopping: CancellationToken,
    /// The node is about to drain. It still serves clients, but reports that it is not ready.
    is_leaving: AtomicBool,
    /// The cluster removed this node.
    is_removed: AtomicBool,
    /// The number of times that any tenant's policies have changed.
    policy_changes: AtomicU64,
}

impl Access {
    /// Starts without a view, so all clients are rejected.
    pub(crate) fn new(lookups: LookUps, usage: Usage, proofs: Proofs, cuts: Cuts) -> Access {
        Access {
            view: Arc::new(ArcSwap::from_pointee(View::new())),
            freshness: Freshness::default(),
            registry: Registry::new(),
            lookups,
            usage,
            proofs,
            refusals: Arc::default(),
            orders: Orders::new(),
            cuts,
            stopping: CancellationToken::new(),
            is_leaving: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            policy_changes: AtomicU64::new(0),
        }
    }

    /// Returns whether the node's state and the age of its view allow it to accept a new client.
    pub(crate) fn serves_new(&self, now: Now) -> bool {
        if self.stopping.is_cancelled() || self.is_removed.load(Ordering::SeqCst) || self.orders.is_drained()
        {
            return false;
        }
        match self.freshness.permitted(now) {
            Permitted::Fresh => true,
            Permitted::Stale => self.view.load().settings().stale_new == StaleNew::Serve,
            Permitted::Never | Permitted::Lapsed => false,
        }
    }

    /// Returns whether packets must no longer be processed, because the grace period has expired or the node
    /// was removed.
    #[inline]
    pub(crate) fn is_lapsed(&self, now: Now) -> bool {
        self.freshness.permitted(now) == Permitted::Lapsed || self.is_removed.load(Ordering::SeqCst)
    }

    /// Returns why clients should use another node, or `None` if the view is fresh and the node is running.
    pub(crate) fn unready(&self) -> Option<&'static str> {
        if self.stopping.is_cancelled() || self.is_leaving.load(Ordering::Relaxed) {
            return Some("the node is shutting down");
        }
        if self.is_removed.load(Ordering::SeqCst) {
            return Some("the node was removed from the cluster");
        }
        match self.freshness.permitted(clock::now()) {
            Permitted::Never => Some("no view yet: the control plane has not granted a lease"),
            Permitted::Stale => Some("the view is stale: the lease expired, and the grace period is running"),
            Permitted::Lapsed => Some("the view is stale: grace period expired, all sessions are closed"),
            Permitted::Fresh => None,
        }
    }

    /// Installs the view that all later verdicts use. The sweep that follows finds the connections that were
    /// evaluated against the previous view.
    pub(crate) fn publish(&self, view: View) {
        self.freshness.set_grace(view.settings().stale_grace);
        let has_new_policies = !view.shares_policies(&self.view.load());
        self.view.store(Arc::new(view));
        if has_new_policies {
            // Nothing else is needed here: each client's rights are recomputed on its next action.
            self.policy_changes.fetch_add(1, Ordering::SeqCst);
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
    ) -> Result<(Rights, u64), NoAnswer> {
        let mut rights = Rights::default();
        loop {
            let changes = self.policy_changes();
            if rights.renew(&self.view.load(), principal, client_id) != Renewed::NeedDetails {
                return Ok((rights, changes));
            }
            rights.know(self.lookups.find_details(principal, now).await?);
        }
    }

    /// Shuts the gates of the affected connections that the current view denies. The caller acknowledges the
    /// change, then calls [`AccessControl::finish`].
    pub(crate) fn sweep(&self, affected: &[Affected]) -> Swept {
        let (view, now) = (self.view.load(), clock::now().millis());
        self.registry.sweep(affected, |principal| judge(&view, principal, now))
    }

    /// Counts the swept sessions, and wakes their tasks to close the connections.
    pub(crate) fn finish(&self, swept: Swept) {
        for why in Shut::ALL {
            self.cuts.of(why).inc_by(swept.sessions_by(why));
        }
        swept.wake();
    }

    /// Closes every session, and returns how many there were. [`AccessControl::accepts_new_clients`] decides
    /// whether clients may reconnect.
    pub(crate) fn shut_all(&self, why: Shut) -> u64 {
        let swept = self.registry.shut_all(why);
        let sessions = swept.sessions;
        self.finish(swept);
        sessions
    }

    /// Marks the node as not ready. It still accepts new clients.
    pub(crate) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// Disconnects up to `most` clients, so that they move to another node.
    pub(crate) fn send_away(&self, most: usize, why: Shut) {
        self.finish(self.registry.shut_some(most, why));
    }

    /// Disconnects the given connections, if they are still open.
    pub(crate) fn send_these_away(&self, connections: &[u64], why: Shut) {
        self.finish(self.registry.shut_these(connections, why));
    }

    /// Stops accepting clients and closes all sessions. Returns how many there were.
    pub(crate) fn drain(&self) -> u64 {
        self.stopping.cancel();
        self.shut_all(Shut::Draining)
    }

    /// Closes all sessions after the cluster has removed this node, whose view can no longer be trusted.
    pub(crate) fn remove(&self) -> u64 {
        self.is_removed.store(true, Ordering::SeqCst);
        self.shut_all(Shut::Lapsed)
    }
}

/// Evaluates a principal against the view. Returns the cause for shutting its gate, or `None` if it is
/// allowed.
fn judge(view: &View, principal: &Principal, now: Millis) -> Option<Shut> {
    match view.verdict(principal, now) {
        Verdict::Allow => None,
        Verdict::Deny(Cause::Expired | Cause::TokenExpired) => Some(Shut::Expired),
        Verdict::Deny(Cause::CertificateRequired) => Some(Shut::CertificateRequired),
        Verdict::Deny(Cause::CredentialRequired) => Some(Shut::CredentialRequired),
        Verdict::Deny(_) => Some(Shut::Denied),
    }
}

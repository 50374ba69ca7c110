//! Authorizes wills when they fire on this node.
//!
//! The view decides, as it does for a PUBLISH. A fence completes without this node only after its lease and
//! grace period have expired, so until then the view is no older than any completed fence.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use revoq_credentials::admission::will::{self, WillDenial};
use revoq_credentials::settings::table;
use revoq_credentials::{Principal, State, TenantName, View};
use revoq_message_log::WillAuthorization;
use revoq_mqtt::ClientId;
use revoq_session::Message;
use tokio::sync::Notify;

use super::ClientSubscriptions;
use crate::access::{AccessControl, ClientRights, RightsUpdate, publisher_stamp};
use crate::clock::{self, ClusterEpoch};
use crate::log_client::{LogClock, SessionClaim, WillReport};
use crate::lookup::ClientDetails;
use crate::metrics::Metrics;
use crate::registry::ConnectionEntry;
use crate::router::{PublisherIdentity, TenantRouter};

/// The delay between attempts to decide the postponed wills.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of concurrent lookups for postponed wills.
const LOOKUPS_MAX: usize = 16;

type WillKey = (TenantName, ClientId);

/// Publishes or drops the wills of sessions that this node stores, and checks those that the message log
/// stores.
pub(super) struct WillDispatcher {
    access: Arc<AccessControl>,
    epoch: ClusterEpoch,
    metrics: Arc<Metrics>,
    /// Wills waiting for a lease or a lookup. Each client id has at most one postponed will. Clients that
    /// would add more wills cannot connect meanwhile, so the connection and session limits bound the size of
    /// this map.
    postponed: Mutex<HashMap<WillKey, FiredWill>>,
    /// Written under the `postponed` lock. Lets CONNECT skip that lock when nothing is postponed.
    has_postponed: AtomicBool,
    wake: Notify,
}

/// A will that is due, and the client that set it.
pub(crate) struct FiredWill {
    principal: Principal,
    client_id: ClientId,
    rights: ClientRights,
    tenant_router: Arc<TenantRouter>,
    publisher: PublisherIdentity,
    message: Arc<Message>,
}

/// The result of a lookup. The will may have another principal by the time it arrives.
struct FoundDetails {
    principal: Principal,
    details: Arc<ClientDetails>,
}

/// Why a will cannot be decided yet.
enum WillPostponeReason {
    Lease,
    Details,
}

impl FiredWill {
    pub(super) fn new(
        principal: &Principal,
        client_id: &ClientId,
        subscriptions: &ClientSubscriptions,
        message: Arc<Message>,
    ) -> FiredWill {
        FiredWill {
            principal: principal.clone(),
            client_id: client_id.clone(),
            rights: subscriptions.rights.clone(),
            tenant_router: subscriptions.tenant_router().clone(),
            publisher: subscriptions.publisher(),
            message,
        }
    }

    /// Fails with [`WillDenial::Undecidable`] if the policies need client details that have not been looked
    /// up.
    fn authorize(&mut self, view: &View) -> Result<(), WillDenial> {
        let verdict = view.verdict(&self.principal, clock::now().millis());
        let client = Some(will::WillOwner { id: self.client_id.as_str(), verdict });
        will::check(view, &self.principal.tenant, self.message.topic(), client)?;
        if self.rights.renew(view, &self.principal, &self.client_id) == RightsUpdate::NeedDetails {
            return Err(WillDenial::Undecidable);
        }
        if !self.rights.may_publish(&self.message) {
            self.tenant_router.metrics().denials.publish.inc();
            return Err(WillDenial::Policy);
        }
        Ok(())
    }

    /// Publishes the will. Its expiry interval starts now (MQTT 5.0 section 3.1.3.2.4).
    fn publish(&self, view: &View, epoch: &ClusterEpoch) {
        let now = clock::now();
        let mut message = self.message.received_at(clock::tick(now));
        if let Some(mut stamp) = publisher_stamp(view, &self.principal, &self.client_id) {
            stamp.apply(&mut message, epoch.time_ms(now));
        }
        let message = Arc::new(message);
        self.tenant_router.copy_to_taps(&message, Some((self.principal.device.as_ref(), &self.client_id)));
        self.tenant_router.stats.count_submitted(&message);
        self.tenant_router.publish(&message, self.publisher);
    }
}

impl WillDispatcher {
    pub(super) fn new(
        access: Arc<AccessControl>,
        epoch: ClusterEpoch,
        metrics: Arc<Metrics>,
    ) -> WillDispatcher {
        let (postponed, has_postponed, wake) = Default::default();
        WillDispatcher { access, epoch, metrics, postponed, has_postponed, wake }
    }

    /// Publishes or drops a will, as soon as it can be decided.
    pub(super) fn fire(&self, mut will: FiredWill) {
        if self.decide(&mut will).is_ok() {
            return;
        }
        // The client's router slot may belong to another client by the time the will is published.
        will.publisher.target = None;
        let mut postponed = self.postponed.lock();
        if postponed.insert((will.principal.tenant.clone(), will.client_id.clone()), will).is_some() {
            self.metrics.dropped_wills(WillDenial::Undecidable).inc();
        }
        self.has_postponed.store(true, Ordering::SeqCst);
        self.wake.notify_one();
    }

    /// Builds the report on a will for the message log when its connection ends. The leader decides every
    /// delayed will, every will that must name its publisher, and any will that this node cannot decide.
    ///
    /// An authorization ends with the lease, and the report may wait for longer. A will that is allowed is therefore
    /// authorized again when the report is sent.
    pub(super) fn report(
        self: &Arc<WillDispatcher>,
        mut will: FiredWill,
        is_delayed: bool,
        claim: &mut SessionClaim,
    ) -> WillReport {
        let report = self.check(&mut will, is_delayed, claim.log_client().clock());
        if !report.is_void {
            let wills = self.clone();
            claim.check_will_again(Box::new(move |log| wills.check(&mut will, is_delayed, log)));
        }
        report
    }

    fn check(&self, will: &mut FiredWill, is_delayed: bool, log: LogClock) -> WillReport {
        let now = clock::now();
        let is_lapsed = self.access.is_lapsed(now);
        let lease_left = self.access.freshness.remaining_ms(now);
        let until = log.time_after(Duration::from_millis(lease_left)).filter(|_| !is_lapsed);
        let view = self.access.view.load();
        match will.authorize(&view) {
            Ok(()) => {
                let until = until.filter(|_| !view.is_on(&table::PUBLISHER_IDENTITY, &will.principal.tenant));
                let check = until.map_or(WillAuthorization::Deferred, WillAuthorization::AuthorizedUntil);
                WillReport { is_void: false, check: Some(check) }
            }
            Err(denial) if is_delayed || is_lapsed || denial == WillDenial::Undecidable => {
                WillReport { is_void: true, check: Some(WillAuthorization::Deferred) }
            }
            Err(denial) => {
                self.metrics.dropped_wills(denial).inc();
                WillReport::VOID
            }
        }
    }

    /// Decides or drops the postponed will of a client id that is claimed again. The will must not be
    /// published after the new connection's messages.
    pub(super) async fn resolve_postponed(&self, entry: &ConnectionEntry) {
        if self.has_postponed.load(Ordering::SeqCst) {
            let key = (entry.tenant.clone(), entry.client_id.clone());
            // Boxed, so that it does not enlarge the future of every connection.
            Box::pin(self.retry(&key)).await;
            self.drop_postponed(&key);
        }
    }

    /// Retries postponed wills. Never returns.
    pub(super) async fn run(&self) {
        loop {
            let keys: Vec<WillKey> = {
                let postponed = self.postponed.lock();
                self.has_postponed.store(!postponed.is_empty(), Ordering::SeqCst);
                postponed.keys().cloned().collect()
            };
            if keys.is_empty() {
                self.wake.notified().await;
                continue;
            }
            let retry = |key: WillKey| async move { self.retry(&key).await };
            futures_util::stream::iter(keys).for_each_concurrent(LOOKUPS_MAX, retry).await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn decide(&self, will: &mut FiredWill) -> Result<(), WillPostponeReason> {
        // Check the lease before reading the view: the process may be paused in between.
        if self.access.is_lapsed(clock::now()) {
            return Err(WillPostponeReason::Lease);
        }
        let view = self.access.view.load();
        match will.authorize(&view) {
            Ok(()) => will.publish(&view, &self.epoch),
            Err(WillDenial::Undecidable) => return Err(WillPostponeReason::Details),
            Err(denial) => _ = self.metrics.dropped_wills(denial).inc(),
        }
        Ok(())
    }

    async fn retry(&self, key: &WillKey) {
        let Some(principal) = self.decide_postponed(key, None) else { return };
        let Ok(details) = self.access.lookups.find_details(&principal, clock::now().boot).await else {
            return;
        };
        if may_lack_labels(&self.access.view.load(), &principal, &details) {
            return self.drop_postponed(key);
        }
        self.decide_postponed(key, Some(FoundDetails { principal, details }));
    }

    /// Returns the principal whose details are needed, if any are.
    fn decide_postponed(&self, key: &WillKey, found: Option<FoundDetails>) -> Option<Principal> {
        let mut postponed = self.postponed.lock();
        let will = postponed.get_mut(key)?;
        if let Some(found) = found.filter(|found| found.principal == will.principal) {
            will.rights.set_details(found.details);
        }
        match self.decide(will) {
            Ok(()) => _ = postponed.remove(key),
            Err(WillPostponeReason::Lease) => {}
            Err(WillPostponeReason::Details) => return Some(will.principal.clone()),
        }
        None
    }

    fn drop_postponed(&self, key: &WillKey) {
        if self.postponed.lock().remove(key).is_some() {
            self.metrics.dropped_wills(WillDenial::Undecidable).inc();
        }
    }
}

/// Whether looked-up details may lack the device's labels, because the device was deleted or its password was
/// replaced.
fn may_lack_labels(view: &View, principal: &Principal, details: &ClientDetails) -> bool {
    let mut denials = principal.fingerprints().filter_map(|fingerprint| view.denied(&fingerprint));
    denials.any(|denial| denial.state == State::Deleted || details.is_empty())
}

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
use revoq_credentials::will::{self, WillDenial};
use revoq_credentials::{Principal, State, TenantName, Verdict, View};
use revoq_message_log::WillCheck;
use revoq_mqtt::ClientId;
use revoq_session::Message;
use tokio::sync::Notify;

use crate::access::{Access, Details, Entry, Renewed, Rights};
use crate::clock;
use crate::messages::shard::{Shard, WillReport};
use crate::messages::{Publisher, Space, Subscriptions};
use crate::metrics::Metrics;

/// The delay between attempts to decide the postponed wills.
const RETRY: Duration = Duration::from_millis(200);
/// The maximum number of concurrent lookups for postponed wills.
const LOOKUPS_MAX: usize = 16;

type Key = (TenantName, ClientId);

/// Publishes or drops the wills of sessions that this node stores, and checks those that the message log
/// stores.
pub(super) struct Wills {
    access: Arc<Access>,
    metrics: Arc<Metrics>,
    /// Wills waiting for a lease or a lookup. A client id has at most one, and clients that would add more
    /// cannot connect meanwhile, so the connection and session limits bound this map.
    postponed: Mutex<HashMap<Key, FiredWill>>,
    /// Written under the `postponed` lock. Lets CONNECT skip that lock when nothing is postponed.
    has_postponed: AtomicBool,
    wake: Notify,
}

/// A will that is due, and the client that set it.
pub(crate) struct FiredWill {
    principal: Principal,
    client_id: ClientId,
    rights: Rights,
    space: Arc<Space>,
    publisher: Publisher,
    message: Arc<Message>,
}

/// Why a will cannot be decided yet.
enum Wait {
    Lease,
    Details,
}

impl FiredWill {
    pub(super) fn new(
        (principal, client_id): (&Principal, &ClientId),
        subscriptions: &Subscriptions,
        message: Arc<Message>,
    ) -> FiredWill {
        FiredWill {
            principal: principal.clone(),
            client_id: client_id.clone(),
            rights: subscriptions.rights.clone(),
            space: subscriptions.space().clone(),
            publisher: subscriptions.publisher(),
            message,
        }
    }

    /// Fails with [`WillDenial::Undecidable`] if the policies need client details that have not been looked
    /// up.
    fn authorize(&mut self, view: &View) -> Result<(), WillDenial> {
        let is_admitted = view.verdict(&self.principal, clock::now().millis()) == Verdict::Allow;
        let client = Some((self.client_id.as_str(), is_admitted));
        will::check(view, &self.principal.tenant, self.message.topic(), client)?;
        if self.rights.renew(view, &self.principal, &self.client_id) == Renewed::NeedDetails {
            return Err(WillDenial::Undecidable);
        }
        if !self.rights.may_publish(&self.message) {
            self.space.count_denied_publish();
            return Err(WillDenial::Policy);
        }
        Ok(())
    }

    /// Publishes the will. Its expiry interval starts now (MQTT 5.0 section 3.1.3.2.4).
    fn publish(&self) {
        let message = Arc::new(self.message.received_at(clock::tick(clock::now())));
        self.space.show(&message, Some((&self.principal, &self.client_id)));
        self.space.publish(&message, self.publisher);
    }
}

impl Wills {
    pub(super) fn new(access: Arc<Access>, metrics: Arc<Metrics>) -> Wills {
        let (postponed, has_postponed, wake) = Default::default();
        Wills { access, metrics, postponed, has_postponed, wake }
    }

    /// Publishes or drops a will, as soon as it can be decided.
    pub(super) fn fire(&self, mut will: FiredWill) {
        if self.decide(&mut will).is_ok() {
            return;
        }
        // Its router slot may belong to another client by then.
        will.publisher.target = None;
        let mut postponed = self.postponed.lock();
        if postponed.insert((will.principal.tenant.clone(), will.client_id.clone()), will).is_some() {
            self.metrics.dropped_wills(WillDenial::Undecidable).inc();
        }
        self.has_postponed.store(true, Ordering::SeqCst);
        self.wake.notify_one();
    }

    /// Builds the report on a will for the message log when its connection ends. The leader decides every
    /// delayed will, and any will that this node cannot decide.
    pub(super) fn report(&self, mut will: FiredWill, is_delayed: bool, log: &Shard) -> WillReport {
        let now = clock::now();
        let (is_lapsed, lease_left) = (self.access.is_lapsed(now), self.access.freshness.left(now));
        let until = log.time_after(Duration::from_millis(lease_left)).filter(|_| !is_lapsed);
        match will.authorize(&self.access.view.load()) {
            Ok(()) => {
                let check = until.map_or(WillCheck::Deferred, WillCheck::AuthorizedUntil);
                WillReport { is_void: false, check: Some(check) }
            }
            Err(denial) if is_delayed || is_lapsed || denial == WillDenial::Undecidable => {
                WillReport { is_void: true, check: Some(WillCheck::Deferred) }
            }
            Err(denial) => {
                self.metrics.dropped_wills(denial).inc();
                WillReport::VOID
            }
        }
    }

    /// Decides or drops the postponed will of a client id that is claimed again. The will must not be
    /// published after the new connection's messages.
    pub(super) async fn settle(&self, entry: &Entry) {
        if self.has_postponed.load(Ordering::SeqCst) {
            let key = (entry.principal.tenant.clone(), entry.client_id.clone());
            // Boxed, so that it does not enlarge the future of every connection.
            Box::pin(self.retry(&key)).await;
            self.give_up(&key);
        }
    }

    /// Retries postponed wills. Never returns.
    pub(super) async fn run(&self) {
        loop {
            let keys: Vec<Key> = {
                let postponed = self.postponed.lock();
                self.has_postponed.store(!postponed.is_empty(), Ordering::SeqCst);
                postponed.keys().cloned().collect()
            };
            if keys.is_empty() {
                self.wake.notified().await;
                continue;
            }
            let retry = |key: Key| async move { self.retry(&key).await };
            futures_util::stream::iter(keys).for_each_concurrent(LOOKUPS_MAX, retry).await;
            tokio::time::sleep(RETRY).await;
        }
    }

    fn decide(&self, will: &mut FiredWill) -> Result<(), Wait> {
        // Check the lease before reading the view: the process may be paused in between.
        if self.access.is_lapsed(clock::now()) {
            return Err(Wait::Lease);
        }
        match will.authorize(&self.access.view.load()) {
            Ok(()) => will.publish(),
            Err(WillDenial::Undecidable) => return Err(Wait::Details),
            Err(denial) => _ = self.metrics.dropped_wills(denial).inc(),
        }
        Ok(())
    }

    async fn retry(&self, key: &Key) {
        let Some(principal) = self.decide_postponed(key, None) else { return };
        let Ok(details) = self.access.lookups.find_details(&principal, clock::now().boot).await else {
            return;
        };
        if is_forgotten(&self.access.view.load(), &principal, &details) {
            return self.give_up(key);
        }
        self.decide_postponed(key, Some((&principal, details)));
    }

    /// Returns the principal whose details are needed, if any are.
    fn decide_postponed(&self, key: &Key, found: Option<(&Principal, Arc<Details>)>) -> Option<Principal> {
        let mut postponed = self.postponed.lock();
        let will = postponed.get_mut(key)?;
        if let Some((_, details)) = found.filter(|(principal, _)| **principal == will.principal) {
            will.rights.know(details);
        }
        match self.decide(will) {
            Ok(()) => _ = postponed.remove(key),
            Err(Wait::Lease) => {}
            Err(Wait::Details) => return Some(will.principal.clone()),
        }
        None
    }

    fn give_up(&self, key: &Key) {
        if self.postponed.lock().remove(key).is_some() {
            self.metrics.dropped_wills(WillDenial::Undecidable).inc();
        }
    }
}

/// Whether looked-up details may lack the device's labels, because it was deleted or its password was
/// replaced.
fn is_forgotten(view: &View, principal: &Principal, details: &Details) -> bool {
    let mut denials = principal.fingerprints().filter_map(|fingerprint| view.denied(&fingerprint));
    denials.any(|denial| denial.state == State::Deleted || *details == Details::default())
}

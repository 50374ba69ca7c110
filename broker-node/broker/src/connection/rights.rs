//! Keeps a client's rights in line with the policies. A policy change only increments a counter, which the
//! connection checks before each step.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use revoq_credentials::{Cause, CompiledPolicyRules, Principal};
use revoq_overload::Share;
use revoq_session::{Delivery, Session};

use super::{AcceptedClient, MqttConnection, MqttServer};
use crate::access::{ClientRights, RightsUpdate, publisher_stamp};
use crate::clock::{self, ClockReading};
use crate::gate::DisconnectCause;
use crate::history::Explanation;
use crate::lookup::ClientDetails;
use crate::registry::ConnectionEntry;

/// The delay between lookup retries. If the control plane stays unavailable, the lease and grace period
/// expire.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Looks up the client's details, retrying until it succeeds.
async fn look_up_details(server: Arc<MqttServer>, principal: Principal) -> Arc<ClientDetails> {
    loop {
        match server.access.lookups.find_details(&principal, clock::now().boot).await {
            Ok(details) => return details,
            Err(_) => tokio::time::sleep(LOOKUP_RETRY_DELAY).await,
        }
    }
}

impl MqttServer {
    /// Returns whether the policies deny a connection, and records why.
    pub(super) fn denies_connection(&self, entry: &ConnectionEntry, rights: &ClientRights) -> bool {
        let cause = if !rights.may_connect() {
            rights.denying_statement(CompiledPolicyRules::connect).unwrap_or_default()
        } else if !rights.allows_address(entry.address.ip()) {
            Explanation::new(
                Cause::LimitAddresses,
                format!("`limit addresses` excludes {}", entry.address.ip()),
            )
        } else {
            return false;
        };
        self.record_denial(entry, "connect", "", &cause);
        true
    }

    /// The node's own rates still apply to each connection. The next census enforces a lowered limit on connections.
    fn apply_limits(&self, entry: &ConnectionEntry, rights: &ClientRights, session: &mut Session) {
        let own = rights.limits.as_deref().cloned().unwrap_or_default();
        let device = entry.device.is_some().then_some(entry.key);
        session.set_publish_budget(self.access.budgets.find(Share::of(&entry.tenant), device, &own));
        *entry.details.lock() = rights.details();
        entry.activity.lock().connections_max = own.connections.unwrap_or(0);
        self.access.history.mark_changed(entry.key);
    }
}

impl MqttConnection {
    /// Returns whether the client's rights reflect the current policies.
    #[inline]
    fn is_current(&self) -> bool {
        self.accepted
            .as_ref()
            .is_none_or(|accepted| accepted.policy_version == self.server.access.policy_changes())
    }

    /// Brings the client's rights up to date. Returns `false` if that needs a control plane lookup, in which
    /// case the client is not served until the lookup completes.
    #[inline]
    pub(super) fn ensure_rights_current(&mut self, now: ClockReading) -> bool {
        self.is_current() || self.reevaluate_rights(now)
    }

    #[cold]
    fn reevaluate_rights(&mut self, now: ClockReading) -> bool {
        let access = &self.server.access;
        let changes = access.policy_changes();
        let Some(AcceptedClient { registered, subscriptions, policy_version, stamp, details_lookup, .. }) =
            &mut self.accepted
        else {
            return true;
        };
        let entry = registered.entry();
        *stamp = publisher_stamp(&access.view.load(), &entry.principal(), &entry.client_id);
        match subscriptions.renew(&access.view.load(), &entry.principal(), &entry.client_id) {
            RightsUpdate::Same => {
                *policy_version = changes;
                *entry.details.lock() = subscriptions.rights.details();
            }
            RightsUpdate::Changed => {
                *policy_version = changes;
                self.session.handle_topic_maps(subscriptions.rights.topic_maps().clone());
                self.withdraw_unauthorized(now);
            }
            RightsUpdate::TopicsRemapped => {
                *policy_version = changes;
                self.server.shut(entry, DisconnectCause::TopicMap);
                entry.gate.wake();
            }
            RightsUpdate::NeedDetails => {
                details_lookup.get_or_insert_with(|| {
                    look_up_details(self.server.clone(), Principal::clone(&entry.principal())).boxed()
                });
                return false;
            }
        }
        true
    }

    /// Waits for the pending details lookup, if any.
    pub(super) fn poll_details(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(AcceptedClient { subscriptions, details_lookup, .. }) = &mut self.accepted
            && let Some(lookup) = details_lookup
        {
            let details = ready!(lookup.poll_unpin(cx));
            subscriptions.rights.set_details(details);
            *details_lookup = None;
        }
        Poll::Ready(())
    }

    /// Returns whether a details lookup is pending.
    pub(super) fn awaits_details(&self) -> bool {
        self.accepted.as_ref().is_some_and(|accepted| accepted.details_lookup.is_some())
    }

    /// Applies the client's limits, and withdraws the subscriptions and messages that it is not authorized for.
    pub(super) fn withdraw_unauthorized(&mut self, now: ClockReading) {
        let Some(AcceptedClient { subscriptions, .. }) = &self.accepted else { return };
        let work = subscriptions.all().len() + self.session.queue_len();
        subscriptions.tenant_router().clone().run_step(work, || self.reauthorize(now));
    }

    fn reauthorize(&mut self, now: ClockReading) {
        let Some(AcceptedClient { registered, subscriptions, .. }) = &mut self.accepted else { return };
        let entry = registered.entry();
        if self.server.denies_connection(entry, &subscriptions.rights) {
            self.server.shut(entry, DisconnectCause::Policy);
            return entry.gate.wake();
        }
        self.server.apply_limits(entry, &subscriptions.rights, &mut self.session);
        if let Some(will) = self.session.will() {
            self.server.record_will_if_denied(entry, &subscriptions.rights, will);
        }
        for old in subscriptions.all() {
            self.server.record_if_denied(
                entry,
                &subscriptions.rights,
                &old.filter,
                old.terms.options.qos,
                false,
            );
        }
        // After this, no more messages arrive through the withdrawn subscriptions.
        let filters = subscriptions.remove_unauthorized();
        let may_receive = |delivery: &Delivery| subscriptions.rights.may_receive(delivery);
        let mut withdrawn = self.session.handle_withdrawn(clock::tick(now), &filters, &may_receive);
        withdrawn.extend(entry.mailbox.withdraw(may_receive));
        withdrawn.extend(subscriptions.withdraw_unauthorized());
        for delivery in &withdrawn {
            subscriptions.abandon(delivery);
        }
    }

    /// Passes deliveries to the session. The deliveries were taken from the mailbox before the check for
    /// policy changes, so a message published after a policy change is never evaluated against the old
    /// policies.
    pub(super) fn deliver_to_session(&mut self, now: ClockReading, deliveries: &mut Vec<Delivery>) {
        while !deliveries.is_empty() && !self.is_current() {
            // Put them back, so that they are re-evaluated with the rest of the mailbox.
            let Some(accepted) = &self.accepted else { return };
            accepted.registered.entry().mailbox.put_back(deliveries);
            if !self.ensure_rights_current(now) {
                return;
            }
            let Some(accepted) = &self.accepted else { return };
            accepted.registered.entry().mailbox.take(deliveries);
        }
        let Some(client) = &mut self.accepted else { return deliveries.clear() };
        for delivery in deliveries.drain(..) {
            client.subscriptions.deliver_live(&mut self.session, clock::tick(now), delivery);
        }
    }
}

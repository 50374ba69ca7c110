//! Keeps a client's rights in line with the policies. A policy change only increments a counter, which the
//! connection checks before each step.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use revoq_credentials::Principal;
use revoq_session::Delivery;

use super::{Attached, Connection, Server};
use crate::access::{Details, Renewed, Shut};
use crate::clock::{self, Now};

/// The delay between lookup retries. If the control plane stays unavailable, the lease and grace period
/// expire.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Looks up the client's details, retrying until it succeeds.
async fn ask(server: Arc<Server>, principal: Principal) -> Arc<Details> {
    loop {
        match server.access.lookups.find_details(&principal, clock::now().boot).await {
            Ok(details) => return details,
            Err(_) => tokio::time::sleep(ASK_AGAIN).await,
        }
    }
}

impl Connection {
    /// Returns whether the client's rights reflect the current policies.
    #[inline]
    fn is_current(&self) -> bool {
        self.attached.as_ref().is_none_or(|attached| attached.judged == self.server.access.policy_changes())
    }

    /// Brings the client's rights up to date. Returns `false` if that needs a control plane lookup, in which
    /// case the client is not served until the lookup completes.
    #[inline]
    pub(super) fn is_judged(&mut self, now: Now) -> bool {
        self.is_current() || self.judge(now)
    }

    #[cold]
    fn judge(&mut self, now: Now) -> bool {
        let access = &self.server.access;
        let changes = access.policy_changes();
        let Some(Attached { registered, subscriptions, judged, asked }) = &mut self.attached else {
            return true;
        };
        let entry = registered.entry();
        match subscriptions.renew(&access.view.load(), &entry.principal, &entry.client_id) {
            Renewed::Same => *judged = changes,
            Renewed::Changed => {
                *judged = changes;
                self.session.handle_topic_maps(subscriptions.rights.topic_maps().clone());
                self.narrow(now);
            }
            Renewed::Renamed => {
                *judged = changes;
                self.server.shut(entry, Shut::TopicMap);
            }
            Renewed::NeedDetails => {
                asked.get_or_insert_with(|| ask(self.server.clone(), entry.principal.clone()).boxed());
                return false;
            }
        }
        true
    }

    /// Waits for the pending details lookup, if any.
    pub(super) fn poll_details(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(Attached { subscriptions, asked, .. }) = &mut self.attached
            && let Some(answer) = asked
        {
            let details = ready!(answer.poll_unpin(cx));
            subscriptions.rights.know(details);
            *asked = None;
        }
        Poll::Ready(())
    }

    /// Returns whether a details lookup is pending.
    pub(super) fn awaits_details(&self) -> bool {
        self.attached.as_ref().is_some_and(|attached| attached.asked.is_some())
    }

    /// Withdraws the subscriptions and messages that the client is no longer authorized for.
    pub(super) fn narrow(&mut self, now: Now) {
        let Some(Attached { registered, subscriptions, .. }) = &mut self.attached else { return };
        if subscriptions.rights.are_unlimited() {
            return;
        }
        let entry = registered.entry();
        if !subscriptions.rights.may_connect() {
            return self.server.shut(entry, Shut::Policy);
        }
        // After this, no more messages arrive through the withdrawn subscriptions.
        let filters = subscriptions.narrow();
        let may_have = |delivery: &Delivery| subscriptions.rights.may_have(delivery);
        let mut taken = self.session.handle_withdrawn(clock::tick(now), &filters, &may_have);
        taken.extend(entry.mailbox.withdraw(may_have));
        if let Some(follower) = subscriptions.held.as_ref().and_then(|held| held.follower()) {
            follower.withdraw(may_have);
        }
        for delivery in &taken {
            subscriptions.give_up(delivery);
        }
    }

    /// Passes deliveries to the session. They were taken from the mailbox before the policy check, so a
    /// message published after a policy change is never evaluated against the old policies.
    pub(super) fn hand_over(&mut self, now: Now, deliveries: &mut Vec<Delivery>) {
        while !deliveries.is_empty() && !self.is_current() {
            // Put them back, so that they are re-evaluated with the rest of the mailbox.
            let Some(attached) = &self.attached else { return };
            attached.registered.entry().mailbox.put_back(deliveries);
            if !self.is_judged(now) {
                return;
            }
            let Some(attached) = &self.attached else { return };
            attached.registered.entry().mailbox.take(deliveries);
        }
        for delivery in deliveries.drain(..) {
            if !self.is_in_order(&delivery) {
                continue;
            }
            self.session.handle_delivery(clock::tick(now), &delivery);
            if self.session.is_closed() {
                // The session's queue is full, so this message and all that follow are dropped.
                self.server.metrics.dropped.inc();
            }
        }
    }
}

//! Sessions stored in the message log. This node ensures that a client has one local connection, and the log
//! ensures that it has one in the whole cluster.

use std::sync::Arc;

use revoq_credentials::Keeping;
use revoq_session::{CloseReason, Delivery, SessionState};

use super::Sessions;
use super::store::Before;
use super::wills::FiredWill;
use crate::access::{Entry, Rights, Shut};
use crate::messages::Subscriptions;
use crate::messages::shard::{Continued, Held, NotHeld, WillReport, Wish};
use crate::messages::subscriptions::is_touched;

impl Sessions {
    /// Called when the settings may have changed. If sessions are replicated, connects to the log before the
    /// first client arrives.
    pub(crate) fn prepare(&self) {
        if self.view.load().settings().sessions == Keeping::Replicated {
            self.shard.begin_to_listen();
        }
    }

    /// Like [`Sessions::claim`], for replicated sessions. Ends any session that this node stored locally.
    pub(crate) async fn claim_logged(
        &self,
        entry: &Arc<Entry>,
        wish: Wish,
        rights: Rights,
    ) -> Result<(Subscriptions, Option<Box<SessionState>>), NotHeld> {
        let claimed = self.store.claim(entry, true).await.map_err(|_| NotHeld::Busy)?;
        if claimed.took_over {
            self.metrics.cuts.of(Shut::TakenOver).inc();
        }
        match claimed.before {
            Before::Resumed(away) | Before::Ended(away) => away.end(&self.wills),
            Before::Nothing => {}
        }
        self.wills.settle(entry).await;
        let begun = self.begin(entry, wish, rights).await;
        if begun.is_err() {
            self.store.release(entry);
        }
        begun
    }

    async fn begin(
        &self,
        entry: &Arc<Entry>,
        mut wish: Wish,
        rights: Rights,
    ) -> Result<(Subscriptions, Option<Box<SessionState>>), NotHeld> {
        let mut held = self.shard.claim(entry, &wish).await?;
        let mut continued = held.begin().await?;
        // The client's topic maps may have changed while it was offline.
        let names = rights.topic_maps();
        let is_renamed = |(subscribed, _): &Continued| {
            subscribed.iter().any(|of| is_touched((&of.filter, &of.terms), names, names))
        };
        if continued.as_ref().is_some_and(is_renamed) {
            held.end(0, WillReport::VOID, 0);
            wish.clean_start = true;
            held = self.shard.claim(entry, &wish).await?;
            continued = held.begin().await?;
        }
        let space = self.router.space(&entry.principal.tenant);
        let mut subscriptions = Subscriptions::new(space, &entry.client_id, rights);
        subscriptions.held = Some(Box::new(held));
        let Some((subscribed, state)) = continued else { return Ok((subscriptions, None)) };
        self.metrics.sessions_resumed.inc();
        if let Some(told) = subscriptions.restore(entry, subscribed) {
            told.await;
        }
        Ok((subscriptions, Some(state)))
    }

    /// Completes [`Sessions::detach`] for a replicated session. The log decides what happens to the session
    /// and the will. A session ends if its subscriptions have changed meaning.
    pub(super) fn detach_logged(
        &self,
        entry: &Arc<Entry>,
        subscriptions: Subscriptions,
        held: Held,
        reason: CloseReason,
        is_meaningless: bool,
    ) {
        let is_delayed = reason.will_delay_s > 0 && !is_meaningless;
        let will = reason.will.map_or(WillReport::VOID, |will| {
            let will = FiredWill::new((&entry.principal, &entry.client_id), &subscriptions, will);
            self.wills.report(will, is_delayed, &self.shard)
        });
        let (expiry_s, streams_opened) =
            reason.session.as_ref().map_or((0, 0), |state| (state.expiry_s(), state.streams_opened()));
        if let Some(state) = &reason.session {
            held.leave(state.unacknowledged());
        }
        held.end(if is_meaningless { 0 } else { expiry_s }, will, streams_opened);
        // Release only now, so that the next claim of this client id follows the detach in the log.
        self.store.release(entry);
        // The log redistributes its own queued messages to other members. These came through broker nodes.
        let waiting = reason.session.into_iter().flat_map(|state| state.into_transferable());
        let unread = entry.mailbox.close();
        let transferable: Vec<Delivery> =
            reason.transferable.into_iter().chain(waiting).chain(unread).collect();
        subscriptions.end(transferable);
    }
}

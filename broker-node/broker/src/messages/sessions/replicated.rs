//! Sessions stored in the message log. This node ensures that a client has one local connection, and the log
//! ensures that it has one in the whole cluster.

use std::sync::Arc;

use revoq_credentials::SessionStorageMode;
use revoq_session::{CloseReason, Delivery, SessionState};

use super::SessionManager;
use super::store::PreviousSession;
use super::wills::FiredWill;
use crate::access::{ClientRights, ConnectionEntry, DisconnectCause};
use crate::messages::ClientSubscriptions;
use crate::messages::log_client::{ClaimError, ClaimRequest, ResumedSession, SessionClaim, WillReport};
use crate::messages::subscriptions::is_remapped;

impl SessionManager {
    /// Called when the settings may have changed. If sessions are replicated, connects to the log before the
    /// first client arrives.
    pub(crate) fn prepare(&self) {
        if self.view.load().settings().sessions == SessionStorageMode::Replicated {
            self.log_client.ensure_started();
        }
    }

    /// Like [`SessionManager::claim`], for replicated sessions. Ends any session that this node stored locally.
    pub(crate) async fn claim_replicated(
        &self,
        entry: &Arc<ConnectionEntry>,
        request: ClaimRequest,
        rights: ClientRights,
    ) -> Result<(ClientSubscriptions, Option<Box<SessionState>>), ClaimError> {
        let claimed = self.store.claim(entry, true).await.map_err(|_| ClaimError::Busy)?;
        if claimed.took_over {
            self.metrics.cuts.of(DisconnectCause::TakenOver).inc();
        }
        match claimed.previous {
            PreviousSession::Resumed(offline) | PreviousSession::Ended(offline) => offline.end(&self.wills),
            PreviousSession::Nothing => {}
        }
        self.wills.resolve_postponed(entry).await;
        let result = self.claim_in_log(entry, request, rights).await;
        if result.is_err() {
            self.store.release(entry);
        }
        result
    }

    async fn claim_in_log(
        &self,
        entry: &Arc<ConnectionEntry>,
        mut request: ClaimRequest,
        rights: ClientRights,
    ) -> Result<(ClientSubscriptions, Option<Box<SessionState>>), ClaimError> {
        let mut claim = self.log_client.claim(entry, &request).await?;
        let mut resumed = claim.start_delivery().await?;
        // The client's topic maps may have changed while it was offline.
        let topic_maps = rights.topic_maps();
        let is_renamed = |(subscribed, _): &ResumedSession| {
            subscribed.iter().any(|subscription| {
                is_remapped((&subscription.filter, &subscription.terms), topic_maps, topic_maps)
            })
        };
        if resumed.as_ref().is_some_and(is_renamed) {
            claim.release(0, WillReport::VOID, 0);
            request.clean_start = true;
            claim = self.log_client.claim(entry, &request).await?;
            resumed = claim.start_delivery().await?;
        }
        let space = self.router.for_tenant(&entry.principal.tenant);
        let mut subscriptions = ClientSubscriptions::new(space, &entry.client_id, rights);
        subscriptions.claim = Some(Box::new(claim));
        let Some((subscribed, state)) = resumed else { return Ok((subscriptions, None)) };
        self.metrics.sessions_resumed.inc();
        if let Some(peers_acked) = subscriptions.restore(entry, subscribed) {
            peers_acked.await;
        }
        Ok((subscriptions, Some(state)))
    }

    /// Completes [`SessionManager::detach`] for a replicated session. The log decides what happens to the session
    /// and the will. A session ends if its subscriptions have changed meaning.
    pub(super) fn detach_replicated(
        &self,
        entry: &Arc<ConnectionEntry>,
        subscriptions: ClientSubscriptions,
        claim: SessionClaim,
        reason: CloseReason,
        is_remapped: bool,
    ) {
        let is_delayed = reason.will_delay_s > 0 && !is_remapped;
        let will = reason.will.map_or(WillReport::VOID, |will| {
            let will = FiredWill::new((&entry.principal, &entry.client_id), &subscriptions, will);
            self.wills.report(will, is_delayed, &self.log_client)
        });
        let (expiry_s, streams_opened) =
            reason.session.as_ref().map_or((0, 0), |state| (state.expiry_s(), state.streams_opened()));
        if let Some(state) = &reason.session {
            claim.record_unacknowledged(state.unacknowledged());
        }
        claim.release(if is_remapped { 0 } else { expiry_s }, will, streams_opened);
        // Release only now, so that the next claim of this client id follows the detach in the log.
        self.store.release(entry);
        // The log redistributes its own queued messages to other members. The messages here came through
        // broker nodes instead, so this node redistributes them.
        let queued = reason.session.into_iter().flat_map(|state| state.into_transferable());
        let unread = entry.mailbox.close();
        let transferable: Vec<Delivery> =
            reason.transferable.into_iter().chain(queued).chain(unread).collect();
        subscriptions.end(transferable);
    }
}

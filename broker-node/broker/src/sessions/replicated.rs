//! Sessions stored in the message log. This node ensures that a client has one local connection, and the log
//! ensures that it has one in the whole cluster.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use revoq_credentials::SessionStorageMode;
use revoq_message_log::Position;
use revoq_ordering::SnapshotProgress;
use revoq_session::CloseReason;

use super::storage::ReplicatedStorage;
use super::subscriptions::is_remapped;
use super::wills::FiredWill;
use super::{ClaimedSession, ClientSubscriptions, IsAbandoned, SessionManager};
use crate::access::ClientRights;
use crate::log_client::{ClaimError, ClaimRequest, PendingPublish, ResumedSession, SessionClaim, WillReport};
use crate::registry::ConnectionEntry;
use crate::router::{PublisherIdentity, TenantRouter};

/// The messages of a closed connection that other nodes may not have yet.
struct LastMessages {
    unrouted: Vec<PendingPublish>,
    has_forwarded: bool,
    router: Arc<TenantRouter>,
    from: PublisherIdentity,
}

impl SessionManager {
    /// Called when the settings may have changed. If sessions are replicated, connects to the log before the
    /// first client arrives.
    pub(crate) fn prepare(&self) {
        if self.view.load().settings().sessions == SessionStorageMode::Replicated {
            self.log_client.ensure_started();
        }
    }

    /// Completes [`SessionManager::claim`] for a replicated session.
    pub(super) async fn claim_in_log(
        &self,
        entry: &Arc<ConnectionEntry>,
        mut request: ClaimRequest,
        rights: ClientRights,
        is_abandoned: IsAbandoned<'_>,
    ) -> Result<ClaimedSession, ClaimError> {
        // The client was still connected after this position was committed, so no earlier claim is newer.
        let committed = self.log_client.committed();
        request.yields_after = Some(if is_abandoned() { Position::START } else { committed });
        let claimed = self.log_client.claim(entry, &request).await;
        request.yields_after = None;
        let mut claim = match claimed {
            Err(ClaimError::Contested) if !is_abandoned() => self.log_client.claim(entry, &request).await?,
            claimed => claimed?,
        };
        let mut resumed = claim.start_delivery().await?;
        // The client's topic maps may have changed while it was offline.
        let topic_maps = rights.topic_maps();
        let is_renamed = |(subscribed, _): &ResumedSession| {
            subscribed.iter().any(|subscription| {
                is_remapped(&subscription.filter, &subscription.terms, topic_maps, topic_maps)
            })
        };
        if resumed.as_ref().is_some_and(is_renamed) {
            claim.release(0, WillReport::VOID, 0);
            request.clean_start = true;
            claim = self.log_client.claim(entry, &request).await?;
            resumed = claim.start_delivery().await?;
        }
        let router = self.router.for_tenant(&entry.tenant);
        if let Some((subscribed, state)) = &resumed
            && !router.reserve_subscriptions(subscribed.iter().map(|restored| &restored.filter))
        {
            claim.release(request.expiry_s, WillReport::VOID, state.streams_opened());
            return Err(ClaimError::NoMemory);
        }
        let progress = SnapshotProgress::new(claim.claim);
        let resumed_at = claim.since;
        let storage = ReplicatedStorage::new(claim);
        let mut subscriptions = ClientSubscriptions::new(router, &entry.client_id, rights, Box::new(storage));
        subscriptions.snapshots.progress = progress;
        let Some((subscribed, state)) = resumed else { return Ok((subscriptions, None)) };
        self.metrics.sessions_resumed.inc();
        subscriptions.unchanged_in =
            self.log_client.are_settled(&subscribed).then(|| self.log_client.clone());
        if let Some(peers_acked) = subscriptions.restore(entry, subscribed, resumed_at) {
            peers_acked.await;
        }
        Ok((subscriptions, Some(state)))
    }

    /// Completes [`SessionManager::detach`] for a replicated session. The log decides what happens to the session
    /// and the will. A session ends if its subscriptions have changed meaning.
    ///
    /// The log learns of the end only after every node has the connection's messages, because the will and the
    /// client's next connection must follow them.
    pub(super) fn detach_replicated(
        self: &Arc<SessionManager>,
        entry: &Arc<ConnectionEntry>,
        subscriptions: ClientSubscriptions,
        unrouted: Vec<PendingPublish>,
        mut claim: SessionClaim,
        reason: CloseReason,
        is_remapped: bool,
    ) {
        let is_delayed = reason.will_delay_s > 0 && !is_remapped;
        let will = reason
            .will
            .map(|will| FiredWill::new(&entry.principal(), &entry.client_id, &subscriptions, will));
        let (expiry_s, streams_opened) =
            reason.session.as_ref().map_or((0, 0), |state| (state.expiry_s(), state.streams_opened()));
        let sessions = self.clone();
        let closed = entry.clone();
        let release = move || {
            let will =
                will.map_or(WillReport::VOID, |will| sessions.wills.report(will, is_delayed, &mut claim));
            claim.release(if is_remapped { 0 } else { expiry_s }, will, streams_opened);
            // Release only now, so that the next claim of this client id follows the detach in the log.
            sessions.store.release(&closed);
        };
        if unrouted.is_empty() && !subscriptions.has_forwarded {
            release();
        } else {
            // The client's router slot may belong to another client by the time its messages are routed.
            let from = PublisherIdentity { target: None, ..subscriptions.publisher() };
            let router = subscriptions.tenant_router().clone();
            let has_forwarded = subscriptions.has_forwarded;
            let flushed =
                self.clone().flush(entry.clone(), LastMessages { unrouted, has_forwarded, router, from });
            self.log_client.deferred.spawn(async move {
                flushed.await;
                release();
            });
        }
        // The log redistributes its own queued messages to other members. The messages here came through
        // broker nodes instead, so this node redistributes them.
        let queued = reason.session.into_iter().flat_map(|state| state.into_transferable());
        subscriptions.end(reason.transferable.into_iter().chain(queued).chain(entry.mailbox.close()));
    }

    /// Routes a closed connection's messages, and waits until the other nodes have them. If the log is
    /// unavailable, the client may connect again meanwhile.
    async fn flush(self: Arc<SessionManager>, entry: Arc<ConnectionEntry>, last: LastMessages) {
        let LastMessages { unrouted, mut has_forwarded, router, from } = last;
        let mut flushed = pin!(async {
            for mut publish in unrouted {
                poll_fn(|cx| publish.poll_ready(cx)).await;
                has_forwarded |= publish.route(&router, from).1;
            }
            if let Some(acked) = has_forwarded.then(|| self.log_client.mesh.flush()).flatten() {
                acked.await;
            }
        });
        tokio::select! {
            biased;
            () = &mut flushed => {}
            () = self.log_client.clone().until_unavailable() => {
                self.store.release(&entry);
                flushed.await;
            }
        }
    }
}

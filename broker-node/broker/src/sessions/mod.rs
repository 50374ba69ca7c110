//! One session per client (MQTT 5.0 section 3.1.4). Tracks which connection holds each client id on this
//! node, and the sessions of offline clients.

mod deliveries;
mod memory;
mod offline;
mod replicated;
mod storage;
mod subscriptions;
mod wills;

use std::sync::Arc;

use arc_swap::ArcSwap;
use revoq_credentials::{Fingerprint, Principal, SessionStorageMode, View};
use revoq_session::{CloseCause, CloseReason, Delivery, Message, SessionState};

use crate::access::{AccessControl, ClientRights, RightsUpdate};
use crate::clock;
use crate::gate::DisconnectCause;
use crate::log_client::{ClaimError, ClaimRequest, EndDetail, LogClient, PendingPublish, StorageResponse};
use crate::metrics::Metrics;
use crate::registry::ConnectionEntry;
use crate::router::NodeMessageRouter;
pub(crate) use crate::router::SubscriptionLimit;
pub(crate) use memory::MemorySessionStore;
use offline::{DelayedWill, DueSessionEvent, PreviousSession};
pub(crate) use offline::{OfflineSession, OfflineSessionTotals};
pub(crate) use storage::ExchangeUpdate;
use storage::LocalStorage;
pub(crate) use subscriptions::{ClientSubscriptions, PartResult, PendingSubscribe};
use wills::{FiredWill, WillDispatcher};

/// A client's subscriptions, and its session state if it was resumed.
pub(crate) type ClaimedSession = (ClientSubscriptions, Option<Box<SessionState>>);

/// Returns whether a client has closed its connection and sent at most a DISCONNECT after its CONNECT.
pub(crate) type IsAbandoned<'a> = &'a mut (dyn FnMut() -> bool + Send);

/// Starts, resumes and ends sessions, and stores them while their clients are offline.
///
/// **Store, then check.** A session is stored first, and only then checked against the view for a revoked
/// credential. An event is applied to the view first, and only then are sessions discarded. So at least one
/// of the two sees the other.
pub(crate) struct SessionManager {
    store: MemorySessionStore,
    router: Arc<NodeMessageRouter>,
    view: Arc<ArcSwap<View>>,
    metrics: Arc<Metrics>,
    log_client: Arc<LogClient>,
    wills: Arc<WillDispatcher>,
}

impl SessionManager {
    pub(crate) fn new(
        store: MemorySessionStore,
        router: Arc<NodeMessageRouter>,
        access: Arc<AccessControl>,
        metrics: Arc<Metrics>,
        log_client: Arc<LogClient>,
    ) -> SessionManager {
        let view = access.view.clone();
        let wills = Arc::new(WillDispatcher::new(access, log_client.epoch.clone(), metrics.clone()));
        SessionManager { store, router, view, metrics, log_client, wills }
    }

    /// Assigns the client id to a registered connection. The previous connection is cut, and has closed when
    /// this returns.
    ///
    /// Resumes the stored session or starts a new one. A new one also starts if the stored subscriptions have
    /// changed meaning.
    ///
    /// An abandoned connection takes over no other, because its client may already have connected again.
    pub(crate) async fn claim(
        &self,
        entry: &Arc<ConnectionEntry>,
        request: ClaimRequest,
        rights: ClientRights,
        is_abandoned: IsAbandoned<'_>,
    ) -> Result<ClaimedSession, ClaimError> {
        if self.store.is_connected(entry) && is_abandoned() {
            return Err(ClaimError::Contested);
        }
        // A replicated session replaces any session that this node stored earlier.
        let is_replicated = entry.storage == SessionStorageMode::Replicated;
        let claimed = self.store.claim(entry, request.clean_start || is_replicated).await?;
        if claimed.took_over {
            self.metrics.cuts.of(DisconnectCause::TakenOver).inc();
        }
        let resumed = match claimed.previous {
            PreviousSession::Resumed(offline)
                if !offline.subscriptions.are_remapped_by(rights.topic_maps()) =>
            {
                Some(offline)
            }
            PreviousSession::Resumed(offline) | PreviousSession::Ended(offline) => {
                offline.end(&self.wills);
                None
            }
            PreviousSession::Nothing => None,
        };
        self.wills.resolve_postponed(entry).await;
        if is_replicated {
            let claimed = self.claim_in_log(entry, request, rights, is_abandoned).await;
            return claimed.inspect_err(|_| self.store.release(entry));
        }
        if let Some(mut offline) = resumed {
            self.metrics.sessions_resumed.inc();
            offline.subscriptions.rights = rights;
            let (session, peers_acked) = offline.subscriptions.resume(entry);
            if let Some(peers_acked) = peers_acked {
                peers_acked.await;
            }
            return Ok((offline.subscriptions, session));
        }
        let router = self.router.for_tenant(&entry.tenant);
        Ok((ClientSubscriptions::new(router, &entry.client_id, rights, Box::new(LocalStorage)), None))
    }

    /// Whether another connection is already waiting to take over this client id.
    pub(crate) fn is_contested(&self, entry: &ConnectionEntry) -> bool {
        self.store.is_contested(entry)
    }

    /// See [`LogClient::until_unavailable`].
    pub(crate) async fn until_log_unavailable(&self) {
        self.log_client.clone().until_unavailable().await;
    }

    /// Handles the end of a connection: its session is either stored or ended. `unrouted` are its messages
    /// that still wait for storage, and `cause` and `detail` explain its presence event. The socket should stay open
    /// until the returned future resolves.
    pub(crate) fn detach(
        self: &Arc<SessionManager>,
        entry: &Arc<ConnectionEntry>,
        mut subscriptions: ClientSubscriptions,
        unrouted: Vec<PendingPublish>,
        mut reason: CloseReason,
        cause: &'static str,
        detail: Option<EndDetail>,
    ) -> Option<StorageResponse> {
        let view = self.view.load();
        let principal = entry.principal();
        let is_remapped =
            subscriptions.renew(&view, &principal, &entry.client_id) == RightsUpdate::TopicsRemapped;
        if let Some(mut claim) = subscriptions.take_claim() {
            claim.reason = Some(cause);
            claim.detail = detail.map(Box::new);
            let expiry_s = reason.session.as_ref().map_or(0, |state| state.expiry_s());
            let is_disconnect = matches!(reason.cause, CloseCause::Disconnected(_));
            let recorded = is_disconnect.then(|| claim.until_expiry_changed(expiry_s)).flatten();
            self.detach_replicated(entry, subscriptions, unrouted, claim, reason, is_remapped);
            return recorded;
        }
        let session = reason.session.take();
        match session.filter(|_| !is_remapped && !self.is_revoked(&principal)) {
            Some(state) => self.store_offline(entry, subscriptions, reason, state),
            None => self.end(entry, subscriptions, reason.will, reason.transferable),
        }
        None
    }

    /// Ends a session together with its connection.
    pub(crate) fn end(
        &self,
        entry: &Arc<ConnectionEntry>,
        subscriptions: ClientSubscriptions,
        will: Option<Arc<Message>>,
        transferable: Vec<Delivery>,
    ) {
        let unread = entry.mailbox.close();
        if let Some(will) = will {
            self.wills.fire(FiredWill::new(&entry.principal(), &entry.client_id, &subscriptions, will));
        }
        // Release after the will, which must precede the next connection with this client id.
        self.store.release(entry);
        subscriptions.end(transferable.into_iter().chain(unread));
    }

    /// Stores the session until its client reconnects.
    fn store_offline(
        &self,
        entry: &Arc<ConnectionEntry>,
        mut subscriptions: ClientSubscriptions,
        reason: CloseReason,
        state: Box<SessionState>,
    ) {
        let now = clock::now().boot;
        let after = |seconds: u32| match seconds {
            u32::MAX => u64::MAX,
            seconds => now.saturating_add(u64::from(seconds) * 1000),
        };
        let expires = after(state.expiry_s());
        let will = match reason.will {
            Some(will) if reason.will_delay_s == 0 => {
                self.wills.fire(FiredWill::new(&entry.principal(), &entry.client_id, &subscriptions, will));
                None
            }
            will => will.map(|message| DelayedWill { message, due: after(reason.will_delay_s) }),
        };
        subscriptions.set_offline(entry, state);
        let principal = Principal::clone(&entry.principal());
        let client_id = entry.client_id.clone();
        let offline =
            Box::new(OfflineSession { principal, client_id, subscriptions, will, expires, slot: None });
        if let Err(not_stored) = self.store.insert_offline(entry, offline) {
            if not_stored.is_full {
                self.metrics.limits.sessions.inc();
            }
            not_stored.offline.end(&self.wills);
        }
        // Store, then check: a concurrent event has either found the session or is visible here.
        if self.is_revoked(&entry.principal()) {
            for fingerprint in entry.principal().fingerprints() {
                self.discard(Some(&fingerprint));
            }
        }
    }

    /// Ends the offline sessions whose credential is permanently invalid. Checks one credential, or all if
    /// `credential` is `None`.
    pub(crate) fn discard(&self, credential: Option<&Fingerprint>) {
        let revision = self.view.load().revision().0;
        for offline in self.store.discard(credential, &|principal| self.is_revoked(principal)) {
            let tenant = &offline.principal.tenant;
            tracing::info!(%tenant, revision, "discarded the session of a revoked client");
            offline.end(&self.wills);
        }
    }

    /// Publishes delayed wills and expires offline sessions as they become due. Never returns.
    pub(crate) async fn run(&self) {
        tokio::join!(self.expire(), self.wills.run());
    }

    async fn expire(&self) {
        loop {
            for due in self.store.due().await {
                match due {
                    DueSessionEvent::Will(will) => self.wills.fire(*will),
                    DueSessionEvent::Expired(offline) => {
                        self.metrics.sessions_expired.inc();
                        offline.end(&self.wills);
                    }
                }
            }
        }
    }

    /// Counts the offline sessions that match `is_selected`, for one credential or for all.
    pub(crate) fn count(
        &self,
        credential: Option<&Fingerprint>,
        is_selected: &dyn Fn(&OfflineSession) -> bool,
    ) -> OfflineSessionTotals {
        self.store.count(credential, is_selected)
    }

    /// Returns the number of client ids held by connections, and the number of offline sessions.
    pub(crate) fn len(&self) -> (usize, usize) {
        self.store.len()
    }

    fn is_revoked(&self, principal: &Principal) -> bool {
        self.view.load().ends_session(principal)
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{
        AuthorityName, Change, Denial, Millis, RevocationReason, SecretCredential, SecretKind, State,
        TenantName, TransportCredential,
    };

    use super::*;
    use crate::transport::tls::tests::certificates::{TestAuthority, view};

    const CERTIFICATE: Fingerprint = Fingerprint([1; 32]);
    const PASSWORD: Fingerprint = Fingerprint([2; 32]);

    fn principal() -> Principal {
        let authority: AuthorityName = "devices".parse().expect("a name");
        Principal {
            tenant: TenantName::default(),
            device: Some("pump".parse().expect("a name")),
            credential: TransportCredential::Certificate {
                fingerprint: CERTIFICATE,
                twin: None,
                authority: Some(authority),
                chain: None,
                position: None,
                not_before: Millis(0),
                not_after: Millis(u64::MAX),
            },
            secret: Some(SecretCredential {
                kind: SecretKind::Password,
                fingerprint: PASSWORD,
                not_after: None,
            }),
        }
    }

    fn denied(fingerprint: Fingerprint, state: State, reason: Option<RevocationReason>) -> Change {
        Change::Denied(Denial { fingerprint, state, reason, not_after: Millis(u64::MAX) })
    }

    #[test]
    fn a_session_ends_when_its_credential_is_revoked_but_not_when_it_is_superseded() {
        let authority = TestAuthority::new("devices");
        let authority = |state| authority.change("devices", state, true);
        let superseded = || denied(CERTIFICATE, State::Revoked, Some(RevocationReason::Superseded));
        let compromised = |of| denied(of, State::Revoked, Some(RevocationReason::KeyCompromise));
        let replaced = || denied(PASSWORD, State::Suspended, None);
        for (changes, expected) in [
            (vec![authority(State::Active)], false),
            (vec![authority(State::Suspended)], false),
            (vec![authority(State::Revoked)], true),
            (vec![authority(State::Active), compromised(CERTIFICATE)], true),
            (vec![authority(State::Active), superseded()], false),
            (vec![authority(State::Revoked), superseded()], false),
            (vec![authority(State::Active), superseded(), compromised(PASSWORD)], true),
            (vec![authority(State::Active), replaced()], false),
            (vec![authority(State::Active), replaced(), compromised(CERTIFICATE)], true),
            (vec![authority(State::Revoked), replaced()], true),
            (vec![authority(State::Active), denied(CERTIFICATE, State::Deleted, None)], true),
        ] {
            let view = view(changes.clone());
            assert_eq!(view.ends_session(&principal()), expected, "{changes:?}");
        }
    }
}

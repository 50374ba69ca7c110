//! Storage for the sessions of offline clients.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use revoq_credentials::{Fingerprint, Principal};
use revoq_mqtt::ClientId;
use revoq_session::Message;

use super::wills::{FiredWill, WillDispatcher};
use crate::access::ConnectionEntry;
use crate::messages::ClientSubscriptions;

/// Tracks client id claims and stores offline sessions. For sessions in the message log, see
/// [`log_client`](crate::messages::log_client).
pub(crate) trait SessionStore: Send + Sync {
    /// Assigns the client id to a registered connection. The connection that previously held the id is cut,
    /// and has closed when this returns, so everything that it sent precedes the new connection's packets.
    /// The existing session ends if `clean_start` is set or the device differs.
    fn claim<'a>(
        &'a self,
        entry: &'a Arc<ConnectionEntry>,
        clean_start: bool,
    ) -> BoxFuture<'a, Result<ClaimOutcome, ClientIdBusy>>;

    /// Stores the session of a client that has gone offline. If another connection holds the client id, or
    /// there are too many sessions, the session is returned in the error and must end.
    fn insert_offline(
        &self,
        entry: &Arc<ConnectionEntry>,
        offline: Box<OfflineSession>,
    ) -> Result<(), SessionNotStored>;

    /// Releases the client id, unless another connection has claimed it since.
    fn release(&self, entry: &Arc<ConnectionEntry>);

    /// Removes and returns the sessions whose principal matches `should_end`, for one credential or for all.
    fn discard(
        &self,
        credential: Option<&Fingerprint>,
        should_end: &dyn Fn(&Principal) -> bool,
    ) -> Vec<OfflineSession>;

    /// Counts the offline sessions that match `is_selected`, for one credential or for all.
    fn count(
        &self,
        credential: Option<&Fingerprint>,
        is_selected: &dyn Fn(&OfflineSession) -> bool,
    ) -> OfflineSessionTotals;

    /// Waits until a will or an expiry is due, and takes it. Only one task may call this.
    fn due(&self) -> BoxFuture<'_, Vec<DueSessionEvent>>;

    /// Returns the number of client ids held by connections, and the number of offline sessions.
    fn len(&self) -> (usize, usize);
}

/// The session of an offline client. It keeps its slot in the router and continues to queue messages.
pub(crate) struct OfflineSession {
    pub(crate) principal: Principal,
    pub(crate) client_id: ClientId,
    pub(crate) subscriptions: ClientSubscriptions,
    pub(crate) will: Option<DelayedWill>,
    /// The expiry time in boot clock milliseconds. `u64::MAX` means never.
    pub(crate) expires: u64,
}

/// A will that is published unless the client reconnects first (section 3.1.3.2.2).
pub(crate) struct DelayedWill {
    pub(crate) message: Arc<Message>,
    /// Boot clock milliseconds.
    pub(crate) due: u64,
}

/// The result of a claim.
pub(crate) struct ClaimOutcome {
    /// Whether a live connection was taken over.
    pub(crate) took_over: bool,
    pub(crate) previous: PreviousSession,
}

/// The previous session of the client id.
pub(crate) enum PreviousSession {
    Nothing,
    /// The session is resumed.
    Resumed(Box<OfflineSession>),
    /// The session must end.
    Ended(Box<OfflineSession>),
}

/// The connection that holds the client id did not close in time.
#[derive(Debug)]
pub(crate) struct ClientIdBusy;

/// A session that could not be stored and must end.
pub(crate) struct SessionNotStored {
    pub(crate) offline: Box<OfflineSession>,
    /// Whether the session limit was reached.
    pub(crate) is_full: bool,
}

/// Counts of offline sessions and their queued messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OfflineSessionTotals {
    pub(crate) sessions: u64,
    pub(crate) messages: u64,
}

/// A delayed will or session expiry that is due.
pub(crate) enum DueSessionEvent {
    Will(Box<FiredWill>),
    Expired(Box<OfflineSession>),
}

impl OfflineSession {
    /// Whether `principal` may resume this session. A client id alone does not prove identity: it must be the
    /// same device, with any of its credentials, or both clients must be anonymous.
    pub(super) fn belongs_to(&self, principal: &Principal) -> bool {
        let Principal { tenant, device, .. } = &self.principal;
        (tenant, device) == (&principal.tenant, &principal.device)
    }

    /// The next deadline, for the will or the expiry, in boot clock milliseconds.
    pub(super) fn due(&self) -> u64 {
        self.will.as_ref().map_or(u64::MAX, |will| will.due).min(self.expires)
    }

    /// Takes the will once it is due.
    pub(super) fn take_will(&mut self) -> Option<FiredWill> {
        let will = self.will.take()?;
        Some(FiredWill::new((&self.principal, &self.client_id), &self.subscriptions, will.message))
    }

    /// Ends the session, and fires its delayed will immediately ([MQTT-3.1.2-8]).
    pub(super) fn end(mut self, wills: &WillDispatcher) {
        if let Some(will) = self.take_will() {
            wills.fire(will);
        }
        self.subscriptions.end([]);
    }
}

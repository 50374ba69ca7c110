//! The sessions of offline clients that this node stores.

use std::sync::Arc;

use revoq_credentials::Principal;
use revoq_mqtt::ClientId;
use revoq_session::Message;

use super::wills::{FiredWill, WillDispatcher};

use super::ClientSubscriptions;
use crate::pool::PoolPermit;

/// The session of an offline client. It keeps its slot in the router and continues to queue messages.
pub(crate) struct OfflineSession {
    pub(crate) principal: Principal,
    pub(crate) client_id: ClientId,
    pub(crate) subscriptions: ClientSubscriptions,
    pub(crate) will: Option<DelayedWill>,
    /// The expiry time in boot clock milliseconds. `u64::MAX` means never.
    pub(crate) expires: u64,
    /// Counts the session towards `sessions_away_max`.
    pub(super) slot: Option<PoolPermit>,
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
        Some(FiredWill::new(&self.principal, &self.client_id, &self.subscriptions, will.message))
    }

    /// Ends the session, and fires its delayed will immediately ([MQTT-3.1.2-8]).
    pub(super) fn end(mut self, wills: &WillDispatcher) {
        if let Some(will) = self.take_will() {
            wills.fire(will);
        }
        self.subscriptions.end([]);
    }
}

//! What keeps sessions while their clients are away.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use revoq_credentials::{Fingerprint, Principal};
use revoq_mqtt::ClientId;
use revoq_session::Message;

use super::wills::{FiredWill, Wills};
use crate::access::Entry;
use crate::messages::Subscriptions;

/// Where client ids are claimed, and sessions are while their clients are away, unless the replicated log keeps them: see
/// [`shard`](crate::messages::shard).
pub(crate) trait SessionStore: Send + Sync {
    /// Gives the client id of a registered connection to it. The one that had it is cut, and has left when this returns: what its
    /// client sent before comes before everything of the new one. With `clean_start`, and for another device, the session ends.
    fn claim<'a>(&'a self, entry: &'a Arc<Entry>, clean_start: bool) -> BoxFuture<'a, Result<Claimed, Busy>>;

    /// The client is away from now on. Its session comes back where another connection has the client id, or where there are
    /// too many sessions: then it ends.
    fn keep(&self, entry: &Arc<Entry>, away: Box<Away>) -> Result<(), NotKept>;

    /// Takes the client id back, unless another connection has claimed it since.
    fn release(&self, entry: &Arc<Entry>);

    /// Takes out the sessions that end: of one credential, or of all, those whose principal `ends`.
    fn discard(&self, of: Option<&Fingerprint>, ends: &dyn Fn(&Principal) -> bool) -> Vec<Away>;

    /// Counts sessions of clients that are away: of one credential, or of all, those that are meant.
    fn count(&self, of: Option<&Fingerprint>, is_meant: &dyn Fn(&Away) -> bool) -> Waiting;

    /// Waits until something has become due, and takes it out. Nobody else waits.
    fn due(&self) -> BoxFuture<'_, Vec<Due>>;

    /// Client ids that connections hold, and sessions of clients that are away.
    fn len(&self) -> (usize, usize);
}

/// A session whose client is away. Its place in the router stays, and takes what comes.
pub(crate) struct Away {
    pub(crate) principal: Principal,
    pub(crate) client_id: ClientId,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) will: Option<DelayedWill>,
    /// When it ends, boot clock milliseconds; `u64::MAX` is never.
    pub(crate) expires: u64,
}

/// A will that is published unless the client is back before (section 3.1.3.2.2).
pub(crate) struct DelayedWill {
    pub(crate) message: Arc<Message>,
    /// Boot clock milliseconds.
    pub(crate) due: u64,
}

/// What came of a claim.
pub(crate) struct Claimed {
    /// A live session was cut for it.
    pub(crate) took_over: bool,
    pub(crate) before: Before,
}

/// The session that the client id had.
pub(crate) enum Before {
    Nothing,
    /// It goes on.
    Resumed(Box<Away>),
    /// It ends here.
    Ended(Box<Away>),
}

/// The connection that holds the client id did not leave in time.
#[derive(Debug)]
pub(crate) struct Busy;

/// A session that ends because it is not kept.
pub(crate) struct NotKept {
    pub(crate) away: Box<Away>,
    /// Too many are kept.
    pub(crate) is_full: bool,
}

/// Sessions of clients that are away, and the messages that wait in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Waiting {
    pub(crate) sessions: u64,
    pub(crate) messages: u64,
}

/// What time brings.
pub(crate) enum Due {
    Will(Box<FiredWill>),
    Expired(Box<Away>),
}

impl Away {
    /// Does a client that shows this get this session? A client id alone does not prove who it is: it must be the same device,
    /// by whichever of its credentials, or neither of the two showed anything.
    pub(super) fn is_of(&self, principal: &Principal) -> bool {
        let Principal { tenant, device, .. } = &self.principal;
        (tenant, device) == (&principal.tenant, &principal.device)
    }

    /// When something is to be done about it, boot clock milliseconds.
    pub(super) fn due(&self) -> u64 {
        self.will.as_ref().map_or(u64::MAX, |will| will.due).min(self.expires)
    }

    /// Takes its will out, which is due.
    pub(super) fn take_will(&mut self) -> Option<FiredWill> {
        let will = self.will.take()?;
        Some(FiredWill::new((&self.principal, &self.client_id), &self.subscriptions, will.message))
    }

    /// The session ends: its will does not wait any longer ([MQTT-3.1.2-8]).
    pub(super) fn end(mut self, wills: &Wills) {
        if let Some(will) = self.take_will() {
            wills.fire(will);
        }
        self.subscriptions.end([]);
    }
}

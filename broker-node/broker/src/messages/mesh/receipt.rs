//! Tells the node that offered a message to a local shared subscription whether a client accepted it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use revoq_message::{Delivery, Guard};

use super::outbox::OfferId;
use super::peer::Peer;

/// Accompanies a message through a member's session, and sends the response when the last clone is dropped.
/// That happens when the client acknowledges the message, or when the message is lost for a reason that
/// trying another member would not fix.
#[derive(Clone)]
pub(crate) struct Receipt(Arc<Pending>);

struct Pending {
    peer: Arc<Peer>,
    offer: OfferId,
    /// The process that made the offer. A later process would mistake the offer id for one of its own.
    process: u64,
    is_refused: AtomicBool,
}

impl Receipt {
    /// Returns `None` if the peer wants no response.
    pub(crate) fn new(peer: &Arc<Peer>, offer: OfferId) -> Option<Receipt> {
        if offer == OfferId::default() {
            return None;
        }
        let process = peer.process();
        let is_refused = AtomicBool::new(false);
        Some(Receipt(Arc::new(Pending { peer: peer.clone(), offer, process, is_refused })))
    }

    /// Returns the receipt attached to a delivery, if any.
    pub(crate) fn of(delivery: &Delivery) -> Option<Receipt> {
        delivery.guard().and_then(|guard| guard.0.clone().downcast().ok()).map(Receipt)
    }

    pub(crate) fn into_guard(self) -> Guard {
        Guard(self.0)
    }

    /// Records that no local member accepts the message.
    pub(crate) fn refuse(&self) {
        self.0.is_refused.store(true, Ordering::Relaxed);
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if self.process == self.peer.process() {
            let is_taken = !self.is_refused.load(Ordering::Relaxed);
            self.peer.sending.lock().answer(self.offer, is_taken);
        }
    }
}

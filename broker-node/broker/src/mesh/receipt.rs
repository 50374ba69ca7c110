//! Tells the node that offered a message to a local shared subscription whether a client accepted it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use revoq_message::{Delivery, DeliveryGuard};

use super::outbox::OfferId;
use super::peer::MeshPeer;

/// Accompanies a message through a member's session, and sends the response when the last clone is dropped.
/// That happens when the client acknowledges the message, or when the message is lost for a reason that
/// trying another member would not fix.
#[derive(Clone)]
pub(crate) struct OfferReceipt(Arc<PendingOfferResponse>);

struct PendingOfferResponse {
    peer: Arc<MeshPeer>,
    offer: OfferId,
    /// The process that made the offer. A later process would mistake the offer id for one of its own.
    process: u64,
    is_refused: AtomicBool,
}

impl OfferReceipt {
    /// Returns `None` if the peer wants no response.
    pub(crate) fn new(peer: &Arc<MeshPeer>, offer: OfferId) -> Option<OfferReceipt> {
        if offer == OfferId::default() {
            return None;
        }
        let process = peer.process();
        let is_refused = AtomicBool::new(false);
        Some(OfferReceipt(Arc::new(PendingOfferResponse { peer: peer.clone(), offer, process, is_refused })))
    }

    /// Returns the receipt attached to a delivery, if any.
    pub(crate) fn of(delivery: &Delivery) -> Option<OfferReceipt> {
        delivery.guard().and_then(|guard| guard.0.clone().downcast().ok()).map(OfferReceipt)
    }

    pub(crate) fn into_guard(self) -> DeliveryGuard {
        DeliveryGuard(self.0)
    }

    /// Records that no local member accepts the message.
    pub(crate) fn refuse(&self) {
        self.0.is_refused.store(true, Ordering::Relaxed);
    }
}

impl Drop for PendingOfferResponse {
    fn drop(&mut self) {
        if self.process == self.peer.process() {
            let is_taken = !self.is_refused.load(Ordering::Relaxed);
            self.peer.sending.lock().respond_to_offer(self.offer, is_taken);
        }
    }
}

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

/// The process of a peer that sent a message.
#[derive(Clone, Copy)]
pub(crate) struct PeerProcess<'a> {
    pub(super) peer: &'a Arc<MeshPeer>,
    pub(super) process: u64,
}

struct PendingOfferResponse {
    peer: Arc<MeshPeer>,
    offer: OfferId,
    /// The process that made the offer. A later process would mistake the offer id for one of its own.
    process: u64,
    is_refused: AtomicBool,
}

impl OfferReceipt {
    /// Returns `None` if the peer wants no response.
    pub(crate) fn new(from: PeerProcess<'_>, offer: OfferId) -> Option<OfferReceipt> {
        if offer == OfferId::default() {
            return None;
        }
        let PeerProcess { peer, process } = from;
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

    /// Returns the message to the peer, which looks for another owner. Fails if the peer's process is gone or has
    /// no link, and this node then remains responsible for the message.
    #[must_use]
    pub(crate) fn refuse(&self) -> bool {
        let PendingOfferResponse { peer, process, is_refused, .. } = &*self.0;
        let is_reachable = *process == peer.process() && peer.sending.lock().is_open();
        is_refused.store(is_reachable, Ordering::Relaxed);
        is_reachable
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

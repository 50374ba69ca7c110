//! Tracks QoS 1 and 2 messages offered to shared subscriptions on other nodes, until a client has them.
//!
//! A member may leave before it acknowledges a message, and a node may fail before it reports the outcome.
//! The message is then offered to the next owner of the group.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_mqtt::QoS;
use revoq_routing::{PeerInterest, SharedGroup, stable_hash};

use super::outbox::{OfferId, SharedSubscriptionOffer};

/// The maximum number of unacknowledged messages of shared subscriptions, across all peers. Further ones are
/// still sent, but are lost if the peer fails.
const OUTSTANDING_MAX: usize = 200_000; // limit: mesh

/// A message offered to a shared subscription.
#[derive(Clone, Debug)]
pub(crate) struct OfferedMessage {
    pub(crate) tenant: TenantName,
    pub(crate) message: Arc<Message>,
    /// [`Group::id`](revoq_routing::Group::id).
    pub(crate) group: u64,
    /// [`MemberSelectionInput::publisher`](revoq_routing::MemberSelectionInput::publisher).
    pub(crate) publisher: u64,
    /// The slots of the nodes that have been tried.
    pub(super) tried: Vec<u8>,
}

impl OfferedMessage {
    /// An offer that the local members did not accept.
    pub(crate) fn refused_locally(tenant: TenantName, message: Arc<Message>, group: u64) -> OfferedMessage {
        OfferedMessage { tenant, message, group, publisher: 0, tried: vec![super::LOCAL_SLOT] }
    }

    /// Calls `read` with the message's group, if it is in the table.
    pub(super) fn with_group(&self, table: &PeerInterest, mut read: impl FnMut(&SharedGroup)) {
        table.each_group(stable_hash(self.tenant.as_str().as_bytes()), self.message.topic(), |group| {
            if group.id() == self.group {
                read(group);
            }
        });
    }
}

/// The outstanding offers, by id.
#[derive(Debug, Default)]
pub(super) struct OutstandingOffers {
    open: HashMap<u64, OfferedMessage>,
    last: u64,
}

impl OutstandingOffers {
    /// Records an offer to the last node in `offered.tried`.
    pub(super) fn add(&mut self, offered: OfferedMessage) -> SharedSubscriptionOffer {
        let (group, publisher) = (offered.group, offered.publisher);
        let mut id = OfferId::default();
        if offered.message.qos() > QoS::AtMostOnce && self.open.len() < OUTSTANDING_MAX {
            self.last += 1;
            self.open.insert(self.last, offered);
            id = OfferId(self.last);
        }
        SharedSubscriptionOffer { group, publisher, id }
    }

    /// Handles a peer's response. Returns the offer if it was refused and should go to another owner.
    pub(super) fn settle(&mut self, id: OfferId, is_taken: bool) -> Option<OfferedMessage> {
        self.open.remove(&id.0).filter(|_| !is_taken)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Removes the QoS 1 offers, which may be delivered twice, and returns them in their original order.
    pub(super) fn take_repeatable(&mut self) -> Vec<OfferedMessage> {
        in_order(self.open.extract_if(|_, offered| offered.message.qos() == QoS::AtLeastOnce).collect())
    }

    /// Removes the unacknowledged offers that were made to a peer process that has gone.
    ///
    /// Returns the messages to offer to other owners, in their original order, and the number of lost
    /// messages. QoS 2 messages are lost because a client may have received them, so they must not be sent to
    /// another client ([MQTT-4.8.2-5]). The `unsent` offers wait for the next process, unless `is_last`.
    pub(super) fn take_orphans(
        &mut self,
        node: u8,
        unsent: &HashSet<OfferId>,
        is_last: bool,
    ) -> (Vec<OfferedMessage>, usize) {
        let is_unsent = |id: &u64| unsent.contains(&OfferId(*id));
        let is_orphan = |id: &u64, offered: &mut OfferedMessage| {
            offered.tried.last() == Some(&node) && (is_last || !is_unsent(id))
        };
        let (mut again, mut lost) = (Vec::new(), 0);
        for (id, offered) in self.open.extract_if(is_orphan) {
            if offered.message.qos() == QoS::AtLeastOnce || is_unsent(&id) {
                again.push((id, offered));
            } else {
                lost += 1;
            }
        }
        (in_order(again), lost)
    }
}

fn in_order(mut offers: Vec<(u64, OfferedMessage)>) -> Vec<OfferedMessage> {
    offers.sort_unstable_by_key(|(id, _)| *id);
    offers.into_iter().map(|(_, offered)| offered).collect()
}

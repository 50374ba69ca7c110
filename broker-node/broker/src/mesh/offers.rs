//! Tracks QoS 1 and 2 messages offered to shared subscriptions on other nodes, until a client has them.
//!
//! A member may leave before it acknowledges a message, and a node may fail before it reports the outcome.
//! The message is then offered to the next owner of the group, unless a member may have received it at QoS 2.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_mqtt::QoS;
use revoq_overload::Share;
use revoq_routing::{PeerInterest, SharedGroup, stable_hash};

use super::member_qos::GroupMarker;
use super::outbox::{OfferId, SharedSubscriptionOffer};
use crate::pool::{Holdings, Tenancy};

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

    /// Returns the message's group, if it is in the table.
    pub(super) fn find_group<'a>(&self, table: &'a PeerInterest) -> Option<&'a SharedGroup> {
        table.matching_group(stable_hash(self.tenant.as_str().as_bytes()), self.message.topic(), self.group)
    }
}

/// The members of one group on the peer in one slot.
type PeerMembers = (u8, GroupMarker);

/// The outstanding offers, by id.
#[derive(Debug, Default)]
pub(super) struct OutstandingOffers {
    open: HashMap<u64, OpenOffer>,
    /// The ids of the offers in `open` that are [downgraded](OpenOffer::downgraded). No set is empty.
    downgraded: BTreeMap<PeerMembers, HashSet<u64>>,
    last: u64,
    counts: Holdings,
    tenancy: Tenancy,
}

#[derive(Debug)]
struct OpenOffer {
    offered: OfferedMessage,
    /// For a QoS 2 message, the members that it was offered to, as long as none of them subscribes at QoS 2.
    downgraded: Option<PeerMembers>,
}

impl OpenOffer {
    /// Whether no member can have received the message at QoS 2, so that it may be delivered twice.
    fn is_repeatable(&self) -> bool {
        self.offered.message.qos() == QoS::AtLeastOnce || self.downgraded.is_some()
    }
}

impl OutstandingOffers {
    pub(super) fn new(tenancy: Tenancy) -> OutstandingOffers {
        OutstandingOffers { tenancy, ..OutstandingOffers::default() }
    }

    /// Records an offer to the last node in `offered.tried`. For `downgraded`, see [`OpenOffer::downgraded`].
    pub(super) fn add(
        &mut self,
        offered: OfferedMessage,
        downgraded: Option<PeerMembers>,
    ) -> SharedSubscriptionOffer {
        let mut offer = SharedSubscriptionOffer {
            group: offered.group,
            publisher: offered.publisher,
            id: OfferId::default(),
        };
        let share = Share::of(&offered.tenant);
        if offered.message.qos() > QoS::AtMostOnce
            && self.counts.admits(&self.tenancy, OUTSTANDING_MAX, &share, 1)
        {
            self.counts.add(share, 1);
            self.last += 1;
            self.open.insert(self.last, OpenOffer { offered, downgraded });
            if let Some(members) = downgraded {
                self.downgraded.entry(members).or_default().insert(self.last);
            }
            offer.id = OfferId(self.last);
        }
        offer
    }

    /// Records that one of these members subscribes at QoS 2, and may get the messages offered to them so far.
    pub(super) fn revoke_downgrades(&mut self, members: PeerMembers) {
        for id in self.downgraded.remove(&members).into_iter().flatten() {
            self.open.entry(id).and_modify(|offer| offer.downgraded = None);
        }
    }

    /// Handles a peer's response. Returns the offer if it was refused and should go to another owner.
    pub(super) fn settle(&mut self, id: OfferId, is_taken: bool) -> Option<OfferedMessage> {
        self.remove(id.0).filter(|_| !is_taken).map(|offer| offer.offered)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Removes the offers that may be delivered twice, and returns them in their original order.
    pub(super) fn take_repeatable(&mut self) -> Vec<OfferedMessage> {
        self.take(|_, offer| offer.is_repeatable()).into_iter().map(|(_, offer)| offer.offered).collect()
    }

    /// Removes the unacknowledged offers that were made to a peer process that has gone.
    ///
    /// Returns the messages to offer to other owners, in their original order, and the number of lost
    /// messages. A message is lost if a client may have received it at QoS 2, because it must then not be sent to
    /// another client ([MQTT-4.8.2-5]). The `unsent` offers wait for the next process, unless `is_last`.
    pub(super) fn take_orphans(
        &mut self,
        node: u8,
        unsent: &HashSet<OfferId>,
        is_last: bool,
    ) -> (Vec<OfferedMessage>, usize) {
        let is_unsent = |id: u64| unsent.contains(&OfferId(id));
        let mut orphans =
            self.take(|id, offer| offer.offered.tried.last() == Some(&node) && (is_last || !is_unsent(id)));
        let lost = orphans.extract_if(.., |(id, offer)| !offer.is_repeatable() && !is_unsent(*id)).count();
        (orphans.into_iter().map(|(_, offer)| offer.offered).collect(), lost)
    }

    /// Removes the selected offers, and returns them in their original order.
    fn take(&mut self, is_selected: impl Fn(u64, &OpenOffer) -> bool) -> Vec<(u64, OpenOffer)> {
        let selected = self.open.iter().filter(|(id, offer)| is_selected(**id, offer));
        let mut ids: Vec<u64> = selected.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| Some((id, self.remove(id)?))).collect()
    }

    fn remove(&mut self, id: u64) -> Option<OpenOffer> {
        let offer = self.open.remove(&id)?;
        self.counts.remove(&Share::of(&offer.offered.tenant), 1);
        if let Some(members) = offer.downgraded
            && let Some(ids) = self.downgraded.get_mut(&members)
        {
            ids.remove(&id);
            if ids.is_empty() {
                self.downgraded.remove(&members);
            }
        }
        Some(offer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_many_unacknowledged_offers_leaves_room_for_another() {
        let mut offers = OutstandingOffers::new(Tenancy::shared());
        let message = super::super::tests::message("t", QoS::AtLeastOnce, Vec::new());
        let [flood, other] = ["a", "b"].map(|tenant| {
            OfferedMessage::refused_locally(tenant.parse().expect("a name"), message.clone(), 1)
        });
        while offers.add(flood.clone(), None).id != OfferId::default() {}
        assert_eq!(offers.open.len(), OUTSTANDING_MAX / 10 * 9);
        assert_ne!(offers.add(other, None).id, OfferId::default());
        offers.take_repeatable();
        assert_eq!(offers.counts.used(), 0);
    }
}

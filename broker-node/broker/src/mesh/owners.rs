//! Decides which owner of a shared subscription gets a message: this node, a peer or the message log.
//!
//! The first owner is selected once, before the message is submitted to the log. If that owner refuses it, or its
//! member leaves without acknowledging it, [`Mesh::hand_over`] tries the others, including the log.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use revoq_credentials::TenantName;
use revoq_message::Message;
use revoq_message_log::{GROUPS_MAX, Outcome, Position};
use revoq_mqtt::{QoS, TopicFilter};
use revoq_routing::{FilterKey, MemberSelectionInput, NewGroups, PeerInterest, SharedGroup, stable_hash};
use tokio::time::{Instant, sleep};

use super::{
    ForwardedMessage, HashedTenantName, LOCAL_SLOT, LOG_SLOT, Mesh, OfferedMessage, POLL_INTERVAL,
    SHUTDOWN_TIMEOUT,
};

/// The first owner of each shared subscription that matches a message.
#[derive(Default)]
pub(crate) struct GroupOwners {
    /// Each group's id, and its owner's slot. Sorted by id.
    first: Vec<(u64, u8)>,
    /// Whether the interest table may lack groups of the log. The log then also serves all that are not listed.
    is_incomplete: bool,
}

impl GroupOwners {
    /// Whether the log may serve any group.
    pub(crate) fn includes_log(&self) -> bool {
        self.is_incomplete || self.first.iter().any(|(_, slot)| *slot == LOG_SLOT)
    }

    /// The known groups that the log serves.
    pub(crate) fn of_log(&self) -> Vec<u64> {
        self.first.iter().filter(|(_, slot)| *slot == LOG_SLOT).map(|(group, _)| *group).collect()
    }

    /// If the log must match the groups itself, returns those that it must skip.
    pub(crate) fn skipped_by_log(&self) -> Option<Vec<u64>> {
        self.is_incomplete.then(|| self.of_nodes().map(|(group, _)| group).collect())
    }

    /// Whether a group has an owner.
    pub(crate) fn contains(&self, group: u64) -> bool {
        self.first.binary_search_by_key(&group, |(other, _)| *other).is_ok()
    }

    /// The groups that broker nodes serve, each with its node's slot.
    pub(super) fn of_nodes(&self) -> impl Iterator<Item = (u64, u8)> {
        self.first.iter().copied().filter(|(_, slot)| *slot != LOG_SLOT)
    }
}

/// The log's response to a message for one group. Resolves to `None` if the log was replaced.
pub(crate) type GroupStoreResponse = BoxFuture<'static, Option<Outcome>>;

/// The message log, as an owner of shared subscriptions.
pub(crate) trait SharedSubscriptionStore: Send + Sync {
    /// Whether the log may have groups that it has not announced to this node.
    fn may_have_unknown_groups(&self) -> bool;
    /// Submits a message for a member of `group`, whether or not the response is awaited.
    fn store_for_group(&self, tenant: &TenantName, message: &Message, group: u64) -> GroupStoreResponse;
}

/// The owner that a message was handed over to.
pub(crate) enum NewOwner {
    Local,
    Peer,
    Log(GroupStoreResponse),
}

impl Mesh {
    /// Registers the client of the message log.
    pub(crate) fn set_group_store(&self, group_store: Weak<dyn SharedSubscriptionStore>) {
        // It is set once for the life of the process.
        let _ = self.group_store.set(group_store);
    }

    /// Selects the first owners for a QoS 1 or 2 message that the log can store.
    pub(crate) fn select_owners(
        &self,
        tenant_key: &HashedTenantName,
        message: &Message,
        draw: MemberSelectionInput,
        has_lease: impl FnOnce() -> bool,
    ) -> GroupOwners {
        // The table must not change between the check of its lease and its use.
        let others = self.others.read();
        let is_incomplete = self.is_log_announcing.load(Ordering::Relaxed) || !has_lease();
        GroupOwners { is_incomplete, ..self.first_owners(&others, tenant_key, message, draw, true) }
    }

    pub(super) fn first_owners(
        &self,
        others: &PeerInterest,
        tenant_key: &HashedTenantName,
        message: &Message,
        draw: MemberSelectionInput,
        may_store: bool,
    ) -> GroupOwners {
        let mut first = Vec::new();
        let mut stored = 0;
        others.each_group(tenant_key.key, message.topic(), |group| {
            let mut owners = self.owners(group, message, draw).filter(|slot| may_store || *slot != LOG_SLOT);
            let Some(mut owner) = owners.next() else { return };
            if owner == LOG_SLOT && stored >= GROUPS_MAX {
                // Until its upgrade is complete, the log ignores further groups, so these prefer any other owner.
                owner = owners.find(|slot| *slot == LOCAL_SLOT || self.is_linked(*slot)).unwrap_or(LOG_SLOT);
            }
            stored += usize::from(owner == LOG_SLOT);
            first.push((group.id(), owner));
        });
        first.sort_unstable();
        GroupOwners { first, is_incomplete: false }
    }

    /// Offers a message to the owners that have not been tried, until one accepts it. `offer_locally` offers it to
    /// the local members.
    pub(crate) fn hand_over(
        &self,
        mut offered: OfferedMessage,
        offer_locally: impl Fn() -> bool,
    ) -> Option<NewOwner> {
        while let Some(slot) = self.next_owner(&offered) {
            offered.tried.push(slot);
            match slot {
                LOCAL_SLOT if offer_locally() => return Some(NewOwner::Local),
                LOCAL_SLOT => {}
                LOG_SLOT => return self.offer_to_log(&offered).map(NewOwner::Log),
                _ => {
                    let publish = ForwardedMessage {
                        tenant: offered.tenant.clone(),
                        message: offered.message.clone(),
                        is_for_non_shared: false,
                        offers: vec![self.record_offer(slot, offered)],
                        position: Position::START,
                    };
                    let mut refused = Vec::new();
                    if self.send(slot, &publish, &mut refused).is_some() {
                        return Some(NewOwner::Peer);
                    }
                    offered = refused.pop()?;
                }
            }
        }
        // The table does not list offline sessions that are stored on this node.
        offer_locally().then_some(NewOwner::Local)
    }

    /// Waits for the responses to this node's offers, because it cannot hand over a refused message after it has
    /// stopped. Unanswered messages that are delivered at QoS 1 then also go to the log, if it has members of their
    /// groups.
    pub(crate) async fn settle_offers(&self) {
        let end = Instant::now() + SHUTDOWN_TIMEOUT;
        while !self.offers.lock().is_empty() && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
        }
        let repeatable = self.offers.lock().take_repeatable();
        for offered in repeatable.iter().filter(|offered| self.may_log_serve(&self.others.read(), offered)) {
            drop(self.offer_to_log(offered));
        }
    }

    fn next_owner(&self, offered: &OfferedMessage) -> Option<u8> {
        let draw = MemberSelectionInput { publisher: offered.publisher, random: rand::random() };
        let others = self.others.read();
        let next = offered.find_group(&others).and_then(|group| {
            self.owners(group, &offered.message, draw).find(|slot| !offered.tried.contains(slot))
        });
        next.or_else(|| self.may_log_serve(&others, offered).then_some(LOG_SLOT))
    }

    /// Whether the log can store a message, and has or may have members of its group.
    fn may_log_serve(&self, others: &PeerInterest, offered: &OfferedMessage) -> bool {
        if offered.message.qos() == QoS::AtMostOnce {
            return false;
        }
        offered.find_group(others).is_some_and(|group| group.has(LOG_SLOT))
            || self.is_log_announcing.load(Ordering::Relaxed)
            || self.group_store().is_some_and(|store| store.may_have_unknown_groups())
    }

    fn offer_to_log(&self, offered: &OfferedMessage) -> Option<GroupStoreResponse> {
        Some(self.group_store()?.store_for_group(&offered.tenant, &offered.message, offered.group))
    }

    fn group_store(&self) -> Option<Arc<dyn SharedSubscriptionStore>> {
        self.group_store.get()?.upgrade()
    }

    /// Returns the owners of a group in the order in which they are tried. Peers without a link come last,
    /// because messages for them are only queued, and such peers may never return. The log comes just before
    /// those peers if all the group's members in the log are offline.
    fn owners<'a>(
        &'a self,
        group: &'a SharedGroup,
        message: &Message,
        draw: MemberSelectionInput,
    ) -> impl Iterator<Item = u8> + use<'a> {
        let topic = message.topic();
        let qos = message.qos();
        let order = group.order(self.strategy, LOCAL_SLOT, topic, qos, draw, |slot| self.node_at(slot));
        let order = order.filter(move |slot| *slot != LOG_SLOT || qos > QoS::AtMostOnce);
        let is_reachable = |slot: &u8| matches!(*slot, LOCAL_SLOT | LOG_SLOT) || self.is_linked(*slot);
        let reachable = order.clone().filter(is_reachable);
        let offline_log_members = (qos > QoS::AtMostOnce && group.has(LOG_SLOT)).then_some(LOG_SLOT);
        // The last part lists the linked peers again, because a link may open in the meantime.
        reachable.chain(offline_log_members).chain(order.filter(|slot| *slot != LOCAL_SLOT))
    }

    /// Whether this node has members of a shared subscription, and no linked node with a lower id has any.
    pub(crate) fn is_first_owner(&self, tenant: &TenantName, filter: &TopicFilter) -> bool {
        let Some(inner) = filter.inner() else { return false };
        let key = FilterKey::new(stable_hash(tenant.as_str().as_bytes()), &inner);
        let others = self.others.read();
        let Some(group) = others.group(key, stable_hash(filter.as_bytes())) else { return false };
        let owners =
            group.owners(QoS::AtLeastOnce).filter(|slot| *slot == LOCAL_SLOT || self.is_linked(*slot));
        owners.min_by_key(|slot| self.node_at(*slot)) == Some(LOCAL_SLOT)
    }

    /// Whether the limit on shared subscriptions lets a client subscribe to a filter.
    pub(crate) fn admits_member(&self, tenant: u64, filter: &TopicFilter, new: &mut NewGroups) -> bool {
        filter.inner().is_none_or(|inner| {
            self.others.read().admits_member(
                FilterKey::new(tenant, &inner),
                stable_hash(filter.as_bytes()),
                new,
            )
        })
    }

    fn is_linked(&self, slot: u8) -> bool {
        let peers = self.peers.load();
        peers
            .get(usize::from(slot))
            .and_then(Option::as_ref)
            .is_some_and(|peer| peer.sending.lock().is_open())
    }

    /// Returns the id of the node in a slot. Slots are local, whereas ids let all nodes make the same choice.
    fn node_at(&self, slot: u8) -> u64 {
        let peers = self.peers.load();
        let peer = peers.get(usize::from(slot)).and_then(Option::as_ref);
        peer.map_or(self.node.0, |peer| peer.listed.node.0)
    }
}

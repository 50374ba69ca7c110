//! Tells peers at which QoS the local members of a shared subscription receive messages.
//!
//! The delivered QoS, not the published one, decides whether a message may go to a second member after a node has
//! failed ([MQTT-4.8.2-5]). The publisher's node must know it in advance, because a failed node reports nothing.
//!
//! For each group, a node therefore announces a *marker*: a filter of a tenant that cannot exist, whose two QoS
//! classes stand for members at QoS 1 and members at QoS 2. It is counted, ordered and resynchronized like any
//! filter. Nodes of release 0.6.0 store it and never match it. They announce no markers, so their members count as
//! receiving QoS 2.

use revoq_credentials::TenantName;
use revoq_mqtt::{QoS, TopicFilter};
use revoq_routing::{FilterKey, FilterShape, InterestNotice, PeerInterest, QosClasses, stable_hash};

use super::Mesh;

/// Takes the place of the hash of a tenant's name. Like the rest of a marker, it must be the same in every release.
const MARKER_TENANT: u64 = u64::from_be_bytes(*b"$members");
/// The shape of a filter with one level and no wildcard.
const MARKER_SHAPE: u32 = 0b100;
const AT_QOS_1: QosClasses = QosClasses { qos_0: true, qos_1_2: false };
const AT_QOS_2: QosClasses = QosClasses { qos_0: false, qos_1_2: true };

/// The interest that one subscription announces to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SubscriptionInterest {
    /// The messages to forward.
    pub(crate) classes: QosClasses,
    /// The granted QoS, if the subscription is shared.
    pub(crate) member_qos: Option<QoS>,
}

impl SubscriptionInterest {
    /// The interest of a non-shared subscription that gets all its messages from the mesh.
    pub(crate) const EVERYTHING: SubscriptionInterest =
        SubscriptionInterest { classes: QosClasses::EVERYTHING, member_qos: None };

    /// Returns the marker of the subscription's group and the class that the subscription adds to it, if any.
    pub(super) fn marker(self, tenant: u64, filter: &TopicFilter) -> Option<(FilterKey, QosClasses)> {
        let class = match self.member_qos.filter(|_| self.classes.qos_1_2)? {
            QoS::AtMostOnce => return None,
            QoS::AtLeastOnce => AT_QOS_1,
            QoS::ExactlyOnce => AT_QOS_2,
        };
        Some((GroupMarker::new(tenant, stable_hash(filter.as_bytes())).key(), class))
    }
}

/// Identifies the marker of one tenant's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupMarker(u64);

impl GroupMarker {
    pub(super) fn of(tenant: &TenantName, group: u64) -> GroupMarker {
        GroupMarker::new(stable_hash(tenant.as_str().as_bytes()), group)
    }

    fn new(tenant: u64, group: u64) -> GroupMarker {
        GroupMarker(stable_hash([tenant.to_be_bytes(), group.to_be_bytes()].as_flattened()))
    }

    /// Returns the marker of a notice that announces members at QoS 2.
    pub(super) fn with_qos_2_members(notice: &InterestNotice) -> Option<GroupMarker> {
        let InterestNotice::Filter { key, wants, .. } = notice else { return None };
        (key.tenant == MARKER_TENANT && wants.qos_1_2).then_some(GroupMarker(key.hash))
    }

    /// Whether a peer has members at QoS 1, and none at QoS 2.
    pub(super) fn is_downgraded_by(self, others: &PeerInterest, slot: u8) -> bool {
        others.wants(slot, self.key()) == AT_QOS_1
    }

    fn key(self) -> FilterKey {
        FilterKey { tenant: MARKER_TENANT, shape: FilterShape::from(MARKER_SHAPE), hash: self.0 }
    }
}

impl Mesh {
    /// Whether this node has members of a group at QoS 1, and none at QoS 2.
    pub(crate) fn downgrades_locally(&self, tenant: &TenantName, group: u64) -> bool {
        self.own.lock().wants(GroupMarker::of(tenant, group).key()) == AT_QOS_1
    }
}

use revoq_mqtt::QoS;

use super::shape::FilterKey;
use crate::strategy::stable_hash;

/// The QoS classes of messages that a broker node needs from its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QosClasses {
    /// QoS 0 messages.
    pub qos_0: bool,
    /// QoS 1 and QoS 2 messages.
    pub qos_1_2: bool,
}

/// A change in one broker node's interest, sent to its peers.
///
/// A peer must apply all of a node's notices in order. The checksum
/// [`OwnInterest::checksum`](super::OwnInterest::checksum) detects a missed notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterestNotice {
    /// A change in the non-shared subscriptions to a filter.
    Filter {
        /// The filter.
        key: FilterKey,
        /// The QoS classes that the node needed before the change.
        was: QosClasses,
        /// The QoS classes that it needs now. [`QosClasses::NOTHING`] withdraws the filter.
        wants: QosClasses,
    },
    /// A change in the membership of a shared subscription.
    Group {
        /// The filter without its shared subscription prefix.
        key: FilterKey,
        /// [`SharedGroup::id`](super::SharedGroup::id).
        group: u64,
        /// The node's encoded [`SharedGroupMemberCounts`](super::SharedGroupMemberCounts) before the change.
        was: u32,
        /// The node's encoded members now. Zero means that the node is no longer an owner.
        members: u32,
    },
}

impl QosClasses {
    /// No messages.
    pub const NOTHING: QosClasses = QosClasses { qos_0: false, qos_1_2: false };
    /// Messages of every QoS, which is what a connected client needs.
    pub const EVERYTHING: QosClasses = QosClasses { qos_0: true, qos_1_2: true };

    /// Returns the flags indexed by [`qos_class`].
    pub(crate) fn by_class(self) -> [bool; 2] {
        [self.qos_0, self.qos_1_2]
    }
}

/// The wire format, which must be the same on every node: peers exchange these bits and include them in the
/// checksum.
impl From<QosClasses> for u8 {
    fn from(wants: QosClasses) -> u8 {
        u8::from(wants.qos_0) | u8::from(wants.qos_1_2) << 1
    }
}

impl From<u8> for QosClasses {
    fn from(bits: u8) -> QosClasses {
        QosClasses { qos_0: bits & 1 != 0, qos_1_2: bits & 2 != 0 }
    }
}

impl From<[bool; 2]> for QosClasses {
    fn from([qos_0, qos_1_2]: [bool; 2]) -> QosClasses {
        QosClasses { qos_0, qos_1_2 }
    }
}

/// Returns the index into per-class arrays: 0 for QoS 0, and 1 for QoS 1 and 2.
pub(crate) fn qos_class(qos: QoS) -> usize {
    usize::from(qos != QoS::AtMostOnce)
}

impl InterestNotice {
    /// Returns the amount that this notice adds, with wrapping, to its node's interest checksum.
    pub(crate) fn checksum_delta(&self) -> u64 {
        match *self {
            InterestNotice::Filter { key, was, wants } => {
                let term = |wants: QosClasses| term(key, 0, u8::from(wants).into());
                term(wants).wrapping_sub(term(was))
            }
            InterestNotice::Group { key, group, was, members } => {
                term(key, group, members).wrapping_sub(term(key, group, was))
            }
        }
    }
}

/// Returns the checksum term of one filter or group, or zero if it is not announced. Must be the same on
/// every node.
fn term(key: FilterKey, group: u64, value: u32) -> u64 {
    if value == 0 {
        return 0;
    }
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&key.tenant.to_be_bytes());
    bytes[8..16].copy_from_slice(&key.hash.to_be_bytes());
    bytes[16..24].copy_from_slice(&group.to_be_bytes());
    bytes[24..28].copy_from_slice(&u32::from(key.shape).to_be_bytes());
    bytes[28..].copy_from_slice(&value.to_be_bytes());
    stable_hash(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes that run different releases must compute the same checksum.
    #[test]
    fn checksum_deltas_match_their_test_vectors() {
        let key = FilterKey::new(1, &"a/+".parse().expect("a filter"));
        let filter = |was, wants| InterestNotice::Filter { key, was, wants }.checksum_delta();
        let group = |was, members| InterestNotice::Group { key, group: 5, was, members }.checksum_delta();
        assert_eq!(
            (filter(QosClasses::NOTHING, QosClasses::EVERYTHING), group(0, 3)),
            (9_572_755_220_493_780_414, 2_117_586_602_621_153_613)
        );
        assert_eq!(
            filter(QosClasses::EVERYTHING, QosClasses::NOTHING),
            filter(QosClasses::NOTHING, QosClasses::EVERYTHING).wrapping_neg()
        );
        assert_eq!(group(0, 2).wrapping_add(group(2, 3)), group(0, 3));
    }
}

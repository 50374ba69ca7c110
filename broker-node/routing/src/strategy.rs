//! Load-balancing strategies for shared subscriptions.

use revoq_mqtt::Topic;
use siphasher::sip::SipHasher13;

/// How to select the member of a shared subscription that receives a message. MQTT 5.0 section 4.8.2 leaves
/// this to the server.
///
/// With every strategy, a member that cannot accept the message is skipped and the next member of the group
/// is tried. That next member therefore receives the skipped member's share, except with round robin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SharedSubscriptionStrategy {
    /// Members take turns. Over any sequence of messages, the counts of the available members differ by at
    /// most one.
    #[default]
    RoundRobin,
    /// Each message goes to a member chosen uniformly at random.
    Random,
    /// All messages go to one member, until it leaves or cannot accept a message.
    Sticky,
    /// All messages from one publisher go to the same member, as long as the membership does not change.
    HashClientId,
    /// All messages on one topic go to the same member, as long as the membership does not change.
    HashTopic,
    /// Round robin among the members on the publisher's broker node.
    ///
    /// A [`SharedSubscriptions`](crate::SharedSubscriptions) holds only the members on one node, so it treats
    /// this as [`RoundRobin`](Self::RoundRobin). The caller tries other nodes only if
    /// [`SharedSubscriptions::offer`](crate::SharedSubscriptions::offer) finds no local member.
    LocalFirst,
}

/// The per-message inputs to a [`SharedSubscriptionStrategy`], apart from the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSelectionInput {
    /// [`stable_hash`] of the publisher's client id, computed once per client rather than per message.
    pub publisher: u64,
    /// A uniformly distributed random number. Used only by [`SharedSubscriptionStrategy::Random`].
    pub random: u64,
}

impl SharedSubscriptionStrategy {
    /// All strategies.
    pub const ALL: [SharedSubscriptionStrategy; 6] = [
        SharedSubscriptionStrategy::RoundRobin,
        SharedSubscriptionStrategy::Random,
        SharedSubscriptionStrategy::Sticky,
        SharedSubscriptionStrategy::HashClientId,
        SharedSubscriptionStrategy::HashTopic,
        SharedSubscriptionStrategy::LocalFirst,
    ];

    /// Returns the name used in configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SharedSubscriptionStrategy::RoundRobin => "round_robin",
            SharedSubscriptionStrategy::Random => "random",
            SharedSubscriptionStrategy::Sticky => "sticky",
            SharedSubscriptionStrategy::HashClientId => "hash_client_id",
            SharedSubscriptionStrategy::HashTopic => "hash_topic",
            SharedSubscriptionStrategy::LocalFirst => "local_first",
        }
    }

    /// Looks up a strategy by its [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<SharedSubscriptionStrategy> {
        SharedSubscriptionStrategy::ALL.into_iter().find(|strategy| strategy.name() == name)
    }

    /// Returns the key that, together with the membership, determines the selected member.
    pub(crate) fn key(self, topic: &Topic, selection: MemberSelectionInput) -> u64 {
        match self {
            SharedSubscriptionStrategy::RoundRobin
            | SharedSubscriptionStrategy::LocalFirst
            | SharedSubscriptionStrategy::Sticky => 0,
            SharedSubscriptionStrategy::Random => selection.random,
            SharedSubscriptionStrategy::HashClientId => selection.publisher,
            SharedSubscriptionStrategy::HashTopic => stable_hash(topic.as_bytes()),
        }
    }
}

/// Hashes `bytes` with the same result on every node and in every release: SipHash-1-3 with a zero key.
///
/// A secret key would differ between nodes and restarts, which would move publishers to other members. It
/// would also add no protection: a client can already overload one member by always using the same topic and
/// client id.
#[must_use]
pub fn stable_hash(bytes: &[u8]) -> u64 {
    SipHasher13::new().hash(bytes)
}

/// Maps a uniformly distributed 64-bit `key` to the range `0..buckets`.
pub(crate) fn scale(key: u64, buckets: usize) -> usize {
    let scaled = (u128::from(key) * buckets as u128) >> u64::BITS;
    usize::try_from(scaled).expect("less than `buckets`")
}

/// Maps `key` to the range `0..buckets` so that few keys move when the last bucket is added or removed
/// (Lamping and Veach, "A Fast, Minimal Memory, Consistent Hash Algorithm", 2014).
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates, which ends the loop")]
pub(crate) fn jump_hash(mut key: u64, buckets: usize) -> usize {
    let mut bucket = 0;
    let mut next = 0;
    while next < buckets {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let stretch = (1_u64 << 31) as f64 / ((key >> 33) + 1) as f64;
        next = ((bucket + 1) as f64 * stretch) as usize;
    }
    bucket
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_hash_matches_its_test_vector() {
        // The value from other SipHash-1-3 implementations. A change would move every publisher to another
        // member.
        assert_eq!(stable_hash(b""), 0xD1FB_A762_150C_532C);
        assert_eq!(stable_hash(b"device-1"), stable_hash(&b"device-1"[..]));
        assert_ne!(stable_hash(b"device-1"), stable_hash(b"device-2"));
    }

    #[test]
    fn keys_are_spread_evenly_over_all_buckets() {
        for buckets in [1, 2, 3, 10, 100] {
            let keys = (0..buckets as u64 * 1_000).map(|n| stable_hash(&n.to_be_bytes()));
            let mut hits = vec![[0_usize; 2]; buckets];
            for key in keys {
                hits[scale(key, buckets)][0] += 1;
                hits[jump_hash(key, buckets)][1] += 1;
            }
            // The tolerance is six standard deviations for 1,000 expected hits per bucket.
            assert!(hits.iter().flatten().all(|count| count.abs_diff(1_000) < 190), "{buckets}: {hits:?}");
        }
        assert_eq!((scale(0, 7), scale(u64::MAX, 7), scale(u64::MAX, 1)), (0, 6, 0));
    }

    #[test]
    fn adding_a_bucket_moves_keys_only_to_that_bucket() {
        for buckets in 1..20 {
            let keys = (0..1_000_u64).map(|n| stable_hash(&n.to_be_bytes()));
            let moved = keys.filter(|key| jump_hash(*key, buckets) != jump_hash(*key, buckets + 1));
            let to: Vec<usize> = moved.map(|key| jump_hash(key, buckets + 1)).collect();
            assert!(to.iter().all(|bucket| *bucket == buckets), "{to:?}");
            assert!(to.len().abs_diff(1_000 / (buckets + 1)) < 100, "{buckets}: {}", to.len());
        }
    }

    #[test]
    fn strategy_names_round_trip() {
        for strategy in SharedSubscriptionStrategy::ALL {
            assert_eq!(SharedSubscriptionStrategy::from_name(strategy.name()), Some(strategy));
        }
        assert_eq!(SharedSubscriptionStrategy::from_name("roundrobin"), None);
    }
}

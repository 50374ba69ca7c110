use revoq_mqtt::{Level, Topic, TopicFilter};
use siphasher::sip::SipHasher13;

/// Maximum number of levels that fit in a [`FilterShape`]. A longer filter is announced as its first levels
/// followed by `#`.
const LEVELS_MAX: usize = 30;

/// The wildcard pattern of a filter: its number of levels, the positions of `+`, and whether it ends with
/// `#`. Filters with the same shape are looked up in the same way.
///
/// A shape is encoded as one integer, which peers exchange. Bit 0 is set if the filter ends with `#`. Each
/// following bit represents one level, starting with the first, and is set for `+`. The highest set bit is an
/// end marker, not a level. A value without an end marker decodes as [`FilterShape::ANY`], so every integer
/// is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FilterShape(u32);

/// The hashed form of a filter that broker nodes exchange.
///
/// Filters with the same key are treated as one. Collisions are rare, and at worst cause a message to be
/// forwarded unnecessarily.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FilterKey {
    /// [`stable_hash`](crate::stable_hash) of the tenant's name.
    pub tenant: u64,
    /// The shape of the filter.
    pub shape: FilterShape,
    /// Hash of the literal levels and their positions. The same on every node and in every release.
    pub hash: u64,
}

/// A topic whose levels are hashed once, for lookups under any number of shapes.
pub(crate) struct HashedTopic {
    /// Prefix sums of the level hashes. The hash of level `i` is `sums[i + 1] - sums[i]`.
    sums: [u64; LEVELS_MAX + 1],
    /// The number of levels, saturating at `LEVELS_MAX + 1`.
    levels: usize,
    is_reserved: bool,
}

impl FilterShape {
    /// Matches every topic. Unlike `#`, it also matches topics that start with `$`.
    pub const ANY: FilterShape = FilterShape(0);

    fn new(levels: usize, singles: u32, multi: bool) -> FilterShape {
        FilterShape(((1 << levels) | singles) << 1 | u32::from(multi))
    }

    /// Returns the number of levels before `#`, and a bit mask of the `+` levels. Must not be called on
    /// [`FilterShape::ANY`].
    fn levels(self) -> (usize, u32) {
        let marked = self.0 >> 1;
        let end = marked.ilog2();
        (end as usize, marked ^ (1 << end))
    }

    fn is_multi(self) -> bool {
        self.0 & 1 == 1
    }
}

impl From<u32> for FilterShape {
    fn from(bits: u32) -> FilterShape {
        if bits >> 1 == 0 { FilterShape::ANY } else { FilterShape(bits) }
    }
}

impl From<FilterShape> for u32 {
    fn from(shape: FilterShape) -> u32 {
        shape.0
    }
}

impl FilterKey {
    /// Computes the key of `filter`. For a shared subscription, pass [`TopicFilter::inner`].
    #[must_use]
    pub fn new(tenant: u64, filter: &TopicFilter) -> FilterKey {
        let mut levels = 0;
        let mut singles = 0;
        let mut multi = false;
        let mut hash = 0_u64;
        for level in filter.levels() {
            match level {
                Level::Multi => multi = true,
                _ if levels == LEVELS_MAX => {
                    multi = true;
                    break;
                }
                Level::Single => singles |= 1 << levels,
                Level::Name(name) => hash = hash.wrapping_add(hash_level(levels, name)),
            }
            levels += usize::from(level != Level::Multi);
        }
        FilterKey { tenant, shape: FilterShape::new(levels, singles, multi), hash }
    }

    /// Returns the key that matches every topic of `tenant`.
    pub(crate) fn any(tenant: u64) -> FilterKey {
        FilterKey { tenant, shape: FilterShape::ANY, hash: 0 }
    }
}

impl HashedTopic {
    pub(crate) fn new(topic: &Topic) -> HashedTopic {
        let mut hashed =
            HashedTopic { sums: [0; LEVELS_MAX + 1], levels: 0, is_reserved: topic.is_reserved() };
        let mut sum = 0_u64;
        for (position, level) in topic.levels().take(LEVELS_MAX + 1).enumerate() {
            hashed.levels = position + 1;
            if let Some(next) = hashed.sums.get_mut(position + 1) {
                sum = sum.wrapping_add(hash_level(position, level));
                *next = sum;
            }
        }
        hashed
    }

    /// Returns the [`FilterKey::hash`] of the only filter with this shape that matches the topic, or `None`
    /// if no such filter exists.
    pub(crate) fn hash(&self, shape: FilterShape) -> Option<u64> {
        if shape == FilterShape::ANY {
            return Some(0);
        }
        let (levels, mut singles) = shape.levels();
        let fits = levels == self.levels || (shape.is_multi() && levels < self.levels);
        let starts_with_wildcard = singles & 1 == 1 || levels == 0;
        if !fits || (self.is_reserved && starts_with_wildcard) {
            return None;
        }
        let mut hash = self.sums[levels];
        while singles != 0 {
            let at = singles.trailing_zeros() as usize;
            hash = hash.wrapping_sub(self.sums[at + 1].wrapping_sub(self.sums[at]));
            singles &= singles - 1;
        }
        Some(hash)
    }
}

/// The hash includes the position, so that `a/b` and `b/a` have different sums.
fn hash_level(position: usize, name: &[u8]) -> u64 {
    SipHasher13::new_with_keys(0, position as u64).hash(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes that run different releases must compute the same keys.
    #[test]
    fn keys_match_their_test_vectors() {
        let key = |text: &str| {
            let key = FilterKey::new(1, &text.parse().expect("a filter"));
            (u32::from(key.shape), key.hash)
        };
        assert_eq!(key("#"), (0b11, 0));
        assert_eq!(key("+/a/+/#"), (0b1_1011, key("+/a").1));
        assert_eq!(key("a/b"), (0b1000, 9_190_693_769_228_180_302));
        assert_ne!(key("a/b").1, key("b/a").1);
    }
}

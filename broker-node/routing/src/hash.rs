use std::collections::HashMap;
use std::hash::Hash;

use ahash::RandomState;

/// A hash map whose keys are chosen by untrusted peers.
pub(crate) type SeededMap<K, V> = HashMap<K, V, RandomState>;

/// Shrinks the map if at least three quarters of its capacity are unused. Call it after a removal.
pub(crate) fn shrink_if_sparse<K: Eq + Hash, V>(map: &mut SeededMap<K, V>) {
    if map.len() * 4 <= map.capacity() {
        map.shrink_to(map.len() * 2);
    }
}

/// Secret random seeds for the hash tables.
///
/// They prevent hash flooding: a client that does not know the seeds cannot choose colliding names that turn
/// every lookup into a linear scan.
#[derive(Clone, Copy)]
pub struct HashSeeds([u64; 4]);

impl From<[u64; 4]> for HashSeeds {
    fn from(random: [u64; 4]) -> HashSeeds {
        HashSeeds(random)
    }
}

impl HashSeeds {
    pub(crate) fn hasher(self) -> RandomState {
        let [one, two, three, four] = self.0;
        RandomState::with_seeds(one, two, three, four)
    }
}

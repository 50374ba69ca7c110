//! An incrementally maintained digest of a store's rows.

use revoq_rows::Reader as _;
use revoq_rows::{MemoryStore, Write};

/// The sum of the hashes of all rows. It is independent of order, and a row can be subtracted again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreDigest(u128);

impl StoreDigest {
    /// Computes the digest of a whole store.
    pub(crate) fn of(store: &MemoryStore) -> StoreDigest {
        StoreDigest(store.rows().fold(0, |sum, (key, value)| sum.wrapping_add(row(key, value))))
    }

    /// Commits writes to the store and updates the digest from the resulting rows.
    pub(crate) fn write(&mut self, store: &mut MemoryStore, writes: &[Write]) {
        let sum = |store: &MemoryStore| {
            let rows = writes.iter().filter_map(|write| {
                let (Write::Put(key, _) | Write::Delete(key) | Write::DeleteOnce(key)) = write;
                store.get(key).expect("in-memory reads cannot fail").map(|value| row(key, &value))
            });
            rows.fold(0, u128::wrapping_add)
        };
        let before = sum(store);
        store.commit(writes);
        self.0 = self.0.wrapping_sub(before).wrapping_add(sum(store));
    }

    /// Returns the low 64 bits, for traces.
    pub(crate) fn short(self) -> u64 {
        u64::try_from(self.0 & u128::from(u64::MAX)).expect("64 bits")
    }
}

/// Two FNV-1a hashes with different first bytes, computed in one pass. The key's length is hashed too, so that
/// the boundary between key and value is unambiguous.
fn row(key: &[u8], value: &[u8]) -> u128 {
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let [mut one, mut other] = [0x51, 0xa7].map(|start| mix(0xcbf2_9ce4_8422_2325, start));
    for part in [(key.len() as u64).to_be_bytes().as_slice(), key, value] {
        for &byte in part {
            one = mix(one, byte);
            other = mix(other, byte);
        }
    }
    u128::from(one) << 64 | u128::from(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Write {
        Write::Put(key.into(), value.into())
    }

    #[test]
    fn digest_depends_only_on_the_final_rows() {
        let mut store = MemoryStore::new();
        let mut digest = StoreDigest::default();
        digest.write(&mut store, &[put("a", "1"), put("b", "2"), put("ab", "")]);
        digest
            .write(&mut store, &[put("a", "3"), Write::Delete(b"b".to_vec()), Write::Delete(b"x".to_vec())]);
        assert_eq!(digest, StoreDigest::of(&store));
        let mut other = MemoryStore::new();
        let mut direct = StoreDigest::default();
        direct.write(&mut other, &[put("ab", ""), put("a", "3")]);
        assert_eq!(digest, direct);
        direct.write(&mut other, &[put("a", "4")]);
        assert_ne!(digest, direct);
    }
}

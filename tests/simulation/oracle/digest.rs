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

fn row(key: &[u8], value: &[u8]) -> u128 {
    let (one, other) = (hash(0x51, key, value), hash(0xa7, key, value));
    u128::from(one) << 64 | u128::from(other)
}

/// FNV-1a. The key's length is hashed too, so that the boundary between key and value is unambiguous.
fn hash(start: u8, key: &[u8], value: &[u8]) -> u64 {
    let length = (key.len() as u64).to_be_bytes();
    let bytes = [start].into_iter().chain(length).chain(key.iter().copied()).chain(value.iter().copied());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Write {
        Write::Put(key.into(), value.into())
    }

    #[test]
    fn digest_depends_only_on_the_final_rows() {
        let (mut store, mut digest) = (MemoryStore::new(), StoreDigest::default());
        digest.write(&mut store, &[put("a", "1"), put("b", "2"), put("ab", "")]);
        digest
            .write(&mut store, &[put("a", "3"), Write::Delete(b"b".to_vec()), Write::Delete(b"x".to_vec())]);
        assert_eq!(digest, StoreDigest::of(&store));
        let (mut other, mut direct) = (MemoryStore::new(), StoreDigest::default());
        direct.write(&mut other, &[put("ab", ""), put("a", "3")]);
        assert_eq!(digest, direct);
        direct.write(&mut other, &[put("a", "4")]);
        assert_ne!(digest, direct);
    }
}

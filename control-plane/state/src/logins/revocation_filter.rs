//! A blocked Bloom filter for the revoked JWT IDs that exceed a tenant's list.
//!
//! No revocation can expire, because a JWT with that ID may have any `iat` and `exp`. The filter forgets no ID
//! and has a fixed size. Its only error is to reject a JWT that was not revoked. The layout is stored, so it is
//! frozen.

use revoq_credentials::Fingerprint;

const BLOCKS: u16 = 16_384;
const BLOCK_BYTES: usize = 1_024;

/// The position of an ID in the filter. The first two bytes of its fingerprint select a block, and each further
/// pair selects a bit. An absent block is empty.
pub(crate) struct FilterEntry(pub(crate) Fingerprint);

impl FilterEntry {
    pub(crate) fn block(&self) -> u16 {
        self.word(0) % BLOCKS
    }

    pub(crate) fn is_in(&self, block: &[u8]) -> bool {
        self.bits().all(|(index, mask)| block.get(index).is_some_and(|byte| byte & mask != 0))
    }

    pub(crate) fn add_to(&self, block: &mut Vec<u8>) {
        block.resize(BLOCK_BYTES, 0);
        self.bits().for_each(|(index, mask)| block[index] |= mask);
    }

    fn bits(&self) -> impl Iterator<Item = (usize, u8)> {
        (1..16).map(|index| usize::from(self.word(index))).map(|bit| (bit / 8 % BLOCK_BYTES, 1 << (bit % 8)))
    }

    fn word(&self, index: usize) -> u16 {
        let Fingerprint(bytes) = &self.0;
        u16::from_be_bytes([bytes[2 * index], bytes[2 * index + 1]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_with_its_share_of_three_million_ids_tells_them_from_others() {
        let entry = |number: u32| FilterEntry(Fingerprint::of(&number.to_be_bytes()));
        let mut block = Vec::new();
        let share = 3_000_000 / u32::from(BLOCKS);
        assert!(!entry(0).is_in(&block));
        (0..share).for_each(|number| entry(number).add_to(&mut block));
        assert!((0..100_000).filter(|number| entry(*number).is_in(&block)).eq(0..share));
    }
}

//! The state digest: a hash chain over every write to the state.
use std::collections::VecDeque;

pub(crate) use revoq_rows::Digest;
use revoq_rows::{EntryHasher, Write};

/// Returns the digest after the entry at `index` has written `writes` and its change row.
pub(crate) fn advance(previous: &Digest, index: u64, writes: &[Write], change: Option<&[u8]>) -> Digest {
    EntryHasher::new(previous, index).finish_with(writes, change)
}

/// Formats the first 8 bytes of a digest as hex, for messages.
pub(crate) fn short_hex(digest: &Digest) -> String {
    hex::encode(&digest[..8])
}

/// Number of recent digests kept. A replica that lags by more entries cannot be compared.
const RECENT_MAX: usize = 8192;

/// The digests at the most recent indexes, in order.
#[derive(Default)]
pub(crate) struct RecentDigests(VecDeque<(u64, Digest)>);

impl RecentDigests {
    /// Discards the history after the state has been replaced.
    pub(crate) fn restart(&mut self, index: u64, digest: Digest) {
        self.0.clear();
        self.0.push_back((index, digest));
    }

    pub(crate) fn extend(&mut self, digests: impl IntoIterator<Item = (u64, Digest)>) {
        for digest in digests {
            if self.0.len() == RECENT_MAX {
                self.0.pop_front();
            }
            self.0.push_back(digest);
        }
    }

    /// Returns the latest digest at or before `index`.
    pub(crate) fn until(&self, index: u64) -> Option<(u64, Digest)> {
        let known = self.0.partition_point(|(at, _)| *at <= index);
        self.0.get(known.checked_sub(1)?).copied()
    }

    /// Returns the digest at exactly `index`.
    pub(crate) fn at(&self, index: u64) -> Option<Digest> {
        self.until(index).filter(|(at, _)| *at == index).map(|(_, digest)| digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas of different releases compare their digests.
    #[test]
    fn the_digest_of_an_entry_never_changes() {
        let mut writes: Vec<_> =
            (0..80_u8).map(|n| Write::Put(vec![n], vec![n; usize::from(n).pow(2)])).collect();
        writes.extend([Write::Delete(b"a".into()), Write::DeleteOnce(b"b".into())]);
        assert_eq!(short_hex(&advance(&[1; 32], 2, &writes, Some(b"c"))), "aa1ff9ac3b40e991");
    }

    #[test]
    fn recent_digests_are_found_by_index() {
        let mut recent = RecentDigests::default();
        assert_eq!(recent.until(9), None);
        recent.restart(5, [5; 32]);
        recent.extend((6..=8_u8).map(|index| (index.into(), [index; 32])));
        assert_eq!(recent.until(4), None);
        assert_eq!(recent.until(7), Some((7, [7; 32])));
        assert_eq!(recent.until(99), Some((8, [8; 32])));
        assert_eq!((recent.at(8), recent.at(9)), (Some([8; 32]), None));
        let last = 8 + RECENT_MAX as u64;
        recent.extend((9..=last).map(|index| (index, [1; 32])));
        assert_eq!((recent.at(8), recent.at(9)), (None, Some([1; 32])), "the oldest digest is evicted");
        recent.restart(3, [3; 32]);
        assert_eq!(recent.until(last), Some((3, [3; 32])));
        assert_eq!(short_hex(&[0xab; 32]), "abababababababab");
    }
}

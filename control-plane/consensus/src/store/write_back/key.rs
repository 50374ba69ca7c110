//! A row key that is usually compared and copied without following a pointer.
use std::cmp::Ordering;
use std::sync::Arc;

const HEAD_WORDS: usize = 5;
const HEAD_BYTES: usize = 8 * HEAD_WORDS;

/// Sorts like the bytes that it was made from.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct InlineKey {
    /// The first bytes as big-endian words, padded with zeros.
    head: [u64; HEAD_WORDS],
    /// The remaining bytes. Never empty.
    tail: Option<Arc<[u8]>>,
    len: usize,
}

impl InlineKey {
    pub(super) fn new(key: &[u8]) -> Self {
        let (head, tail) = key.split_at(key.len().min(HEAD_BYTES));
        let (whole, rest) = head.as_chunks();
        let mut head = [0; HEAD_WORDS];
        for word in 0..whole.len() {
            head[word] = u64::from_be_bytes(whole[word]);
        }
        for byte in rest.iter().rev() {
            head[whole.len()] = (head[whole.len()] >> 8) | (u64::from(*byte) << 56);
        }
        let tail = (!tail.is_empty()).then(|| tail.into());
        Self { head, tail, len: key.len() }
    }

    pub(super) fn append_to(&self, bytes: &mut Vec<u8>) {
        let words = self.head.map(u64::to_be_bytes);
        bytes.extend_from_slice(&words.as_flattened()[..self.len.min(HEAD_BYTES)]);
        bytes.extend_from_slice(self.tail.as_deref().unwrap_or_default());
    }
}

impl Ord for InlineKey {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        for word in 0..HEAD_WORDS {
            if self.head[word] != other.head[word] {
                return self.head[word].cmp(&other.head[word]);
            }
        }
        // The length tells padding from trailing zeros.
        self.tail.cmp(&other.tail).then(self.len.cmp(&other.len))
    }
}

impl PartialOrd for InlineKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

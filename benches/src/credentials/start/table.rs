//! Buffers and sorts millions of rows without an allocation per row.

/// A key and its value.
pub(super) type Row = (Vec<u8>, Vec<u8>);

/// Rows with distinct keys.
#[derive(Default)]
pub(super) struct TableBuffer {
    /// Alternating keys and values, each preceded by its length in two bytes.
    bytes: Vec<u8>,
    /// The length of the prefix that all keys share.
    common: usize,
}

impl TableBuffer {
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        let prefix = if self.bytes.is_empty() { key } else { &self.field(0).0[..self.common] };
        self.common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
        for field in [key, value] {
            let length = u16::try_from(field.len()).expect("generated rows are small");
            self.bytes.extend_from_slice(&length.to_ne_bytes());
            self.bytes.extend_from_slice(field);
        }
    }

    pub(super) fn into_sorted(self) -> impl Iterator<Item = Row> {
        // Abbreviated keys decide almost every comparison without a cache miss.
        let mut order = Vec::new();
        let mut at = 0;
        while at < self.bytes.len() {
            let (key, value_at) = self.field(at);
            let abbreviated = std::array::from_fn(|byte| key.get(self.common + byte).copied().unwrap_or(0));
            order.push((u64::from_be_bytes(abbreviated), at));
            at = self.field(value_at).1;
        }
        order.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| self.field(a.1).0.cmp(self.field(b.1).0)));
        order.into_iter().map(move |(_, at)| {
            let (key, value_at) = self.field(at);
            (key.to_vec(), self.field(value_at).0.to_vec())
        })
    }

    /// Returns the field at an offset, and the offset of the next field.
    fn field(&self, at: usize) -> (&[u8], usize) {
        let end = at + 2 + usize::from(u16::from_ne_bytes([self.bytes[at], self.bytes[at + 1]]));
        (&self.bytes[at + 2..end], end)
    }
}

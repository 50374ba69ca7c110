//! An entry under way: what it has changed so far lies over the rows.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use revoq_rows::{Pending, ReadError, Reader, Rows, Write, decode_row};

use crate::entry::{Entry, Limits};
use crate::keys;
use crate::records::{ShapesRow, Sums};
use crate::{Effect, PLACES, Position, Rule};

pub(crate) struct Transaction<'a> {
    reader: &'a dyn Reader,
    pending: Pending,
    /// Rows are encoded here, so that each needs memory only once.
    buffer: Vec<u8>,
    index: u64,
    /// The next place that is free.
    place: u64,
    pub(crate) time: u64,
    pub(crate) limits: Limits,
    pub(crate) effects: Vec<Effect>,
    /// Rows that almost every command reads, by tenant. They are written with the rest.
    tenants: BTreeMap<String, Tenant>,
}

/// See [`Transaction::tenants`].
#[derive(Default)]
pub(crate) struct Tenant {
    pub(crate) sums: Sums,
    pub(crate) shapes: ShapesRow,
    has_new_shapes: bool,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(reader: &'a dyn Reader, index: u64, entry: &Entry<'_>) -> Transaction<'a> {
        Transaction {
            reader,
            pending: Pending::default(),
            buffer: Vec::new(),
            index,
            place: 0,
            time: entry.time,
            limits: entry.limits,
            effects: Vec::new(),
            tenants: BTreeMap::new(),
        }
    }

    /// How many positions are left.
    pub(crate) fn places(&self) -> u64 {
        PLACES - self.place
    }

    /// The last position that was given away.
    pub(crate) fn last(&self) -> Position {
        Position::new(self.index, self.place.saturating_sub(1))
    }

    /// A position of its own for a command, or for a message that comes of one.
    pub(crate) fn advance(&mut self) -> Position {
        let position = Position::new(self.index, self.place);
        self.place += 1;
        position
    }

    pub(crate) fn row<T: for<'b> Decode<'b, ()>>(&self, key: &[u8]) -> Result<Option<T>, ReadError> {
        self.get(key)?.map(|bytes| decode_row(key, &bytes)).transpose()
    }

    pub(crate) fn exists(&self, key: &[u8]) -> Result<bool, ReadError> {
        Ok(self.get(key)?.is_some())
    }

    pub(crate) fn is_enabled(&self, rule: Rule) -> Result<bool, ReadError> {
        self.exists(&keys::enabled(rule))
    }

    /// The rows below a prefix, at most `limit`.
    pub(crate) fn below(&self, prefix: Vec<u8>, limit: usize) -> Result<Rows, ReadError> {
        let (from, to) = revoq_rows::prefix(prefix);
        self.scan(&from, &to, limit)
    }

    pub(crate) fn put<T: Encode<()>>(&mut self, key: Vec<u8>, value: &T) {
        self.buffer.clear();
        minicbor::encode(value, &mut self.buffer).expect("writing to memory does not fail");
        self.pending.put(key, self.buffer.clone());
    }

    /// An entry of an index: all of it is in the key.
    pub(crate) fn mark(&mut self, key: Vec<u8>) {
        self.pending.put(key, Vec::new());
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.pending.delete(key);
    }

    /// Of a row that is put once and never again.
    pub(crate) fn delete_once(&mut self, key: Vec<u8>) {
        self.pending.delete_once(key);
    }

    fn tenant(&mut self, name: &str) -> Result<&mut Tenant, ReadError> {
        if !self.tenants.contains_key(name) {
            let sums = self.row(&keys::sums(name))?.unwrap_or_default();
            let shapes = self.row(&keys::shapes(name))?.unwrap_or_default();
            self.tenants.insert(name.to_owned(), Tenant { sums, shapes, has_new_shapes: false });
        }
        Ok(self.tenants.get_mut(name).expect("it was put there"))
    }

    /// What a tenant has, to be changed with every row that counts.
    pub(crate) fn sums(&mut self, tenant: &str) -> Result<&mut Sums, ReadError> {
        Ok(&mut self.tenant(tenant)?.sums)
    }

    /// The shapes of the filters of a tenant.
    pub(crate) fn shapes(&mut self, tenant: &str) -> Result<&[(String, u64)], ReadError> {
        Ok(&self.tenant(tenant)?.shapes.shapes)
    }

    /// One more filter of a shape, or one fewer.
    pub(crate) fn count_shape(
        &mut self,
        tenant: &str,
        shape: String,
        is_more: bool,
    ) -> Result<(), ReadError> {
        let tenant = self.tenant(tenant)?;
        tenant.has_new_shapes = true;
        let shapes = &mut tenant.shapes.shapes;
        match shapes.iter().position(|(known, _)| *known == shape) {
            Some(at) if is_more => shapes[at].1 += 1,
            Some(at) if shapes[at].1 > 1 => shapes[at].1 -= 1,
            Some(at) => _ = shapes.remove(at),
            None if is_more => shapes.push((shape, 1)),
            None => {}
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> (Vec<Write>, Vec<Effect>) {
        for (name, tenant) in std::mem::take(&mut self.tenants) {
            self.put(keys::sums(&name), &tenant.sums);
            if tenant.has_new_shapes {
                self.put(keys::shapes(&name), &tenant.shapes);
            }
        }
        (self.pending.into_writes().collect(), self.effects)
    }
}

impl Reader for Transaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.pending.get(key, self.reader)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.pending.scan(from, to, limit, self.reader)
    }
}

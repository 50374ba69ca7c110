//! The changes of the entry being applied, as an overlay on the stored rows.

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
    /// A reusable encoding buffer, so that each row needs only one allocation.
    buffer: Vec<u8>,
    index: u64,
    /// The next free offset in the entry.
    place: u64,
    pub(crate) time: u64,
    pub(crate) limits: Limits,
    pub(crate) effects: Vec<Effect>,
    /// A per-tenant cache of the rows that almost every command reads. They are written with the other rows.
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

    /// Returns the last allocated position.
    pub(crate) fn last(&self) -> Position {
        Position::new(self.index, self.place.saturating_sub(1))
    }

    /// Allocates a position for a command, or for a message that a command produces.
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

    /// Returns up to `limit` rows with this prefix.
    pub(crate) fn below(&self, prefix: Vec<u8>, limit: usize) -> Result<Rows, ReadError> {
        let (from, to) = revoq_rows::prefix(prefix);
        self.scan(&from, &to, limit)
    }

    pub(crate) fn put<T: Encode<()>>(&mut self, key: Vec<u8>, value: &T) {
        self.buffer.clear();
        minicbor::encode(value, &mut self.buffer).expect("writing to memory does not fail");
        self.pending.put(key, self.buffer.clone());
    }

    /// Writes an index entry, which has a key and no value.
    pub(crate) fn mark(&mut self, key: Vec<u8>) {
        self.pending.put(key, Vec::new());
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.pending.delete(key);
    }

    /// Deletes a row that is only ever written once.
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

    /// Returns a tenant's usage counters. The caller must update them with every row that they count.
    pub(crate) fn sums(&mut self, tenant: &str) -> Result<&mut Sums, ReadError> {
        Ok(&mut self.tenant(tenant)?.sums)
    }

    /// The shapes of the filters of a tenant.
    pub(crate) fn shapes(&mut self, tenant: &str) -> Result<&[(String, u64)], ReadError> {
        Ok(&self.tenant(tenant)?.shapes.shapes)
    }

    /// Increments or decrements the number of filters with this shape.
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

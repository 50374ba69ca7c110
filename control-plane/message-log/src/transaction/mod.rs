//! The state of the entry being applied: its rows, positions, budgets and effects.

mod members;
mod overlay;

use std::cell::RefCell;
use std::collections::BTreeMap;

use minicbor::{CborLen, Decode, Encode};
use revoq_credentials::settings::quota::QuotaSettings;
use revoq_rows::{ReadError, Reader, Rows, Write, decode_row, encode_into};

use crate::entry::{MessageLogEntry, TenantLimits};
use crate::keys;
use crate::quota::TenantUsage;
use crate::records::{ConsumerActivity, FilterShapesRow, QueueRow};
use crate::{ClusterQuotas, Effect, POSITIONS_PER_ENTRY, Position, TenantQuota, UpgradeRule, WORK_MAX};
use members::ConnectedMemberCache;
use overlay::RowOverlay;

/// The message bytes that an entry may copy before further copying is left to later entries.
const COPIED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The number of rows that one step of a leader command processes. The command is repeated for the rest.
pub(crate) const STEP_ROWS: usize = 1000;

/// The rows of ended sessions that an entry removes as they end, and that one timer removes later.
pub(crate) const REMOVED_ROWS_MAX: usize = STEP_ROWS / 2;

/// A limit on the eviction work that one `EvictCommand` step may do, or that all publishes in one entry may
/// do together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EvictionBudget {
    pub(crate) messages: usize,
    pub(crate) bytes: u64,
}

impl EvictionBudget {
    pub(crate) const FULL: EvictionBudget =
        EvictionBudget { messages: 4 * STEP_ROWS, bytes: 16 * 1024 * 1024 };

    pub(crate) fn is_spent(&self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

pub(crate) struct LogEntryTransaction<'a> {
    pending: RowOverlay<'a>,
    members: ConnectedMemberCache,
    /// The shared subscriptions of the tenants for which this entry has matched a topic, without share names.
    pub(crate) group_filters: BTreeMap<String, Vec<(u64, revoq_mqtt::TopicFilter)>>,
    /// A reusable encoding buffer, so that each row needs only one allocation.
    buffer: Vec<u8>,
    index: u64,
    /// The next free offset in the entry.
    next_offset: u64,
    pub(crate) time: u64,
    pub(crate) limits: TenantLimits,
    /// The limits that replace `limits`, both as they are stored and as this entry has changed them.
    stored_quotas: Option<ClusterQuotas>,
    quotas: Option<ClusterQuotas>,
    pub(crate) eviction_budget: EvictionBudget,
    /// The remainder of [`REMOVED_ROWS_MAX`] for the sessions that end in this entry.
    pub(crate) removal_room: usize,
    /// The remainder of [`WORK_MAX`] for the sessions that connect in this entry.
    pub(crate) claim_room: usize,
    /// The rows that the current leader command has processed beyond one for each item, such as a session's subscriptions.
    pub(crate) step_rows: usize,
    /// The message bytes that this entry has copied into queues.
    copied_bytes: usize,
    pub(crate) effects: Vec<Effect>,
    /// The session keys of the clients whose presence events may be due at the end of the entry.
    pub(crate) presence_due: Vec<Vec<u8>>,
    /// The results of [`Self::is_enabled`].
    rules: RefCell<Vec<(UpgradeRule, bool)>>,
    /// A cache for `apply::formats::wills`.
    pub(crate) unordered_wills: Option<bool>,
    /// The results of [`Self::has_events`], by tenant.
    event_settings: BTreeMap<String, bool>,
    /// A per-tenant cache of the rows that almost every command reads. They are written with the other rows.
    tenants: Vec<CachedTenant>,
    /// The index in `tenants` of each name, and the index that was used last.
    tenant_indexes: BTreeMap<String, usize>,
    last_tenant: usize,
}

/// The cached rows of a tenant. See [`LogEntryTransaction::tenants`].
#[derive(Default)]
pub(crate) struct CachedTenant {
    name: String,
    pub(crate) usage: TenantUsage,
    pub(crate) shapes: FilterShapesRow,
    has_new_shapes: bool,
    /// Read at first use.
    settings: Option<QuotaSettings>,
    /// The numbers of messages that this entry has evicted and rejected.
    evicted: u64,
    rejected: u64,
}

impl<'a> LogEntryTransaction<'a> {
    pub(crate) fn new(
        reader: &'a dyn Reader,
        index: u64,
        entry: &MessageLogEntry<'_>,
    ) -> Result<LogEntryTransaction<'a>, ReadError> {
        let quotas = crate::query::quotas(reader)?;
        Ok(LogEntryTransaction {
            pending: RowOverlay::new(reader),
            members: ConnectedMemberCache::default(),
            group_filters: BTreeMap::new(),
            buffer: Vec::new(),
            index,
            next_offset: 0,
            time: entry.time,
            limits: entry.limits,
            stored_quotas: quotas,
            quotas,
            eviction_budget: EvictionBudget::FULL,
            removal_room: REMOVED_ROWS_MAX,
            claim_room: WORK_MAX,
            step_rows: 0,
            copied_bytes: 0,
            effects: Vec::new(),
            presence_due: Vec::new(),
            rules: RefCell::default(),
            unordered_wills: None,
            event_settings: BTreeMap::new(),
            tenants: Vec::new(),
            tenant_indexes: BTreeMap::new(),
            last_tenant: 0,
        })
    }

    /// The number of unallocated positions in the entry.
    pub(crate) fn positions_left(&self) -> u64 {
        POSITIONS_PER_ENTRY - self.next_offset
    }

    /// Charges a copy of a message to this entry.
    pub(crate) fn count_copy(&mut self, len: usize) {
        self.copied_bytes = self.copied_bytes.saturating_add(len);
    }

    /// Whether this entry may copy more messages. There is no limit before quotas are in force.
    pub(crate) fn may_copy(&self) -> bool {
        self.copied_bytes < COPIED_BYTES_MAX || !self.has_quotas()
    }

    /// Returns the last allocated position.
    pub(crate) fn last(&self) -> Position {
        Position::new(self.index, self.next_offset.saturating_sub(1))
    }

    /// Allocates a position for a command, or for a message that a command produces.
    pub(crate) fn advance(&mut self) -> Position {
        let position = Position::new(self.index, self.next_offset);
        self.next_offset += 1;
        position
    }

    pub(crate) fn row<T: for<'b> Decode<'b, ()>>(&self, key: &[u8]) -> Result<Option<T>, ReadError> {
        self.read(key, |bytes| decode_row(key, bytes))
    }

    /// See [`RowOverlay::read`].
    pub(crate) fn read<T>(
        &self,
        key: &[u8],
        parse: impl FnMut(&[u8]) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        self.pending.read(key, parse)
    }

    /// Like [`Self::row`], but does not decode a row that [`Self::put_queue`] has written.
    pub(crate) fn queue(&self, key: &[u8]) -> Result<Option<QueueRow>, ReadError> {
        self.pending.queue(key)
    }

    pub(crate) fn exists(&self, key: &[u8]) -> Result<bool, ReadError> {
        Ok(self.read(key, |_| Ok(()))?.is_some())
    }

    /// See [`ConnectedMemberCache::first`].
    pub(crate) fn first_connected_member(
        &mut self,
        tenant: &str,
        group: u64,
        from: Position,
        present: u32,
    ) -> Result<Option<Position>, ReadError> {
        self.members.first(&self.pending, tenant, group, from, present)
    }

    pub(crate) fn is_enabled(&self, rule: UpgradeRule) -> Result<bool, ReadError> {
        let mut rules = self.rules.borrow_mut();
        if let Some((_, is_enabled)) = rules.iter().find(|(known, _)| *known == rule) {
            return Ok(*is_enabled);
        }
        let is_enabled = self.exists(&keys::enabled(rule))?;
        rules.push((rule, is_enabled));
        Ok(is_enabled)
    }

    pub(crate) fn enable(&mut self, rule: UpgradeRule) {
        self.rules.get_mut().clear();
        self.mark(keys::enabled(rule));
    }

    pub(crate) fn put<T: Encode<()>>(&mut self, key: Vec<u8>, value: &T) {
        self.buffer.clear();
        encode_into(value, &mut self.buffer);
        self.pending.put(key, self.buffer.clone());
    }

    /// Like [`Self::put`], but copies a payload only once.
    pub(crate) fn put_large<T: Encode<()> + CborLen<()>>(&mut self, key: Vec<u8>, value: &T) {
        let mut bytes = Vec::with_capacity(minicbor::len(value));
        encode_into(value, &mut bytes);
        self.pending.put(key, bytes);
    }

    /// Like [`Self::put`], but encodes only the row's last value in this entry.
    pub(crate) fn put_queue(&mut self, key: Vec<u8>, row: QueueRow) {
        self.pending.put_queue(key, row);
    }

    /// Writes a row that is not encoded as CBOR.
    pub(crate) fn put_bytes(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.pending.put(key, value);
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

    fn tenant(&mut self, name: &str) -> Result<&mut CachedTenant, ReadError> {
        if self.tenants.get(self.last_tenant).is_none_or(|last| last.name != name) {
            self.last_tenant = self.load_tenant(name)?;
        }
        Ok(&mut self.tenants[self.last_tenant])
    }

    /// Returns a tenant's index in the cache. The usage row of every cached tenant is written, even if it has
    /// not changed, so loading a tenant affects the state digest.
    fn load_tenant(&mut self, name: &str) -> Result<usize, ReadError> {
        if let Some(index) = self.tenant_indexes.get(name) {
            return Ok(*index);
        }
        let usage = self.row(&keys::tenant_usage(name))?.unwrap_or_default();
        let shapes = self.row(&keys::shapes(name))?.unwrap_or_default();
        self.tenant_indexes.insert(name.to_owned(), self.tenants.len());
        self.tenants.push(CachedTenant { name: name.to_owned(), usage, shapes, ..CachedTenant::default() });
        Ok(self.tenants.len() - 1)
    }

    /// Whether a tenant has retained messages. Unlike [`Self::usage`], this causes no write.
    pub(crate) fn has_retained(&self, tenant: &str) -> Result<bool, ReadError> {
        let usage = match self.tenant_indexes.get(tenant) {
            Some(index) => self.tenants[*index].usage,
            None => self.row(&keys::tenant_usage(tenant))?.unwrap_or_default(),
        };
        Ok(usage.retained > 0)
    }

    /// Returns a tenant's usage counters. The caller must update them with every row that they count.
    pub(crate) fn usage(&mut self, tenant: &str) -> Result<&mut TenantUsage, ReadError> {
        Ok(&mut self.tenant(tenant)?.usage)
    }

    /// Whether quotas are in force, instead of [`LogEntryTransaction::limits`].
    pub(crate) fn has_quotas(&self) -> bool {
        self.quotas.is_some()
    }

    pub(crate) fn set_quotas(&mut self, quotas: ClusterQuotas) {
        self.quotas = Some(quotas);
    }

    pub(crate) fn set_quota_settings(&mut self, tenant: &str, settings: QuotaSettings) {
        if let Some(index) = self.tenant_indexes.get(tenant) {
            self.tenants[*index].settings = Some(settings);
        }
        if settings == QuotaSettings::default() {
            self.delete(keys::quota_settings(tenant));
        } else {
            self.put(keys::quota_settings(tenant), &settings);
        }
    }

    /// Like [`crate::query::has_events`], but reads the rows only once per entry.
    pub(crate) fn has_events(&mut self, tenant: &str) -> Result<bool, ReadError> {
        if let Some(is_enabled) = self.event_settings.get(tenant) {
            return Ok(*is_enabled);
        }
        let is_enabled = crate::query::has_events(self, tenant)?;
        self.event_settings.insert(tenant.to_owned(), is_enabled);
        Ok(is_enabled)
    }

    /// See [`crate::LogCommand::SetEvents`].
    pub(crate) fn set_events(&mut self, tenant: &str, is_enabled: Option<bool>) {
        self.event_settings.clear();
        match is_enabled {
            Some(is_enabled) => self.put(keys::event_setting(tenant), &is_enabled),
            None => self.delete(keys::event_setting(tenant)),
        }
    }

    /// Returns a tenant's limits, if quotas are in force.
    pub(crate) fn quota(&mut self, name: &str) -> Result<Option<TenantQuota>, ReadError> {
        let Some(quotas) = self.quotas else { return Ok(None) };
        if let CachedTenant { settings: Some(settings), usage, .. } = self.tenant(name)? {
            return Ok(Some(quotas.for_tenant(settings, usage)));
        }
        let settings = self.row(&keys::quota_settings(name))?.unwrap_or_default();
        let tenant = self.tenant(name)?;
        Ok(Some(quotas.for_tenant(tenant.settings.insert(settings), &tenant.usage)))
    }

    /// Whether `bytes` more fit in the replicas' disk budget, which may be exceeded by `overdraft` bytes.
    pub(crate) fn fits_on_disk(&self, bytes: u64, overdraft: i64) -> bool {
        self.quotas.is_none_or(|quotas| quotas.disk_room.saturating_sub_unsigned(bytes) >= -overdraft)
    }

    /// The remainder of the replicas' disk budget, if several tenants share it.
    pub(crate) fn shared_disk_room(&self) -> Option<u64> {
        let quotas = self.quotas.filter(|quotas| quotas.is_shared == Some(true))?;
        Some(quotas.disk_room.try_into().unwrap_or(0))
    }

    /// Accounts for the disk space of a stored message.
    pub(crate) fn charge_disk(&mut self, bytes: u64) {
        if let Some(quotas) = &mut self.quotas {
            quotas.disk_room = quotas.disk_room.saturating_sub_unsigned(bytes);
        }
    }

    /// Accounts for the disk space of a deleted message.
    pub(crate) fn release_disk(&mut self, bytes: u64) {
        if let Some(quotas) = &mut self.quotas {
            quotas.disk_room = quotas.disk_room.saturating_add_unsigned(bytes);
        }
    }

    pub(crate) fn count_evicted(&mut self, tenant: &str) -> Result<(), ReadError> {
        let tenant = self.tenant(tenant)?;
        tenant.evicted += 1;
        tenant.usage.dropped += 1;
        Ok(())
    }

    pub(crate) fn count_rejected(&mut self, tenant: &str) -> Result<(), ReadError> {
        let tenant = self.tenant(tenant)?;
        tenant.rejected += 1;
        tenant.usage.dropped += 1;
        Ok(())
    }

    /// The activity to record for a session that is connected and consuming now.
    pub(crate) fn activity(&self) -> Option<ConsumerActivity> {
        self.has_quotas().then_some(ConsumerActivity::At(self.time))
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
        is_increment: bool,
    ) -> Result<(), ReadError> {
        let tenant = self.tenant(tenant)?;
        tenant.has_new_shapes = true;
        let shapes = &mut tenant.shapes.shapes;
        match shapes.iter().position(|(known, _)| *known == shape) {
            Some(at) if is_increment => shapes[at].1 += 1,
            Some(at) if shapes[at].1 > 1 => shapes[at].1 -= 1,
            Some(at) => _ = shapes.remove(at),
            None if is_increment => shapes.push((shape, 1)),
            None => {}
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> (Vec<Write>, Vec<Effect>) {
        for (name, index) in std::mem::take(&mut self.tenant_indexes) {
            let tenant = std::mem::take(&mut self.tenants[index]);
            self.put(keys::tenant_usage(&name), &tenant.usage);
            if tenant.has_new_shapes {
                self.put(keys::shapes(&name), &tenant.shapes);
            }
            let CachedTenant { evicted, rejected, .. } = tenant;
            if evicted + rejected > 0 {
                self.effects.push(Effect::Dropped { tenant: name, evicted, rejected });
            }
        }
        if let Some(quotas) = self.quotas.filter(|_| self.quotas != self.stored_quotas) {
            self.put(keys::quotas(), &quotas);
        }
        (self.pending.into_writes(), self.effects)
    }
}

impl Reader for LogEntryTransaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.pending.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.pending.scan(from, to, limit)
    }
}

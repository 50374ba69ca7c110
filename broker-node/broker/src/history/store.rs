//! Keeps records within a memory limit, which the tenants share equally.

use std::collections::{BTreeMap, HashMap};

use revoq_credentials::TenantName;
use revoq_proto::diagnostics::ClientKey;

use super::record::ClientRecord;

/// Anyone can make up client IDs and certificates, so each share of those gets at most this fraction of the limit.
const UNAUTHENTICATED_DIVISOR: usize = 8;

/// The records that compete with each other for memory.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Share {
    Devices(TenantName),
    Anonymous(TenantName),
    Certificates,
}

#[derive(Default)]
struct ShareUsage {
    bytes: usize,
    /// The records by the number of their last update.
    order: BTreeMap<u64, ClientKey>,
}

#[derive(Default)]
pub(super) struct RecordStore {
    /// Each record, with the number of its last update.
    records: HashMap<ClientKey, (u64, Box<ClientRecord>)>,
    shares: HashMap<Share, ShareUsage>,
    updates: u64,
    pub(super) bytes: usize,
}

impl RecordStore {
    pub(super) fn get(&self, key: ClientKey) -> Option<&ClientRecord> {
        self.records.get(&key).map(|(_, record)| &**record)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ClientKey, &ClientRecord)> {
        self.records.iter().map(|(key, (_, record))| (*key, &**record))
    }

    /// Changes a record, and returns how many records were evicted for it. In a full store, a client first gives up
    /// its own older events. Then the largest share loses its least recently changed record.
    pub(super) fn update(
        &mut self,
        key: ClientKey,
        share: &Share,
        bytes_max: usize,
        new: impl FnOnce() -> ClientRecord,
        change: impl FnOnce(&mut ClientRecord),
    ) -> u64 {
        let share_max =
            if matches!(share, Share::Devices(_)) { bytes_max } else { bytes_max / UNAUTHENTICATED_DIVISOR };
        let mut record = self.remove(key, share).unwrap_or_else(|| Box::new(new()));
        change(&mut record);
        let equal_share = share_max.min(bytes_max / self.shares.len().max(1));
        let usage = self.shares.entry(share.clone()).or_default();
        let free = bytes_max.saturating_sub(self.bytes).min(share_max.saturating_sub(usage.bytes));
        let room = free.max(equal_share.saturating_sub(usage.bytes));
        while record.bytes() > room && record.shrink() {}
        self.updates += 1;
        usage.order.insert(self.updates, key);
        usage.bytes += record.bytes();
        self.bytes += record.bytes();
        self.records.insert(key, (self.updates, record));
        let mut evicted = 0;
        while let Some((share, oldest)) = self.next_to_evict(share, share_max, bytes_max) {
            self.remove(oldest, &share);
            evicted += 1;
        }
        evicted
    }

    fn next_to_evict(&self, own: &Share, own_max: usize, bytes_max: usize) -> Option<(Share, ClientKey)> {
        let (share, usage) = match self.shares.get_key_value(own).filter(|(_, usage)| usage.bytes > own_max) {
            Some(own) => own,
            None if self.bytes > bytes_max => self.shares.iter().max_by_key(|(_, usage)| usage.bytes)?,
            None => return None,
        };
        Some((share.clone(), *usage.order.values().next()?))
    }

    fn remove(&mut self, key: ClientKey, share: &Share) -> Option<Box<ClientRecord>> {
        let usage = self.shares.get_mut(share)?;
        let (update, record) = self.records.remove(&key)?;
        usage.order.remove(&update);
        usage.bytes -= record.bytes();
        self.bytes -= record.bytes();
        if usage.order.is_empty() {
            self.shares.remove(share);
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::{ClientEvent, EventKind};
    use super::*;

    const BYTES_MAX: usize = 256 * 1024;

    /// Records a denial. An empty `device` stands for a new anonymous client.
    fn deny(store: &mut RecordStore, tenant: &str, device: &str, topic: &str) -> u64 {
        let name = tenant.parse().expect("a name");
        let share = if device.is_empty() { Share::Anonymous(name) } else { Share::Devices(name) };
        let event = ClientEvent { topic, ..ClientEvent::new(EventKind::Denied, "publish") };
        let add = |record: &mut ClientRecord| record.add(1, event, "c", ([127, 0, 0, 1], 1).into());
        let evicted =
            store.update(ClientKey::new(tenant, device, topic), &share, BYTES_MAX, Default::default, add);
        assert!(store.bytes <= BYTES_MAX);
        evicted
    }

    fn counts(store: &RecordStore, device: &str) -> Vec<u64> {
        let record = store.get(ClientKey::new("acme", device, "")).expect("the record is kept");
        record.events(0).map(|event| event.count).collect()
    }

    #[test]
    fn no_noise_displaces_a_quiet_device() {
        let mut store = RecordStore::default();
        let mut evicted = 0;
        for topic in ["a", "b", "a"] {
            deny(&mut store, "acme", "quiet", topic);
        }
        for name in (0..3_000).map(|number| number.to_string()) {
            evicted += deny(&mut store, "acme", "noisy", &format!("{name}{}", "ü".repeat(30_000)));
            evicted += deny(&mut store, "acme", "", &name) + deny(&mut store, "other", &name, "t");
        }
        assert!(evicted > 5_000 && store.bytes > BYTES_MAX - 2_000);
        assert_eq!((counts(&store, "quiet"), counts(&store, "noisy")), (vec![2, 1], vec![1; 8]));
        assert_eq!(store.bytes, store.iter().map(|(_, record)| record.bytes()).sum::<usize>());
    }

    #[test]
    fn in_a_full_store_a_noisy_device_displaces_only_its_own_events() {
        let mut store = RecordStore::default();
        for number in 0..1_000 {
            deny(&mut store, "acme", &number.to_string(), "topic");
        }
        let evicted: u64 =
            (0..1_000).map(|number| deny(&mut store, "acme", "999", &number.to_string())).sum();
        assert_eq!(evicted, 0);
    }
}

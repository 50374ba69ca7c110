//! Lets the tasks of each tenant or object take turns, without affecting the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_credentials::TenantName;

/// A lock for each key. Only the locks that are in use take memory.
pub struct KeyedLocks<K>(Mutex<BTreeMap<K, Arc<tokio::sync::Mutex<()>>>>);

pub(crate) type TenantLocks = KeyedLocks<TenantName>;

impl<K: Ord + Clone> KeyedLocks<K> {
    pub fn of(&self, key: &K) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(key.clone()).or_default())
    }
}

impl<K> Default for KeyedLocks<K> {
    fn default() -> Self {
        KeyedLocks(Mutex::default())
    }
}

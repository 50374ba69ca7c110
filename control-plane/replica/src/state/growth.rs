//! Counts the bytes that each tenant has written since the disks became nearly full.
//!
//! Every replica applies every command, so the counts cover requests through all of them. They are only in memory.

use std::collections::HashMap;

use parking_lot::Mutex;
use revoq_credentials::TenantName;
use revoq_rows::Write;
use revoq_state::Command;
use revoq_state::low_disk::charged_tenant;

/// The bytes by tenant, or `None` while there is nothing to count.
#[derive(Debug, Default)]
pub(crate) struct TenantGrowth(Mutex<Option<HashMap<TenantName, u64>>>);

impl TenantGrowth {
    /// Starts or continues counting, or else forgets the counts.
    pub(crate) fn set_counting(&self, is_counting: bool) {
        let mut counts = self.0.lock();
        *counts = is_counting.then(|| counts.take().unwrap_or_default());
    }

    pub(crate) fn record(&self, command: &Command, writes: &[Write]) {
        let size = |write: &Write| match write {
            Write::Put(key, value) => (key.len() + value.len()) as u64,
            Write::Delete(_) | Write::DeleteOnce(_) => 0,
        };
        if let Some(counts) = self.0.lock().as_mut()
            && let Some(tenant) = charged_tenant(command)
        {
            *counts.entry(tenant).or_default() += writes.iter().map(size).sum::<u64>();
        }
    }

    pub(crate) fn of(&self, tenant: &TenantName) -> u64 {
        self.0.lock().as_ref().and_then(|counts| counts.get(tenant).copied()).unwrap_or(0)
    }
}

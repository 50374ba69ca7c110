//! Tracks which looked-up labels are outdated.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use revoq_credentials::{DeviceName, LabelChange, TenantName};

/// Devices share this many slots. A change causes a new lookup for every device in its slot.
const SLOTS: usize = 4_096;

/// The revision of the latest label change, for each slot of devices.
pub(super) struct LabelChanges {
    hasher: RandomState,
    slots: Vec<Arc<AtomicU64>>,
}

/// The revision at which a device's labels were read. The default value is always current.
#[derive(Clone, Debug, Default)]
pub(crate) struct LabelRevision(Option<(u64, Arc<AtomicU64>)>);

impl LabelChanges {
    pub(super) fn new() -> LabelChanges {
        LabelChanges { hasher: RandomState::new(), slots: (0..SLOTS).map(|_| Arc::default()).collect() }
    }

    pub(super) fn record(&self, change: &LabelChange) {
        let slots = match &change.device {
            Some((tenant, device)) => std::slice::from_ref(self.slot(tenant, device)),
            None => &self.slots,
        };
        for slot in slots {
            slot.fetch_max(change.revision.0, Ordering::SeqCst);
        }
    }

    pub(super) fn read_at(&self, tenant: &TenantName, device: &DeviceName, revision: u64) -> LabelRevision {
        LabelRevision(Some((revision, Arc::clone(self.slot(tenant, device)))))
    }

    fn slot(&self, tenant: &TenantName, device: &DeviceName) -> &Arc<AtomicU64> {
        &self.slots[usize::try_from(self.hasher.hash_one((tenant, device)) % SLOTS as u64).unwrap_or(0)]
    }
}

impl LabelRevision {
    /// Whether the labels include every change that this node has applied.
    pub(crate) fn is_current(&self) -> bool {
        self.0.as_ref().is_none_or(|(read, changed)| *read >= changed.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::Revision;

    use super::*;

    #[test]
    fn labels_from_before_a_change_are_outdated_even_if_they_arrive_after_it() {
        let changes = LabelChanges::new();
        let tenant = TenantName::default();
        let pump: DeviceName = "pump".parse().expect("a name");
        let earlier = changes.read_at(&tenant, &pump, 5);
        assert!(earlier.is_current());
        changes.record(&LabelChange { revision: Revision(6), device: Some((tenant.clone(), pump.clone())) });
        assert!(!earlier.is_current());
        assert_eq!([5, 6].map(|read| changes.read_at(&tenant, &pump, read).is_current()), [false, true]);
        changes.record(&LabelChange { revision: Revision(9), device: None });
        assert_eq!([8, 9].map(|read| changes.read_at(&tenant, &pump, read).is_current()), [false, true]);
    }
}

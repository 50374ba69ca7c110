//! Stops a long scan when its caller has gone, which a blocking thread would not notice otherwise.

use revoq_rows::{ReadError, Reader, Rows};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A reader whose scans fail once its guard is dropped.
pub(crate) struct CancellableReader<R> {
    pub(crate) inner: R,
    cancelled: CancellationToken,
}

impl<R> CancellableReader<R> {
    /// The caller's future must hold the guard.
    pub(crate) fn new(inner: R) -> (CancellableReader<R>, DropGuard) {
        let cancelled = CancellationToken::new();
        let guard = cancelled.clone().drop_guard();
        (CancellableReader { inner, cancelled }, guard)
    }
}

impl<R: Reader> Reader for CancellableReader<R> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.inner.get(key)
    }

    fn visit(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        self.inner.visit(key, visit)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        if self.cancelled.is_cancelled() {
            return Err(ReadError("the request was cancelled".to_owned()));
        }
        self.inner.scan(from, to, limit)
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::TenantName;
    use revoq_rows::MemoryStore;
    use revoq_state::query::{DeviceOrder, DeviceSearch, search_devices};

    use super::*;

    #[test]
    fn a_search_stops_once_its_caller_has_gone() {
        let (reader, guard) = CancellableReader::new(MemoryStore::new());
        let search =
            DeviceSearch { text: "", label: None, state: None, among: None, order: DeviceOrder::Newest };
        let succeeds = || search_devices(&reader, &TenantName::default(), search, 100, None).is_ok();
        assert!(succeeds());
        drop(guard);
        assert!(!succeeds());
    }
}

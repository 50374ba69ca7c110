//! Limits the publish requests that a replica has open, most of which wait for a reply.

use prometheus_client::metrics::gauge::Gauge;
use revoq_credentials::TenantName;

use crate::Error;
use crate::counts::{LimitKind, ReplicaCounters};
use crate::slots::{SharedSlots, Slot};

/// The maximum number of open publish requests per replica, including those that wait for a reply.
pub(super) const REQUESTS_MAX: usize = 6_144; // limit: inspection
/// The maximum size of the messages of the open publish requests per replica.
const BYTES_MAX: usize = 96 * 1024 * 1024; // limit: inspection

const REMEDY: &str = "a tenant gets only its share, and nothing was published; retry when other requests have \
    ended, or use another replica";

/// The open publish requests of this replica's callers.
pub(crate) struct OpenRequests {
    requests: SharedSlots,
    bytes: SharedSlots,
    counts: ReplicaCounters,
}

/// Counts a request as open until it is dropped.
pub(super) struct RequestSlot {
    _slots: [Slot; 2],
    open: Gauge,
}

impl OpenRequests {
    pub(crate) fn new(counts: ReplicaCounters) -> OpenRequests {
        OpenRequests {
            requests: SharedSlots::beside_cluster(REQUESTS_MAX),
            bytes: SharedSlots::beside_cluster(BYTES_MAX),
            counts,
        }
    }

    pub(super) fn acquire(&self, holder: Option<&TenantName>, bytes: usize) -> Result<RequestSlot, Error> {
        let refuse = |name, limit: usize| {
            self.counts.limit(LimitKind::PublishRequests, 1);
            Error::Limit { name, limit: limit as u64, remedy: REMEDY }
        };
        let request = self.requests.try_acquire(holder.cloned(), 1);
        let request = request.ok_or_else(|| refuse("the number of open publish requests", REQUESTS_MAX))?;
        let size = self.bytes.try_acquire(holder.cloned(), bytes);
        let size = size.ok_or_else(|| refuse("the size in bytes of the open publish requests", BYTES_MAX))?;
        self.counts.publish_requests_open.inc();
        Ok(RequestSlot { _slots: [request, size], open: self.counts.publish_requests_open.clone() })
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        self.open.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_cannot_take_all_open_requests() {
        for (bytes, expected) in [(1, [4_977, 497, 670]), (BYTES_MAX / 96, [77, 8, 11])] {
            let counts = ReplicaCounters::default();
            let open = OpenRequests::new(counts.clone());
            let fill = |holder: &str| {
                Vec::from_iter(std::iter::from_fn(|| open.acquire(holder.parse().ok().as_ref(), bytes).ok()))
            };
            assert_eq!(["a", "b", ""].map(fill).map(|held| held.len()), expected);
            assert_eq!(counts.limit_of("publish_requests"), 3);
            assert_eq!(counts.publish_requests_open.get(), 0);
        }
    }
}

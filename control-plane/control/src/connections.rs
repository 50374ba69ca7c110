//! Divides the connections of a listener among tenants, by the rule of [`revoq_limits::Pool`].
//!
//! A connection counts towards the tenant of its latest authenticated request, so a proxy can reuse it for any tenant.
//! A full listener replaces the oldest connection that has made no such request. Together, these keep room for nodes
//! and cluster administrators. If a tenant has used its share, a caller that may deny credentials replaces the tenant's
//! oldest connection, so that leaked connections cannot block a denial.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoq_api::{AdminAction, ApiError, AuthenticatedCaller, ErrorCode, has_role};
use revoq_replica::counts::LimitKind;
use revoq_replica::slots::{SharedSlots, Slot};
use revoq_resources::open_files;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::metrics::Metrics;

/// How long a refused connection stays open, so that its client can read why.
const REFUSAL_GRACE: Duration = Duration::from_secs(1);

/// The open connections of one listener.
pub(crate) struct ConnectionPool {
    slots: SharedSlots,
    /// Aborts each connection that is not authenticated, by its number.
    anonymous: Mutex<BTreeMap<u64, CancellationToken>>,
    /// The slot of each authenticated connection, and the means to abort it.
    counted: Mutex<BTreeMap<u64, (Slot, CancellationToken)>>,
    next_number: AtomicU64,
    metrics: Arc<Metrics>,
}

impl ConnectionPool {
    pub(crate) fn new(connections_max: usize, metrics: Arc<Metrics>) -> Arc<ConnectionPool> {
        // Two listeners and the replica's outgoing connections use the same descriptors.
        let descriptors = usize::try_from(open_files::clients_max() / 3).unwrap_or(usize::MAX);
        Arc::new(ConnectionPool {
            slots: SharedSlots::beside_cluster(connections_max.min(descriptors)),
            anonymous: Mutex::default(),
            counted: Mutex::default(),
            next_number: AtomicU64::new(0),
            metrics,
        })
    }

    /// Adds a connection that ends when `abort` is cancelled.
    pub(crate) fn add(self: &Arc<Self>, abort: CancellationToken) -> Arc<PooledConnection> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.anonymous.lock().insert(number, abort.clone());
        Arc::new(PooledConnection {
            pool: Arc::clone(self),
            number,
            abort,
            is_refused: AtomicBool::new(false),
        })
    }

    /// Aborts the oldest connection that is not authenticated, if there is one.
    pub(crate) fn make_room(&self) {
        while let Some((_, abort)) = self.anonymous.lock().pop_first() {
            // A request can outlive its connection.
            if !abort.is_cancelled() {
                return abort.cancel();
            }
        }
    }
}

/// A connection's place in its pool, which is released when this is dropped.
pub(crate) struct PooledConnection {
    pool: Arc<ConnectionPool>,
    number: u64,
    abort: CancellationToken,
    is_refused: AtomicBool,
}

impl PooledConnection {
    /// Counts the connection towards the tenant of `caller`. After an error, the server must close it.
    pub(crate) fn admit(&self, caller: &AuthenticatedCaller) -> Result<(), ApiError> {
        let tenant = caller.bound_to();
        let mut counted = self.pool.counted.lock();
        let is_of_tenant = |(slot, _): &(Slot, _)| slot.holder().as_ref() == tenant;
        if counted.get(&self.number).is_some_and(is_of_tenant)
            || matches!(caller, AuthenticatedCaller::Anonymous)
        {
            return Ok(());
        }
        counted.remove(&self.number);
        let slot = self.pool.slots.try_acquire(tenant.cloned(), 1).or_else(|| {
            tenant.filter(|_| has_role(caller, AdminAction::Transition.role()))?;
            let (_, (slot, abort)) = counted.extract_if(.., |_, held| is_of_tenant(held)).next()?;
            self.pool.metrics.counts.limit(LimitKind::Connections, 1);
            abort.cancel();
            Some(slot)
        });
        if let Some(slot) = slot {
            counted.insert(self.number, (slot, self.abort.clone()));
        } else if tenant.is_some() {
            self.is_refused.store(true, Ordering::Relaxed);
            self.pool.metrics.counts.limit(LimitKind::Connections, 1);
            return Err(ApiError::new(
                ErrorCode::ResourceExhausted,
                "the tenant has used its share of this replica's connections; close some, or use another replica",
            ));
        }
        self.pool.anonymous.lock().remove(&self.number);
        Ok(())
    }

    /// Is cancelled when the connection must end.
    pub(crate) fn abort(&self) -> CancellationToken {
        self.abort.clone()
    }

    /// Whether [`Self::admit`] has failed.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// Like [`Self::admit`], for a server that cannot close a connection with a response.
    pub(crate) fn admit_or_abort(&self, caller: &AuthenticatedCaller) -> Result<(), ApiError> {
        let was_refused = self.is_refused();
        let result = self.admit(caller);
        if result.is_err() && !was_refused {
            let abort = self.abort.clone();
            tokio::spawn(async move {
                abort.run_until_cancelled(sleep(REFUSAL_GRACE)).await;
                abort.cancel();
            });
        }
        result
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        self.pool.counted.lock().remove(&self.number);
        self.pool.anonymous.lock().remove(&self.number);
    }
}

//! Maps each tenant to its [`TenantRouter`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLock;
use revoq_credentials::TenantName;
use revoq_routing::Strategy;

use super::mesh::{Inbound, Mesh, Offered, Peer, Publish, SpaceName};
use super::retained::NewStore;
use super::space::{Delivering, Space};
use super::taps::Taps;
use crate::config::Limits;
use crate::metrics::Metrics;

/// The routers of all tenants. Every publish and every subscription change on this node goes through one of
/// them.
pub(crate) struct Router {
    spaces: RwLock<HashMap<TenantName, Arc<Space>>>,
    /// The strategy for all shared subscriptions.
    strategy: Strategy,
    new_retained: NewStore,
    delivering: Arc<Delivering>,
}

impl Router {
    /// Creates a router with no tenants.
    pub(crate) fn new(
        limits: &Limits,
        session_config: Arc<revoq_session::Config>,
        strategy: Strategy,
        new_retained: NewStore,
        mesh: Arc<Mesh>,
        metrics: Arc<Metrics>,
    ) -> Router {
        let delivering = Arc::new(Delivering::new(limits, session_config, mesh, metrics));
        Router { spaces: RwLock::default(), strategy, new_retained, delivering }
    }

    /// Returns a tenant's router, creating it if needed. Every tenant that has had a client has one.
    pub(crate) fn space(&self, tenant: &TenantName) -> Arc<Space> {
        if let Some(space) = self.spaces.read().get(tenant) {
            return space.clone();
        }
        let retained = || (self.new_retained)(tenant);
        let name = || SpaceName::new(tenant.clone());
        let new = || Arc::new(Space::new(name(), self.strategy, retained(), self.delivering.clone()));
        self.spaces.write().entry(tenant.clone()).or_insert_with(new).clone()
    }

    /// The taps of all tenants.
    pub(crate) fn taps(&self) -> &Arc<Taps> {
        &self.delivering.taps
    }

    /// The total bytes of messages queued for offline clients.
    pub(crate) fn queued(&self) -> usize {
        self.delivering.queued.load(Ordering::Relaxed)
    }

    /// Returns every tenant that has had a client.
    pub(crate) fn tenants(&self) -> Vec<TenantName> {
        self.spaces.read().keys().cloned().collect()
    }

    /// Returns the number of retained messages across all tenants, and their size in bytes.
    pub(crate) fn retained(&self) -> (usize, usize) {
        let stores = self.spaces.read();
        stores
            .values()
            .map(|space| space.retained.len())
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }
}

impl Inbound for Router {
    fn receive(&self, publish: Publish, from: &Arc<Peer>) {
        // A tenant that has never had a client here has no subscribers.
        let space = self.spaces.read().get(&publish.tenant).cloned();
        if let Some(space) = space {
            space.receive(&publish, from);
        }
    }

    fn offer_again(&self, offered: Offered) {
        self.space(&offered.tenant).offer_again(offered);
    }
}

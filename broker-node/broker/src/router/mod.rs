//! Routes messages from publishers to subscribers, with one [`TenantRouter`] for each tenant.

pub(crate) mod quota;
mod replies;
pub(crate) mod retained;
mod stats;
mod subscription_memory;
pub(crate) mod taps;
mod tenant_router;
pub(crate) mod traffic;
mod usage;

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use revoq_credentials::{TenantName, View};
use revoq_routing::SharedSubscriptionStrategy;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;

use crate::config::Limits;
use crate::mesh::{
    ForwardedMessage, HashedTenantName, Mesh, MeshInboundHandler, OfferedMessage, PeerProcess, TrafficReport,
};
use crate::metrics::Metrics;
use crate::registry::WakeBatch;
use crate::scheduler::Scheduler;
pub(crate) use quota::PublisherTurns;
pub(crate) use replies::ReplySubscription;
use retained::RetainedStore;
pub(crate) use stats::{SYS, TenantStats};
use taps::TapRegistry;
use tenant_router::DeliveryContext;
pub(crate) use tenant_router::{PublisherIdentity, Retention, SubscriptionLimit, TenantRouter};
use traffic::TrafficHistory;
pub(crate) use usage::{TenantUsage, usage_metrics};

/// The routers of all tenants. Every publish and every subscription change on this node goes through one of
/// them.
pub(crate) struct NodeMessageRouter {
    tenants: RwLock<HashMap<TenantName, Arc<TenantRouter>>>,
    /// The strategy for all shared subscriptions.
    strategy: SharedSubscriptionStrategy,
    pub(crate) limits: Limits,
    pub(crate) traffic: TrafficHistory,
    context: Arc<DeliveryContext>,
    view: Arc<ArcSwap<View>>,
    /// The tenants that have a rate quota. It changes only while `tenants` is locked.
    limited: watch::Sender<Vec<Arc<TenantRouter>>>,
    /// Receives the name of each tenant once, so the channel is bounded by the number of tenants.
    new_tenants: Mutex<Option<UnboundedSender<TenantName>>>,
}

impl NodeMessageRouter {
    /// The queue through which a message wakes its recipients.
    pub(crate) fn wakeups(&self) -> WakeBatch<'_> {
        WakeBatch::new(&self.context.scheduler)
    }

    pub(crate) fn scheduler(&self) -> &Scheduler {
        &self.context.scheduler
    }

    /// Creates a router with no tenants.
    pub(crate) fn new(
        limits: &Limits,
        session_config: Arc<revoq_session::Config>,
        strategy: SharedSubscriptionStrategy,
        view: Arc<ArcSwap<View>>,
        mesh: Arc<Mesh>,
        scheduler: Arc<Scheduler>,
        metrics: Arc<Metrics>,
    ) -> NodeMessageRouter {
        let context = Arc::new(DeliveryContext::new(limits, session_config, mesh, scheduler, metrics));
        NodeMessageRouter {
            tenants: RwLock::default(),
            strategy,
            limits: limits.clone(),
            traffic: TrafficHistory::default(),
            context,
            view,
            limited: watch::Sender::default(),
            new_tenants: Mutex::default(),
        }
    }

    /// Returns a tenant's router, creating it if needed. Every tenant that has had a client has one.
    pub(crate) fn for_tenant(&self, tenant: &TenantName) -> Arc<TenantRouter> {
        if let Some(tenant_router) = self.tenants.read().get(tenant) {
            return tenant_router.clone();
        }
        let retained = || RetainedStore::new(&self.limits, &self.context.retained);
        let name = || HashedTenantName::new(tenant.clone());
        let new = || {
            // The receiver is gone once the node stops.
            let _ = self.new_tenants.lock().as_ref().map(|sender| sender.send(tenant.clone()));
            let router = Arc::new(TenantRouter::new(name(), self.strategy, retained(), self.context.clone()));
            if router.follow_quota(tenant, &self.view.load()) {
                self.limited.send_modify(|limited| limited.push(router.clone()));
            }
            router
        };
        self.tenants.write().entry(tenant.clone()).or_insert_with(new).clone()
    }

    /// Applies the rate quotas of the current view.
    pub(crate) fn follow_quotas(&self) {
        let tenants = self.tenants.read();
        let view = self.view.load();
        let limited = tenants.iter().filter(|(tenant, router)| router.follow_quota(tenant, &view));
        self.limited.send_replace(limited.map(|(_, router)| router.clone()).collect());
    }

    /// Returns a tenant's router, if it has had a client on this node.
    pub(crate) fn existing(&self, tenant: &TenantName) -> Option<Arc<TenantRouter>> {
        self.tenants.read().get(tenant).cloned()
    }

    /// Returns the names of the tenants that get their first client from now on.
    pub(crate) fn watch_new_tenants(&self) -> UnboundedReceiver<TenantName> {
        let (sender, receiver) = unbounded_channel();
        *self.new_tenants.lock() = Some(sender);
        receiver
    }

    /// The taps of all tenants.
    pub(crate) fn taps(&self) -> &Arc<TapRegistry> {
        &self.context.taps
    }

    /// The total bytes of messages queued for offline clients.
    pub(crate) fn queued(&self) -> usize {
        self.context.queued.used()
    }

    /// Returns every tenant that has had a client.
    pub(crate) fn tenants(&self) -> Vec<TenantName> {
        self.tenants.read().keys().cloned().collect()
    }

    /// Returns the usage of every tenant that exists and has had a client or a message on this node.
    pub(crate) fn usage(&self) -> Vec<(TenantName, TenantUsage)> {
        let view = self.view.load();
        let tenants = self.tenants.read();
        let existing = tenants.iter().filter(|(tenant, _)| view.tenant(tenant).is_some());
        existing.map(|(tenant, router)| (tenant.clone(), router.stats.usage())).collect()
    }

    /// Returns the number of retained messages across all tenants, and their size in bytes.
    pub(crate) fn retained(&self) -> (usize, usize) {
        let stores = self.tenants.read();
        stores
            .values()
            .map(|tenant_router| tenant_router.retained.len())
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }
}

impl MeshInboundHandler for NodeMessageRouter {
    fn receive(&self, publish: ForwardedMessage, from: PeerProcess<'_>) {
        // A tenant that has never had a client here has no subscribers.
        if let Some(tenant_router) = self.existing(&publish.tenant) {
            tenant_router.receive(&publish, from);
        }
    }

    fn handle_report(&self, report: &TrafficReport) {
        if let Some(tenant_router) = self.existing(&report.tenant) {
            tenant_router.handle_report(report);
        }
    }

    fn offer_again(&self, offered: OfferedMessage) {
        self.for_tenant(&offered.tenant).offer_again(offered);
    }
}

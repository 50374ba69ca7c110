//! Message handling: routing from publishers to subscribers, queues for offline clients, and retained
//! messages.

mod cluster_epoch;
mod deliveries;
pub(crate) mod log_client;
pub(crate) mod mesh;
mod publish;
pub(crate) mod receive_progress;
mod retained;
mod router;
pub(crate) mod sessions;
mod storage;
mod subscriptions;
pub(crate) mod sys_stats;
pub(crate) mod taps;
mod tenant_router;
pub(crate) mod traffic;

pub(crate) use cluster_epoch::ClusterEpoch;
pub(crate) use publish::{PendingAcknowledgement, PendingPublish, PublishAcknowledgement};
pub(crate) use router::NodeMessageRouter;
pub(crate) use sessions::SessionManager;
pub(crate) use storage::{ExchangeUpdate, StorageResponse};
pub(crate) use subscriptions::{ClientSubscriptions, PendingSubscribe};
pub(crate) use tenant_router::{PublisherIdentity, TenantRouter};

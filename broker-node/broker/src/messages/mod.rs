//! Message handling: routing from publishers to subscribers, queues for offline clients, and retained
//! messages.

mod cluster_epoch;
pub(crate) mod figures;
pub(crate) mod mesh;
pub(crate) mod retained;
mod router;
pub(crate) mod sessions;
pub(crate) mod shard;
mod space;
mod subscriptions;
pub(crate) mod taps;

pub(crate) use cluster_epoch::ClusterEpoch;
pub(crate) use router::Router;
pub(crate) use sessions::Sessions;
pub(crate) use space::{Publisher, Space, position_of};
pub(crate) use subscriptions::{Added, Subscriptions};

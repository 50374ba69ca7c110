//! The leader's state for a broker, apart from its lease.
use std::sync::Arc;

use revoq_proto::v1::leader_message::Grant;

/// Delivers grants to the replica that serves the broker.
pub(crate) trait LeaseGrantSink: Send + Sync + 'static {
    /// Queues a grant, which the broker must receive after every event up to its commit index.
    fn grant(&self, grant: Grant);
}

/// The data from a broker's last renewal.
pub(super) struct BrokerRenewalInfo {
    pub(super) outlet: Arc<dyn LeaseGrantSink>,
    /// The broker's mesh address as `host:port`, or empty if it has none.
    pub(super) address: String,
    /// Broker nodes that it has no link to.
    pub(super) no_link_to: Vec<u64>,
    /// The broker has begun to shut down.
    pub(super) is_leaving: bool,
}

//! Shares the node's connections, their memory and its file descriptors among tenants. A connection counts from when its CONNECT
//! reveals the tenant, and the part that no tenant may take leaves room for the handshakes before that.

use revoq_overload::Share;
use revoq_resources::open_files;

use super::rejection::ConnectRejection;
use crate::config::QUIC_WEIGHT;
use crate::metrics::Metrics;
use crate::pool::{PoolPermit, Tenancy, TenantPool};
use crate::registry::ClientTransportKind;

/// The connections of each tenant.
pub(crate) struct ConnectionShares {
    connections: TenantPool,
    weight: TenantPool,
    descriptors: TenantPool,
}

/// Counts a connection against its tenant until it is dropped.
pub(super) struct TenantSlot {
    _connection: PoolPermit,
    _weight: PoolPermit,
    _descriptor: Option<PoolPermit>,
}

impl ConnectionShares {
    pub(crate) fn new(connections_max: usize, weight_max: usize, tenancy: &Tenancy) -> ConnectionShares {
        let descriptors = usize::try_from(open_files::clients_max()).unwrap_or(usize::MAX);
        ConnectionShares {
            connections: TenantPool::new(connections_max, tenancy.clone()),
            weight: TenantPool::new(weight_max, tenancy.clone()),
            descriptors: TenantPool::new(descriptors, tenancy.clone()),
        }
    }

    /// Counts a connection against its tenant, or counts the refusal.
    pub(super) fn take_slot(
        &self,
        share: Share,
        transport: ClientTransportKind,
        metrics: &Metrics,
    ) -> Result<TenantSlot, ConnectRejection> {
        let connection = self.connections.try_acquire(share, 1).ok_or_else(|| {
            metrics.limits.connections.inc();
            ConnectRejection::share_used("connections_max")
        })?;
        let is_quic = matches!(transport, ClientTransportKind::Quic);
        let weight =
            self.weight.try_acquire(share, if is_quic { QUIC_WEIGHT } else { 1 }).ok_or_else(|| {
                metrics.limits.connections.inc();
                ConnectRejection::share_used("the memory for connections")
            })?;
        // All QUIC connections of a listener use one socket.
        if is_quic {
            return Ok(TenantSlot { _connection: connection, _weight: weight, _descriptor: None });
        }
        let descriptor = self.descriptors.try_acquire(share, 1).ok_or_else(|| {
            metrics.limits.descriptors.inc();
            ConnectRejection::share_used("the limit on open files")
        })?;
        Ok(TenantSlot { _connection: connection, _weight: weight, _descriptor: Some(descriptor) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_leaves_file_descriptors_for_another() {
        let descriptors = TenantPool::new(100, Tenancy::shared());
        let shares =
            ConnectionShares { descriptors, ..ConnectionShares::new(1_000, 1_000, &Tenancy::shared()) };
        let metrics = Metrics::new();
        let take = |tenant, transport| shares.take_slot(Share::of(tenant), transport, &metrics).ok();
        let held: Vec<_> = std::iter::from_fn(|| take("a", ClientTransportKind::Tls13)).collect();
        assert_eq!((held.len(), metrics.limits.descriptors.get()), (90, 1));
        assert!(take("a", ClientTransportKind::Quic).is_some());
        assert!(take("b", ClientTransportKind::Tls13).is_some());
    }

    #[test]
    fn a_tenant_whose_clients_use_quic_leaves_memory_for_another() {
        let shares = ConnectionShares::new(1_000, 100 * QUIC_WEIGHT, &Tenancy::shared());
        let metrics = Metrics::new();
        let take = |tenant| shares.take_slot(Share::of(tenant), ClientTransportKind::Quic, &metrics).ok();
        let held: Vec<_> = std::iter::from_fn(|| take("a")).collect();
        assert_eq!((held.len(), metrics.limits.connections.get()), (90, 1));
        assert!(take("b").is_some());
    }
}

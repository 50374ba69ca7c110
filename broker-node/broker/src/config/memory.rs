//! The default limits for a given memory limit.

use super::Limits;

const GIB: usize = 1024 * 1024 * 1024;

/// How many connections over TCP fit into the memory of one over QUIC.
pub(crate) const QUIC_WEIGHT: usize = 3; // limit: connections

/// Returns the limit on the total weight of all connections, in a process that may use `memory` bytes. A connection over
/// TCP weighs 1, and `connections_max` of those always fit.
pub(crate) fn connection_weight_max(configured: &Limits, memory: usize) -> usize {
    let fitting = limits(GIB).connections_max as u128 * memory as u128 / GIB as u128;
    usize::try_from(fitting).unwrap_or(usize::MAX).max(configured.connections_max)
}

/// Returns the default limits for a process that may use `memory` bytes. Each default assumes a certain
/// amount of memory, and is scaled down proportionally if less memory is available. Reaching all limits at
/// once then uses less than 90% of the memory: an idle connection over TCP costs 16 KiB including kernel memory, a
/// handshake 10 KiB more, and an offline client's session 3 KiB.
pub(super) fn limits(memory: usize) -> Limits {
    let part = |default: usize, made_for: usize| {
        let part = default as u128 * memory.min(made_for) as u128 / made_for as u128;
        usize::try_from(part).unwrap_or(default).max(1)
    };
    let limits = Limits::default();
    Limits {
        connections_max: part(limits.connections_max, 32 * GIB),
        sessions_away_max: part(limits.sessions_away_max, 32 * GIB),
        handshakes_max: part(limits.handshakes_max, 2 * GIB),
        outbound_bytes_max: part(limits.outbound_bytes_max, 16 * GIB),
        queued_bytes_max: part(limits.queued_bytes_max, 8 * GIB),
        retained_messages_max: part(limits.retained_messages_max, 8 * GIB),
        retained_bytes_max: part(limits.retained_bytes_max, 8 * GIB),
        mesh_queue_bytes_max: part(limits.mesh_queue_bytes_max, 4 * GIB),
        lookups_cached_max: part(limits.lookups_cached_max, 8 * GIB),
        identities_cached_max: part(limits.identities_cached_max, 8 * GIB),
        hashing_bytes_max: part(limits.hashing_bytes_max, 16 * GIB),
        ..limits
    }
}

/// Logs the effective values of the limits that scale with memory.
pub(super) fn log_limits(memory: usize, limits: &Limits) {
    tracing::info!(
        memory,
        connections_max = limits.connections_max,
        sessions_away_max = limits.sessions_away_max,
        handshakes_max = limits.handshakes_max,
        outbound_bytes_max = limits.outbound_bytes_max,
        queued_bytes_max = limits.queued_bytes_max,
        retained_messages_max = limits.retained_messages_max,
        retained_bytes_max = limits.retained_bytes_max,
        mesh_queue_bytes_max = limits.mesh_queue_bytes_max,
        lookups_cached_max = limits.lookups_cached_max,
        identities_cached_max = limits.identities_cached_max,
        hashing_bytes_max = limits.hashing_bytes_max,
        "limits scaled to the available memory"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_enough_memory_the_limits_are_the_defaults() {
        assert_eq!(limits(32 * GIB), Limits::default());
        assert_eq!(limits(usize::MAX), Limits::default());
        let of_a_pod = limits(GIB);
        assert_eq!((of_a_pod.connections_max, of_a_pod.queued_bytes_max), (31_250, GIB / 8));
        assert_eq!(limits(0).connections_max, 1, "semaphores and caches need a capacity");
    }

    #[test]
    fn the_weight_of_connections_is_limited_by_memory_but_never_below_connections_max() {
        let weight_max = |connections_max, memory| {
            connection_weight_max(&Limits { connections_max, ..limits(memory) }, memory)
        };
        assert_eq!(weight_max(limits(GIB).connections_max, GIB), 31_250);
        assert_eq!(weight_max(100, GIB), 31_250, "a low limit still admits as many clients over QUIC");
        assert_eq!(weight_max(50_000, GIB), 50_000);
        assert_eq!(weight_max(1_000_000, 96 * GIB), 3_000_000);
    }
}

//! Connection limits: in total, per address, per second, and on concurrent handshakes.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use revoq_session::RateLimiter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::cache::GenerationalCache;
use crate::clock;
use crate::config::Limits;
use crate::metrics::Metrics;

/// The maximum number of addresses whose connection rate is tracked. Beyond that, the least recently seen are
/// evicted and count as new. The node-wide rate limit still applies to them.
const TRACKED_ADDRESSES_MAX: usize = 65_536;

/// Enforces the limits on total connections, connections per address, connection rate and handshakes.
pub(crate) struct ConnectionLimiter {
    connections: Arc<Semaphore>,
    pub(super) handshakes: Arc<Semaphore>,
    handshakes_max: usize,
    /// Zero disables counting per address.
    per_address_max: usize,
    addresses: Mutex<HashMap<IpAddr, usize>>,
    /// The connection rate per address. IPv6 addresses are grouped by /64.
    rates: GenerationalCache<RateLimiter, IpAddr>,
    rate_per_address_max: Option<u32>,
    rate_max: Option<u32>,
    rate: Mutex<RateLimiter>,
    metrics: Arc<Metrics>,
}

/// A permit for one connection.
pub(crate) struct ConnectionPermit {
    _connection: OwnedSemaphorePermit,
    counted: OnceLock<IpAddr>,
    limiter: Arc<ConnectionLimiter>,
}

impl ConnectionLimiter {
    pub(crate) fn new(limits: &Limits, metrics: Arc<Metrics>) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter {
            connections: Arc::new(Semaphore::new(limits.connections_max.min(Semaphore::MAX_PERMITS))),
            handshakes_max: limits.handshakes_max,
            handshakes: Arc::new(Semaphore::new(limits.handshakes_max.min(Semaphore::MAX_PERMITS))),
            per_address_max: limits.connections_per_address_max,
            addresses: Mutex::default(),
            rates: GenerationalCache::new(TRACKED_ADDRESSES_MAX),
            rate_per_address_max: limits.connect_rate_per_address_max,
            rate_max: limits.connect_rate_max,
            rate: Mutex::default(),
            metrics,
        })
    }

    /// Acquires a permit for a new connection, or counts the rejection and returns `None`. Without an
    /// address, the per-address limits are applied later, by [`ConnectionPermit::set_address`].
    pub(crate) fn try_acquire(
        self: &Arc<ConnectionLimiter>,
        address: Option<SocketAddr>,
    ) -> Option<ConnectionPermit> {
        // Check this first, so that an address over its rate limit does not use up the node-wide rate.
        if address.is_some_and(|address| !self.is_within_address_rate(address.ip())) {
            return None;
        }
        if !self.is_within_node_rate() {
            self.metrics.limits.connect_rate.inc();
            return None;
        }
        let Ok(connection) = self.connections.clone().try_acquire_owned() else {
            self.metrics.limits.connections.inc();
            return None;
        };
        self.metrics.connections.inc();
        let permit =
            ConnectionPermit { _connection: connection, counted: OnceLock::new(), limiter: self.clone() };
        address.is_none_or(|address| permit.count(address.ip())).then_some(permit)
    }

    /// Returns whether this address is within its rate limit, and counts the rejection if not.
    fn is_within_address_rate(&self, address: IpAddr) -> bool {
        let Some(rate_max) = self.rate_per_address_max else { return true };
        let now = clock::tick(clock::now());
        let is_within_address_rate =
            self.rates.update(network(address), |rate| rate.try_acquire(now, Some(rate_max)));
        if !is_within_address_rate {
            self.metrics.limits.connect_rate_per_address.inc();
        }
        is_within_address_rate
    }

    /// Returns the number of addresses whose rate is tracked.
    pub(crate) fn tracked_addresses(&self) -> usize {
        self.rates.len()
    }

    fn is_within_node_rate(&self) -> bool {
        self.rate_max.is_none() || self.rate.lock().try_acquire(clock::tick(clock::now()), self.rate_max)
    }

    /// Returns whether spoofed addresses could use up permits that others need: when many handshakes are in
    /// progress, or when per-address limits apply.
    pub(crate) fn needs_address_validation(&self) -> bool {
        self.per_address_max > 0
            || self.rate_per_address_max.is_some()
            || self.handshakes.available_permits() < self.handshakes_max / 2
    }
}

impl ConnectionPermit {
    pub(super) fn limiter(&self) -> &ConnectionLimiter {
        &self.limiter
    }

    /// Applies the per-address limits once the address is known. If the address exceeds its rate or
    /// connection limit, counts the rejection and returns `false`.
    pub(super) fn set_address(&self, address: SocketAddr) -> bool {
        self.limiter.is_within_address_rate(address.ip()) && self.count(address.ip())
    }

    /// Counts this connection against an address, at most once. If the address is at its limit, counts the
    /// rejection and returns `false`.
    fn count(&self, address: IpAddr) -> bool {
        if self.limiter.per_address_max == 0 {
            return true;
        }
        let mut addresses = self.limiter.addresses.lock();
        let count = addresses.entry(address).or_default();
        if *count >= self.limiter.per_address_max {
            self.limiter.metrics.limits.connections_per_address.inc();
            return false;
        }
        if self.counted.set(address).is_ok() {
            *count += 1;
        }
        true
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.metrics.connections.dec();
        let Some(ip) = self.counted.get() else { return };
        let mut addresses = self.limiter.addresses.lock();
        if let Some(count) = addresses.get_mut(ip) {
            *count -= 1;
            if *count == 0 {
                addresses.remove(ip);
            }
        }
    }
}

/// Returns the rate limiting key for an address. Anyone with one IPv6 address has its whole /64 (RFC 4291
/// section 2.5.4).
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
    }
}

/// Converts an IPv4-mapped address, so that an IPv4 client of an IPv6 socket is shown and counted by its IPv4
/// address.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

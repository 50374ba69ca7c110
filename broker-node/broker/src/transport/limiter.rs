//! Connection limits: in total, per address, per second, and on concurrent handshakes.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use revoq_limits::{Rate, RateLimiter};

use super::handshake::record_failure;
use super::newcomers::{Newcomer, Newcomers};
use super::slots::HandshakeSlots;
use super::tls::{FailureKind, HandshakeFailureCause};
use crate::cache::SharedCache;
use crate::clock;
use crate::config::{Limits, QUIC_WEIGHT};
use crate::history::RefusalLog;
use crate::metrics::Metrics;
use crate::overload::LoadShedder;

/// The maximum number of addresses whose connection rate is tracked. Beyond that, the least recently seen are
/// evicted and count as new. The node-wide rate limit still applies to them.
const TRACKED_ADDRESSES_MAX: usize = 65_536; // limit: connections

/// Enforces the limits on total connections, connections per address, connection rate and handshakes.
pub(crate) struct ConnectionLimiter {
    /// The number of permits. It exceeds `connections_max` only by replaced connections that are about to close.
    connections: AtomicUsize,
    connections_max: usize,
    /// The total weight of the permits, which stands for their memory.
    weight: AtomicUsize,
    weight_max: usize,
    newcomers: Newcomers,
    /// The number of connections that have been given a permit.
    arrivals: AtomicU64,
    pub(super) handshakes: HandshakeSlots,
    pub(crate) shedder: Arc<LoadShedder>,
    /// Zero disables counting per address.
    per_address_max: usize,
    addresses: Mutex<HashMap<IpAddr, usize>>,
    /// The connection rate per address. IPv6 addresses are grouped by /64.
    rates: SharedCache<RateLimiter, IpAddr>,
    rate_per_address_max: Option<u32>,
    rate_max: Option<u32>,
    rate: Mutex<RateLimiter>,
    refusals: Arc<RefusalLog>,
    metrics: Arc<Metrics>,
}

/// A limit that closes a connection before CONNECT.
#[derive(Clone, Copy)]
pub(crate) enum ConnectionLimit {
    Connections,
    Memory,
    ConnectionsPerAddress,
    Rate,
    RatePerAddress,
    Handshakes,
    Descriptors,
}

/// A permit for one connection.
pub(crate) struct ConnectionPermit {
    newcomer: Arc<Newcomer>,
    /// Higher for a connection that was accepted later.
    pub(super) arrival: u64,
    counted: OnceLock<IpAddr>,
    limiter: Arc<ConnectionLimiter>,
}

impl ConnectionLimiter {
    pub(crate) fn new(
        limits: &Limits,
        weight_max: usize,
        shedder: Arc<LoadShedder>,
        refusals: Arc<RefusalLog>,
        metrics: Arc<Metrics>,
    ) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter {
            connections: AtomicUsize::new(0),
            connections_max: limits.connections_max,
            weight: AtomicUsize::new(0),
            weight_max,
            newcomers: Newcomers::default(),
            arrivals: AtomicU64::new(0),
            handshakes: HandshakeSlots::new(limits.handshakes_max),
            shedder,
            per_address_max: limits.connections_per_address_max,
            addresses: Mutex::default(),
            rates: SharedCache::new(TRACKED_ADDRESSES_MAX),
            rate_per_address_max: limits.connect_rate_per_address_max,
            rate_max: limits.connect_rate_max,
            rate: Mutex::default(),
            refusals,
            metrics,
        })
    }

    /// Acquires a permit for a new connection, or records the rejection and returns `None`. Unless `peer` is the
    /// client, the per-address limits are applied later, by [`ConnectionPermit::set_address`].
    pub(crate) fn try_acquire(
        self: &Arc<ConnectionLimiter>,
        peer: SocketAddr,
        is_client: bool,
    ) -> Option<ConnectionPermit> {
        self.acquire(peer, is_client, 1)
    }

    /// Like [`ConnectionLimiter::try_acquire`], for a client that connects over QUIC.
    pub(crate) fn try_acquire_quic(self: &Arc<Self>, peer: SocketAddr) -> Option<ConnectionPermit> {
        self.acquire(peer, true, QUIC_WEIGHT)
    }

    fn acquire(
        self: &Arc<Self>,
        peer: SocketAddr,
        is_client: bool,
        weight: usize,
    ) -> Option<ConnectionPermit> {
        // Check this first, so that an address over its rate limit does not use up the node-wide rate.
        if is_client && !self.is_within_address_rate(peer) {
            return None;
        }
        if !self.is_within_node_rate() {
            self.refuse(peer, ConnectionLimit::Rate);
            return None;
        }
        let is_full = self.connections.fetch_add(1, Ordering::Relaxed) >= self.connections_max;
        let excess =
            (self.weight.fetch_add(weight, Ordering::Relaxed) + weight).saturating_sub(self.weight_max);
        self.metrics.connections.inc();
        let permit = ConnectionPermit {
            newcomer: Newcomer::new(peer, weight),
            arrival: self.arrivals.fetch_add(1, Ordering::Relaxed),
            counted: OnceLock::new(),
            limiter: self.clone(),
        };
        if is_client && !permit.count(peer) {
            return None;
        }
        let limit = if is_full { ConnectionLimit::Connections } else { ConnectionLimit::Memory };
        let mut missing = excess.clamp(usize::from(is_full), weight);
        while missing > 0 {
            let replaced = self.newcomers.replace_first();
            self.refuse(replaced.as_ref().map_or(peer, |replaced| replaced.peer), limit);
            missing = missing.saturating_sub(replaced?.weight);
        }
        permit.expose();
        Some(permit)
    }

    /// Closes a connection that has not sent CONNECT or was rejected, if there is one. The future resolves once it has closed.
    pub(crate) fn replace_newcomer(
        &self,
        limit: ConnectionLimit,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let replaced = self.newcomers.replace_first()?;
        self.refuse(replaced.peer, limit);
        Some(async move { replaced.closed.notified().await })
    }

    /// Counts a connection that a limit has closed, and records it for the operator.
    pub(crate) fn refuse(&self, peer: SocketAddr, limit: ConnectionLimit) {
        let limits = &self.metrics.limits;
        let (counter, name) = match limit {
            ConnectionLimit::Connections => (&limits.connections, "connections_max is reached"),
            ConnectionLimit::Memory => (&limits.connections, "the memory for connections is used up"),
            ConnectionLimit::ConnectionsPerAddress => {
                (&limits.connections_per_address, "connections_per_address_max is reached")
            }
            ConnectionLimit::Rate => (&limits.connect_rate, "connect_rate_max is reached"),
            ConnectionLimit::RatePerAddress => {
                (&limits.connect_rate_per_address, "connect_rate_per_address_max is reached")
            }
            ConnectionLimit::Handshakes => (&limits.handshakes, "handshakes_max is reached"),
            ConnectionLimit::Descriptors => (&limits.descriptors, "the limit on open files is reached"),
        };
        counter.inc();
        let cause = HandshakeFailureCause::new(name, "raise the limit, or add broker nodes")
            .of_kind(FailureKind::Overloaded);
        record_failure(&self.refusals, peer, None, cause, None, &"connection closed");
    }

    /// Returns whether this address is within its rate limit, and counts the rejection if not.
    fn is_within_address_rate(&self, address: SocketAddr) -> bool {
        let Some(rate_max) = self.rate_per_address_max else { return true };
        let now = clock::tick(clock::now());
        let is_within_address_rate =
            self.rates.update(network(address.ip()), |rate| try_connect(rate, now.0, rate_max));
        if !is_within_address_rate {
            self.refuse(address, ConnectionLimit::RatePerAddress);
        }
        is_within_address_rate
    }

    /// Returns the number of addresses whose rate is tracked.
    pub(crate) fn tracked_addresses(&self) -> usize {
        self.rates.len()
    }

    fn is_within_node_rate(&self) -> bool {
        let now = clock::tick(clock::now());
        self.rate_max.is_none_or(|rate_max| try_connect(&mut self.rate.lock(), now.0, rate_max))
    }

    /// Returns whether spoofed addresses could use up permits that others need: when many handshakes are in
    /// progress or waiting, when the node is full, or when per-address limits apply.
    pub(crate) fn needs_address_validation(&self) -> bool {
        self.per_address_max > 0
            || self.rate_per_address_max.is_some()
            || self.shedder.waiting() > 0
            || self.connections.load(Ordering::Relaxed) >= self.connections_max
            || self.weight.load(Ordering::Relaxed) + QUIC_WEIGHT > self.weight_max
            || self.handshakes.is_more_than_half_full()
    }
}

impl ConnectionPermit {
    pub(super) fn limiter(&self) -> &ConnectionLimiter {
        &self.limiter
    }

    /// Resolves when a new connection has replaced this one, which must then be dropped at once.
    pub(crate) async fn replaced(&self) {
        self.newcomer.replaced.notified().await;
    }

    /// Protects the connection from being replaced. Never resolves if it is too late for that.
    pub(crate) async fn keep(&self) {
        if !self.limiter.newcomers.remove(&self.newcomer) {
            std::future::pending::<()>().await;
        }
    }

    /// Lets a new connection replace this one.
    pub(crate) fn expose(&self) {
        self.limiter.newcomers.insert(self.newcomer.clone());
    }

    pub(super) fn set_in_handshake(&self, is_in_handshake: bool) {
        self.limiter.newcomers.advance(&self.newcomer, is_in_handshake);
    }

    /// Applies the per-address limits once the address is known. If the address exceeds its rate or
    /// connection limit, counts the rejection and returns `false`.
    pub(super) fn set_address(&self, address: SocketAddr) -> bool {
        self.limiter.is_within_address_rate(address) && self.count(address)
    }

    /// Counts this connection against an address, at most once. If the address is at its limit, counts the
    /// rejection and returns `false`.
    fn count(&self, address: SocketAddr) -> bool {
        if self.limiter.per_address_max == 0 {
            return true;
        }
        let mut addresses = self.limiter.addresses.lock();
        let count = addresses.entry(address.ip()).or_default();
        if *count >= self.limiter.per_address_max {
            drop(addresses);
            self.limiter.refuse(address, ConnectionLimit::ConnectionsPerAddress);
            return false;
        }
        if self.counted.set(address.ip()).is_ok() {
            *count += 1;
        }
        true
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.newcomers.remove(&self.newcomer);
        self.limiter.connections.fetch_sub(1, Ordering::Relaxed);
        self.limiter.weight.fetch_sub(self.newcomer.weight, Ordering::Relaxed);
        self.newcomer.closed.notify_one();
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

/// Allows a burst of one second beyond the connection that is due.
fn try_connect(limiter: &mut RateLimiter, now: u64, per_s: u32) -> bool {
    limiter.try_take(now, Rate::per_second(per_s.into()), 1_000 + 1_000 / u64::from(per_s.max(1)))
}

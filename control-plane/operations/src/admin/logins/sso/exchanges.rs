//! Limits the sign-ins that wait for the identity provider. Their callers are not authenticated yet.

use std::net::{IpAddr, Ipv6Addr};

use parking_lot::Mutex;

/// The number of sign-ins for which one replica waits for the provider at once. Further ones get status 503.
/// An IPv4 address or IPv6 /64 gets half of what the others leave. A proxy counts as one address, so limit
/// `/sso/callback` per client there.
const SSO_EXCHANGES_MAX: usize = 32; // limit: sso

/// The source of each sign-in that is waiting.
#[derive(Default)]
pub(crate) struct SsoExchanges(Mutex<Vec<IpAddr>>);

/// Frees its place when it is dropped.
pub(super) struct ExchangePermit<'a> {
    exchanges: &'a SsoExchanges,
    source: IpAddr,
}

impl SsoExchanges {
    /// A source, which is an IPv4 address or an IPv6 /64 network, gets half of the places that the others leave.
    pub(super) fn try_acquire(&self, address: IpAddr) -> Option<ExchangePermit<'_>> {
        let source = match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64))),
            address @ IpAddr::V4(_) => address,
        };
        let mut waiting = self.0.lock();
        if waiting.len() + waiting.iter().filter(|one| **one == source).count() >= SSO_EXCHANGES_MAX {
            return None;
        }
        waiting.push(source);
        Some(ExchangePermit { exchanges: self, source })
    }
}

impl Drop for ExchangePermit<'_> {
    fn drop(&mut self) {
        let mut waiting = self.exchanges.0.lock();
        if let Some(index) = waiting.iter().position(|one| *one == self.source) {
            waiting.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_leaves_room_for_others() {
        let exchanges = SsoExchanges::default();
        let fill = |address: &str| {
            std::iter::from_fn(|| exchanges.try_acquire(address.parse().expect("an address")))
                .collect::<Vec<_>>()
        };
        let held =
            ["192.0.2.1", "::ffff:192.0.2.1", "1::1", "1::2", "2::", "3::", "4::", "5::", "6::"].map(fill);
        assert_eq!(held.map(|permits| permits.len()), [16, 0, 8, 0, 4, 2, 1, 1, 0]);
        assert_eq!(fill("6::").len(), SSO_EXCHANGES_MAX / 2);
    }
}

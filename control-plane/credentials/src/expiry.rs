//! Certificate expiry: when a certificate needs attention.

use crate::ids::Millis;
use crate::x509;

const DAY_MS: u64 = 24 * 3_600_000;
/// The longest advance warning of an expiry, in milliseconds.
pub const WARNING_MS: u64 = 30 * DAY_MS;
/// The advance warning for the cluster authority, in milliseconds. Its successor must reach every device.
pub const CLUSTER_AUTHORITY_WARNING_MS: u64 = 365 * DAY_MS;
/// How long a stored certificate is reported after its expiry, in milliseconds. It then counts as abandoned.
pub const REPORTED_AFTER_EXPIRY_MS: u64 = 7 * DAY_MS;

/// A validity period (RFC 5280 section 4.1.2.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period.
    pub not_before: Millis,
    /// The end of the period, inclusive.
    pub not_after: Millis,
}

impl Validity {
    /// The validity period of a DER certificate; `None` if it is malformed.
    pub fn of(der: &[u8]) -> Option<Validity> {
        let parsed = x509::parse(der).ok()?;
        Some(Validity { not_before: parsed.not_before, not_after: parsed.not_after })
    }

    /// The validity period of the DER certificate that expires first.
    pub fn earliest(certificates: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Option<Validity> {
        let periods = certificates.into_iter().filter_map(|der| Validity::of(der.as_ref()));
        periods.min_by_key(|validity| validity.not_after)
    }

    /// When an automatic renewal is due: after two thirds of the lifetime.
    pub fn renewal_time(self) -> Millis {
        self.not_before.plus(self.lifetime_ms() / 3 * 2)
    }

    /// Whether the certificate has expired, or is in the last quarter of its lifetime and within
    /// [`WARNING_MS`] of its expiry. A short-lived certificate that is renewed on time is never overdue.
    pub fn is_overdue(self, now: Millis) -> bool {
        self.not_after <= now.plus(WARNING_MS.min(self.lifetime_ms() / 4))
    }

    /// Whether the certificate expired more than [`REPORTED_AFTER_EXPIRY_MS`] ago.
    pub fn is_abandoned(self, now: Millis) -> bool {
        self.not_after < now.minus(REPORTED_AFTER_EXPIRY_MS)
    }

    fn lifetime_ms(self) -> u64 {
        self.not_after.0.saturating_sub(self.not_before.0)
    }
}

/// Whether a broker node should replace its certificate: `issuer` has not signed it, or it has reached its
/// renewal time and `issuer` outlives it. Both certificates are DER.
pub fn is_broker_renewal_due(leaf: &[u8], issuer: &[u8], now: Millis) -> bool {
    let (Some(own), Some(limit)) = (Validity::of(leaf), Validity::of(issuer)) else { return false };
    !x509::is_signed_by(leaf, issuer) || (now >= own.renewal_time() && own.not_after < limit.not_after)
}

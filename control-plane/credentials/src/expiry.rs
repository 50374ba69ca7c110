//! Certificate expiry: when a certificate needs attention, and the commands that replace the cluster's own
//! certificates.

use minicbor::{Decode, Encode};

use crate::features::Feature;
use crate::ids::{Fingerprint, Millis, NodeId};
use crate::records::Administrator;
use crate::x509;

const DAY_MS: u64 = 24 * 3_600_000;
/// The longest advance warning of an expiry, in milliseconds.
pub const WARNING_MS: u64 = 30 * DAY_MS;
/// How long a stored certificate is reported after its expiry, in milliseconds. It then counts as abandoned.
pub const REPORTED_AFTER_EXPIRY_MS: u64 = 7 * DAY_MS;
/// The audit action of [`ExpiryCommand::RenewReplica`].
pub const RENEW_REPLICA_ACTION: &str = "node.renew";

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

/// Summarizes the expiry of a set of certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpirySummary {
    /// The number of certificates that are [overdue](Validity::is_overdue), but still valid.
    pub expiring: u64,
    /// The number of expired certificates.
    pub expired: u64,
    /// The expiry time and the holder of the most urgent certificate: the first overdue one to expire, or the
    /// first of all if none is overdue.
    pub first: Option<(Millis, String)>,
}

impl ExpirySummary {
    /// Adds a certificate to the set.
    pub fn add(&mut self, validity: Validity, now: Millis, holder: impl FnOnce() -> String) {
        let (is_overdue, had_overdue) = (validity.is_overdue(now), self.expiring + self.expired > 0);
        if self
            .first
            .as_ref()
            .is_none_or(|(first, _)| (!is_overdue, validity.not_after) < (!had_overdue, *first))
        {
            self.first = Some((validity.not_after, holder()));
        }
        if validity.not_after < now {
            self.expired += 1;
        } else if is_overdue {
            self.expiring += 1;
        }
    }
}

/// A command that concerns certificate expiry.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ExpiryCommand {
    /// Adds the next batch of existing device certificates to the index by expiry time.
    #[n(0)]
    BuildIndex,
    /// Records a replica's new certificate. It has the same key as the earlier ones, which stay valid.
    #[n(1)]
    RenewReplica {
        /// The replica.
        #[n(0)]
        node: NodeId,
        /// The fingerprint of the new certificate.
        #[n(1)]
        fingerprint: Fingerprint,
        /// When the new certificate expires.
        #[n(2)]
        not_after: Millis,
    },
    /// Replaces the certificate of the administrator with this name, tenant and role.
    #[n(2)]
    ReissueAdministrator(#[n(0)] Administrator),
}

impl ExpiryCommand {
    pub(crate) fn action(&self) -> &'static str {
        match self {
            ExpiryCommand::BuildIndex => "expiry.index",
            ExpiryCommand::RenewReplica { .. } => RENEW_REPLICA_ACTION,
            ExpiryCommand::ReissueAdministrator(_) => "administrator.reissue",
        }
    }

    pub(crate) fn subject(&self) -> String {
        match self {
            ExpiryCommand::BuildIndex => "cluster".to_owned(),
            ExpiryCommand::RenewReplica { node, .. } => format!("node {node}"),
            ExpiryCommand::ReissueAdministrator(new) => format!("administrator {}", new.full_name()),
        }
    }

    pub(crate) fn feature(&self) -> Feature {
        match self {
            ExpiryCommand::BuildIndex => Feature::ExpiryIndex,
            _ => Feature::CertificateReissue,
        }
    }
}

//! Certificate expiry in the status of the cluster.

use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, non_empty};

/// The expiry of one kind of certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct CertificateExpiry {
    /// `device`, `authority`, `server`, `node`, `administrator` or `cluster-authority`.
    pub kind: String,
    /// The number of certificates in use that expire soon.
    pub expiring: u64,
    /// The number of certificates that have expired without a replacement.
    pub expired: u64,
    /// When the most urgent certificate expires.
    pub not_after: Timestamp,
    /// The holder of that certificate.
    pub holder: Option<String>,
}

impl From<v1::CertificateExpiry> for CertificateExpiry {
    fn from(wire: v1::CertificateExpiry) -> CertificateExpiry {
        let v1::CertificateExpiry { kind, expiring, expired, not_after_ms, holder } = wire;
        CertificateExpiry {
            kind,
            expiring,
            expired,
            not_after: not_after_ms.into(),
            holder: non_empty(holder),
        }
    }
}

impl Tabular for CertificateExpiry {
    const COLUMNS: &'static [&'static str] =
        &["certificates", "expiring", "expired", "first expiry", "holder"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self: "certificates" => self.kind, expiring, expired, "first expiry" => self.not_after, [holder] }
    }
}

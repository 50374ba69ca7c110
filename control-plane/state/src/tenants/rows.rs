//! Stored rows for tenants and devices.

use minicbor::{Decode, Encode};

/// A tenant's row counts, excluding deleted objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct TenantRowCounts {
    #[n(0)]
    pub authorities: u64,
    #[n(1)]
    pub devices: u64,
    #[n(2)]
    pub certificates: u64,
    /// Absent from rows written before passwords were supported.
    #[cbor(n(3), default)]
    pub passwords: u64,
}

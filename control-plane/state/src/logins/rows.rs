//! Stored rows for passwords, tokens and JWTs.

use minicbor::{Decode, Encode};
use revoq_credentials::{Millis, RevocationReason};

/// A revoked JWT ID. It belongs to the tenant and the value of `iss`, so it outlives the issuer's row.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RevokedJwt {
    /// The [ID](revoq_credentials::login::jwt::UnverifiedJwt::id).
    #[n(0)]
    pub id: String,
    /// The reason.
    #[n(1)]
    pub reason: RevocationReason,
    /// The time of the revocation.
    #[n(2)]
    pub time: Millis,
}

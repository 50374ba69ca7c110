//! Stored rows for passwords, tokens and JWTs.

use minicbor::{Decode, Encode};
use revoq_credentials::{DeviceName, Fingerprint, Millis, RevocationReason};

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

/// The device as which a bridge publishes its inbound messages.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BridgeDevice {
    /// The device, in the bridge's tenant.
    #[n(0)]
    pub name: DeviceName,
    /// A token of the device that has no text. An administrator may have deleted it.
    #[n(1)]
    pub token: Fingerprint,
}

//! JSON Web Tokens (RFC 7519) as device credentials.
//!
//! A replica verifies a JWT and names everything that its acceptance depends
//! on by a fingerprint: the device's [`JwtIdentity`], and the issuer, signing key, rule and ID in a
//! [`JwtBasis`]. Withdrawing any of them adds its fingerprint to the denied set, so sessions are cut, counted
//! and purged as for every other credential, and broker nodes hold no keys.

mod basis;
mod identity;
mod issuer;
mod key;
mod token;
mod variant;

use crate::ids::Fingerprint;
pub use basis::{JwtBasis, VerifiedJwt, expiry_marker, marked_expiry};
pub use identity::JwtIdentity;
pub use issuer::{JwtIssuer, JwtIssuerConfig};
pub use key::{JwtAlgorithm, JwtKey, JwtKeyMaterial};
pub use token::{InvalidJwt, JwtClaims, UnverifiedJwt};
pub use variant::{DeviceFormat, JwtVariant};

/// The MQTT 5.0 Authentication Method whose Authentication Data is a JWT.
pub const AUTHENTICATION_METHOD: &str = "JWT";

/// Hashes `parts`. The result is stored, so the encoding is frozen.
fn fingerprint(purpose: &str, parts: impl minicbor::Encode<()>) -> Fingerprint {
    Fingerprint::of(&revoq_rows::encode(&("revoq-jwt", purpose, parts)))
}

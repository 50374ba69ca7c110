//! The contents of commands about passwords, tokens and JWTs.

use std::fmt;

use minicbor::{Decode, Encode};
use revoq_credentials::{DeviceName, Fingerprint, Millis, TenantName, TokenId, Username, Verifier};

/// A password to set. `apply` sets its state, fingerprint, usage times and revision.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Password`")]
pub struct NewPassword {
    #[n(0)]
    pub tenant: TenantName,
    #[n(1)]
    pub username: Username,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub verifier: Verifier,
    #[n(4)]
    pub client_id: Option<String>,
    /// The fingerprint that the username would have as a token, used to check that it is not one. `None`
    /// while there are no tokens.
    #[n(5)]
    pub as_token: Option<Fingerprint>,
}

/// A token to add. `apply` sets its state, times and revision.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Token`")]
pub struct NewToken {
    #[n(0)]
    pub fingerprint: Fingerprint,
    #[n(1)]
    pub tenant: TenantName,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub not_after: Option<Millis>,
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for NewToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NewToken { fingerprint, tenant, device, .. } = self;
        write!(f, "token {} of device {tenant}/{device}", TokenId::of(fingerprint))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for NewPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NewPassword { tenant, username, device, .. } = self;
        write!(f, "password {tenant}/{username} of device {tenant}/{device}")
    }
}

//! Selectors: the targets of a transition.

use std::fmt;

use minicbor::{Decode, Encode};

use crate::ids::{CertificateId, Fingerprint, Millis, Serial, TokenId};
use crate::names::{AuthorityName, DeviceName, LabelKey, LabelValue, TenantName, Username};

/// An issuer name in a selector.
#[derive(Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Issuer {
    /// An RFC 4514 string. Case, spaces around `,` and `=`, and the direction of the RDNs are ignored, so
    /// that OpenSSL's output can be pasted.
    #[n(0)]
    Text(#[n(0)] String),
    /// The DER-encoded name.
    #[n(1)]
    Der(#[cbor(n(0), with = "minicbor::bytes")] Vec<u8>),
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Issuer::Text(text) => f.write_str(text),
            Issuer::Der(der) => f.write_str(&hex::encode(der)),
        }
    }
}

impl fmt::Debug for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The targets of a transition.
///
/// `Tenant` and `Authority` change the state of one row in one event, however many credentials are below it.
/// `Device` changes the device's state, which denies its credentials without changing their own states; only
/// deleting the device deletes them. All other selectors change the state of each matching credential.
/// `Label` matches the credentials of the devices with the label, and does not change the devices.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Selector {
    /// One certificate.
    #[n(0)]
    Id(#[n(0)] CertificateId),
    /// One certificate.
    #[n(1)]
    Fingerprint(#[n(0)] Fingerprint),
    /// The certificates with this issuer and serial number. There are several only if registered leaves
    /// violate RFC 5280.
    #[n(2)]
    Serial {
        /// The issuer.
        #[n(0)]
        issuer: Issuer,
        /// The serial number.
        #[n(1)]
        serial: Serial,
    },
    /// A device.
    #[n(3)]
    Device {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The device name.
        #[n(1)]
        name: DeviceName,
    },
    /// The credentials of the devices that carry a label.
    #[n(4)]
    Label {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The label's key.
        #[n(1)]
        key: LabelKey,
        /// The label's value, which must match exactly.
        #[n(2)]
        value: LabelValue,
    },
    /// A tenant.
    #[n(5)]
    Tenant(#[n(0)] TenantName),
    /// An authority.
    #[n(6)]
    Authority {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The authority name.
        #[n(1)]
        name: AuthorityName,
    },
    /// The certificates that were issued or registered before a time, regardless of their notBefore.
    #[n(7)]
    IssuedBefore {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The issuing authority. `None` selects all authorities of the tenant, and registered leaves.
        #[n(1)]
        authority: Option<AuthorityName>,
        /// The cutoff time, exclusive.
        #[n(2)]
        time: Millis,
    },
    /// One password.
    #[n(8)]
    Password {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The username.
        #[n(1)]
        username: Username,
    },
    /// One token.
    #[n(9)]
    Token(#[n(0)] TokenId),
    /// The tokens of a device, without its other credentials.
    #[n(10)]
    DeviceTokens {
        /// The tenant.
        #[n(0)]
        tenant: TenantName,
        /// The device name.
        #[n(1)]
        name: DeviceName,
    },
}

impl Selector {
    /// The tenant that the selector names. Ids, fingerprints and serial numbers do not name a tenant.
    pub fn tenant(&self) -> Option<&TenantName> {
        match self {
            Selector::Tenant(tenant)
            | Selector::Device { tenant, .. }
            | Selector::DeviceTokens { tenant, .. }
            | Selector::Label { tenant, .. }
            | Selector::Authority { tenant, .. }
            | Selector::IssuedBefore { tenant, .. }
            | Selector::Password { tenant, .. } => Some(tenant),
            Selector::Id(_) | Selector::Fingerprint(_) | Selector::Serial { .. } | Selector::Token(_) => None,
        }
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Selector::Id(id) => write!(f, "certificate {id}"),
            Selector::Fingerprint(fingerprint) => write!(f, "certificate with fingerprint {fingerprint}"),
            Selector::Serial { issuer, serial } => write!(f, "certificate {serial} of issuer {issuer}"),
            Selector::Device { tenant, name } => write!(f, "device {tenant}/{name}"),
            Selector::Label { tenant, key, value } => write!(f, "label {key}={value} of tenant {tenant}"),
            Selector::Tenant(name) => write!(f, "tenant {name}"),
            Selector::Authority { tenant, name } => write!(f, "authority {tenant}/{name}"),
            Selector::Password { tenant, username } => write!(f, "password {tenant}/{username}"),
            Selector::DeviceTokens { tenant, name } => write!(f, "tokens of device {tenant}/{name}"),
            Selector::Token(id) => write!(f, "token {id}"),
            Selector::IssuedBefore { tenant, authority: None, time } => {
                write!(f, "certificates of tenant {tenant} issued before {time}")
            }
            Selector::IssuedBefore { tenant, authority: Some(authority), time } => {
                write!(f, "certificates of authority {tenant}/{authority} issued before {time}")
            }
        }
    }
}

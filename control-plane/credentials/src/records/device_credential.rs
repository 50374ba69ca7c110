//! A device credential of any kind. All kinds share one state machine.

use std::fmt;

use super::Certificate;
use crate::ids::{Fingerprint, Millis, Revision};
use crate::login::jwt::JwtIdentity;
use crate::login::{Password, Token};
use crate::names::{DeviceName, TenantName};
use crate::state::Status;

/// A credential of a device. `Display` formats it as the subject of an audit entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceCredential {
    /// A certificate, without its DER.
    Certificate(Box<Certificate>),
    /// A password.
    Password(Box<Password>),
    /// A token.
    Token(Box<Token>),
    /// The JWTs that name the device.
    Jwt(Box<JwtIdentity>),
}

impl DeviceCredential {
    /// The tenant.
    pub fn tenant(&self) -> &TenantName {
        match self {
            DeviceCredential::Certificate(certificate) => &certificate.tenant,
            DeviceCredential::Password(password) => &password.tenant,
            DeviceCredential::Token(token) => &token.tenant,
            DeviceCredential::Jwt(identity) => &identity.tenant,
        }
    }

    /// The owning device.
    pub fn device(&self) -> &DeviceName {
        match self {
            DeviceCredential::Certificate(certificate) => &certificate.device,
            DeviceCredential::Password(password) => &password.device,
            DeviceCredential::Token(token) => &token.device,
            DeviceCredential::Jwt(identity) => &identity.device,
        }
    }

    /// The fingerprint, which identifies the credential in the denied set.
    pub fn fingerprint(&self) -> Fingerprint {
        match self {
            DeviceCredential::Certificate(certificate) => certificate.fingerprint,
            DeviceCredential::Password(password) => password.fingerprint,
            DeviceCredential::Token(token) => token.fingerprint,
            DeviceCredential::Jwt(identity) => identity.fingerprint(),
        }
    }

    /// The credential's own status, regardless of its device's.
    pub fn status(&self) -> Status {
        match self {
            DeviceCredential::Certificate(certificate) => certificate.status,
            DeviceCredential::Password(password) => password.status,
            DeviceCredential::Token(token) => token.status,
            DeviceCredential::Jwt(identity) => identity.status,
        }
    }

    /// When the credential was last used to authenticate.
    pub fn last_used(&self) -> Option<Millis> {
        match self {
            DeviceCredential::Certificate(certificate) => certificate.last_used,
            DeviceCredential::Password(password) => password.last_used,
            DeviceCredential::Token(token) => token.last_used,
            DeviceCredential::Jwt(identity) => identity.last_used,
        }
    }

    /// Records an authentication. `changed` is the new status, if the state changed at the revision `at`.
    pub fn record_use(&mut self, time: Millis, at: Revision, changed: Option<Status>) {
        let (status, revision, first, last) = match self {
            DeviceCredential::Certificate(of) => {
                (&mut of.status, &mut of.revision, &mut of.first_used, &mut of.last_used)
            }
            DeviceCredential::Password(of) => {
                (&mut of.status, &mut of.revision, &mut of.first_used, &mut of.last_used)
            }
            DeviceCredential::Token(of) => {
                (&mut of.status, &mut of.revision, &mut of.first_used, &mut of.last_used)
            }
            DeviceCredential::Jwt(of) => {
                (&mut of.status, &mut of.revision, &mut of.first_used, &mut of.last_used)
            }
        };
        if let Some(changed) = changed {
            *status = changed;
            *revision = at;
        }
        first.get_or_insert(time);
        *last = (*last).max(Some(time));
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for DeviceCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenant = self.tenant();
        let device = self.device();
        match self {
            DeviceCredential::Certificate(certificate) => write!(f, "certificate {}", certificate.id)?,
            DeviceCredential::Password(password) => write!(f, "password {tenant}/{}", password.username)?,
            DeviceCredential::Token(token) => write!(f, "token {}", token.id())?,
            DeviceCredential::Jwt(_) => f.write_str("JWTs")?,
        }
        write!(f, " of device {tenant}/{device}")
    }
}

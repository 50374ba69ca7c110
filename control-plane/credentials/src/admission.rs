//! Admission: whether a principal may have a session.
//!
//! [`View::verdict`] is the only function that decides this. A broker node calls it on its own view. The
//! control plane calls it through [`query::AdmissionEvaluator`](crate::query::AdmissionEvaluator), which
//! loads a view from the rows.

use std::fmt;

use crate::authority_path::{Chain, Hierarchy, PathDenial, RevokedSerial};
use crate::event::Denial;
use crate::ids::Millis;
use crate::names::AuthorityName;
use crate::principal::{Credential, Principal, Secret, SecretKind};
use crate::settings::{Anonymous, ClientCertificate};
use crate::state::State;
use crate::view::View;
use crate::x509::Key;

/// Whether a principal may have a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The principal is accepted.
    Allow,
    /// The principal is rejected.
    Deny(Cause),
}

/// Why a principal may not have a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The certificate, or its device, is suspended, revoked or deleted.
    Certificate(State),
    /// The password or its device is suspended, revoked or deleted. A replaced password counts as suspended.
    Password(State),
    /// The token, or its device, is suspended, revoked or deleted.
    Token(State),
    /// An authority on the certificate's path is suspended or revoked.
    Authority(State),
    /// The tenant is suspended, revoked or deleted.
    Tenant(State),
    /// An authority on the certificate's path is deleted or unknown.
    AuthorityUnknown,
    /// The certificate's validity period has not begun.
    NotYetValid,
    /// Broker nodes cannot verify signatures of the certificate's key.
    UnusableKey(Key),
    /// The certificate or its authority has expired.
    Expired,
    /// The token has expired.
    TokenExpired,
    /// The client presented no certificate, and `client_certificate` is `required`.
    CertificateRequired,
    /// The client presented no credential, and `anonymous` is `refuse`.
    CredentialRequired,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Certificate(state) => write!(f, "certificate {state}"),
            Cause::Password(state) => write!(f, "password {state}"),
            Cause::Token(state) => write!(f, "token {state}"),
            Cause::Authority(state) => write!(f, "authority {state}"),
            Cause::Tenant(state) => write!(f, "tenant {state}"),
            Cause::AuthorityUnknown => f.write_str("authority unknown"),
            Cause::NotYetValid => f.write_str("certificate not valid yet"),
            Cause::UnusableKey(key) => write!(f, "certificate key not supported: {key}"),
            Cause::Expired => f.write_str("certificate expired"),
            Cause::TokenExpired => f.write_str("token expired"),
            Cause::CertificateRequired => f.write_str("certificate required"),
            Cause::CredentialRequired => f.write_str("credential required"),
        }
    }
}

impl From<&PathDenial> for Cause {
    fn from(denial: &PathDenial) -> Cause {
        match denial {
            PathDenial::Authority { state: State::Deleted, .. } | PathDenial::Undecided => {
                Cause::AuthorityUnknown
            }
            PathDenial::Authority { .. } | PathDenial::IssuerSerial(_) => Cause::Authority(denial.state()),
            PathDenial::Serial(_) => Cause::Certificate(denial.state()),
        }
    }
}

impl View {
    /// Decides whether a principal may have a session now. The checks run in this order, and the first
    /// failure is the cause: tenant, password or token, authority path, certificate, validity period, key. A
    /// client without a certificate is checked against the settings `client_certificate` and `anonymous`.
    pub fn verdict(&self, principal: &Principal, now: Millis) -> Verdict {
        // A credential whose denial was pruned counts as expired, even if the local clock is behind.
        self.check(principal, now.max(self.horizon())).map_or_else(Verdict::Deny, |()| Verdict::Allow)
    }

    fn check(&self, principal: &Principal, now: Millis) -> Result<(), Cause> {
        let tenant = self.tenant(&principal.tenant).unwrap_or(State::Deleted);
        deny_if(tenant.is_denied(), Cause::Tenant(tenant))?;
        if let Some(secret) = &principal.secret {
            self.check_secret(secret, now)?;
        }
        let Credential::Certificate { chain, not_before, .. } = &principal.credential else {
            return match (self.settings().client_certificate, self.settings().anonymous) {
                (ClientCertificate::Required, _) => Err(Cause::CertificateRequired),
                (_, Anonymous::Refuse) if principal.secret.is_none() => Err(Cause::CredentialRequired),
                _ => Ok(()),
            };
        };
        if let Some(denial) = self.path_denial(principal) {
            return Err(Cause::from(&denial));
        }
        if let Some(denial) = self.certificate_denial(principal) {
            return Err(Cause::Certificate(denial.state));
        }
        deny_if(now < *not_before, Cause::NotYetValid)?;
        deny_if(self.certificate_end(principal).is_some_and(|end| now > end), Cause::Expired)?;
        chain.as_ref().and_then(|chain| chain.unusable_key).map_or(Ok(()), |key| Err(Cause::UnusableKey(key)))
    }

    fn check_secret(&self, secret: &Secret, now: Millis) -> Result<(), Cause> {
        if let Some(denial) = self.denied(&secret.fingerprint) {
            return Err(match secret.kind {
                SecretKind::Password => Cause::Password(denial.state),
                SecretKind::Token => Cause::Token(denial.state),
            });
        }
        deny_if(secret.not_after.is_some_and(|not_after| now > not_after), Cause::TokenExpired)
    }

    fn certificate_denial(&self, principal: &Principal) -> Option<&Denial> {
        principal.certificate().into_iter().chain(principal.twin()).find_map(|one| self.denied(&one))
    }

    /// When the principal's certificate expires. A certificate issued here expires with its authority at the
    /// latest; a registered certificate outlives its external authority.
    pub fn certificate_end(&self, principal: &Principal) -> Option<Millis> {
        let Credential::Certificate { authority, not_after, .. } = &principal.credential else { return None };
        let issuer = authority.as_ref().and_then(|name| self.hierarchy(&principal.tenant)?.authority(name));
        Some(
            issuer
                .filter(|issuer| issuer.signs)
                .map_or(*not_after, |issuer| issuer.not_after.min(*not_after)),
        )
    }

    /// The most severe denial on the authority path of the principal's certificate.
    pub fn path_denial(&self, principal: &Principal) -> Option<PathDenial> {
        let Credential::Certificate { authority, chain, .. } = &principal.credential else { return None };
        let denial =
            |hierarchy: &Hierarchy| hierarchy.denial(&principal.tenant, authority.as_ref(), chain.as_deref());
        self.hierarchy(&principal.tenant).map_or_else(|| denial(&Hierarchy::default()), denial)
    }

    /// The authorities on the path of the principal's certificate, with their states.
    pub fn authority_path(&self, principal: &Principal) -> Vec<(AuthorityName, State)> {
        let path = self.on_path(principal, |hierarchy, issuer, chain| {
            let path = hierarchy.path(issuer, chain).into_iter();
            path.map(|authority| (authority.name.clone(), authority.state)).collect()
        });
        path.unwrap_or_default()
    }

    /// Whether an authority of the principal's tenant is on the path of its certificate.
    pub fn is_below(&self, principal: &Principal, authority: &str) -> bool {
        self.authority_path(principal).iter().any(|(name, _)| name.as_str() == authority)
    }

    /// Whether revoking this serial number denies the principal.
    pub fn is_below_serial(&self, principal: &Principal, serial: &RevokedSerial) -> bool {
        principal.tenant == serial.tenant
            && self
                .on_path(principal, |hierarchy, issuer, chain| hierarchy.has_on_path(issuer, chain, serial))
                == Some(true)
    }

    fn on_path<T>(
        &self,
        principal: &Principal,
        read: impl FnOnce(&Hierarchy, Option<&AuthorityName>, &Chain) -> T,
    ) -> Option<T> {
        let Credential::Certificate { authority, chain, .. } = &principal.credential else { return None };
        let hierarchy = self.hierarchy(&principal.tenant)?;
        Some(read(hierarchy, authority.as_ref(), chain.as_deref().unwrap_or(&Chain::default())))
    }

    /// Whether the principal's certificate is revoked because another one replaced it.
    pub fn is_superseded(&self, principal: &Principal) -> bool {
        let denial = self.certificate_denial(principal);
        denial.is_some_and(|denial| {
            denial.state == State::Revoked && !denial.state.ends_sessions(denial.reason)
        })
    }

    /// Whether the principal's persistent session must be deleted, because a credential, its authority path
    /// or its tenant is permanently denied.
    ///
    /// A suspension keeps the session. So does a certificate that is revoked as superseded, even if its
    /// authority is revoked afterwards: the device resumes the session with its new certificate.
    pub fn ends_session(&self, principal: &Principal) -> bool {
        let mut denials = principal.fingerprints().filter_map(|fingerprint| self.denied(&fingerprint));
        denials.any(|denial| denial.state.ends_sessions(denial.reason))
            || self.tenant(&principal.tenant).is_none_or(|state| state.ends_sessions(None))
            || (!self.is_superseded(principal)
                && self.path_denial(principal).is_some_and(|denial| denial.ends_sessions()))
    }
}

fn deny_if(is_denied: bool, cause: Cause) -> Result<(), Cause> {
    if is_denied { Err(cause) } else { Ok(()) }
}

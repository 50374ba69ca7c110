//! Admission: whether a principal may have a session.
//!
//! [`View::verdict`] is the only function that decides this. A broker node calls it on its own view. The
//! control plane calls it through `query::AdmissionEvaluator`, which
//! loads a view from the rows.

mod external_authorities;
mod packed_denial;
mod packed_set;
mod principal;
mod view;
pub mod will;

use std::fmt;

use crate::authority_path::{AuthorityHierarchy, CertificateChain, PathDenial, RevokedSerial};
use crate::event::Denial;
use crate::ids::Millis;
use crate::lineage::{LineageId, gap_of_issue};
use crate::login::jwt::JwtBasis;
use crate::names::{AuthorityName, TenantName};
use crate::settings::{AnonymousClientPolicy, ClientCertificateMode};
use crate::state::State;
use crate::x509::PublicKeyType;
pub use external_authorities::{ExternalAuthorities, UnregisteredCertificate};
pub use principal::{Principal, QualifiedDevice, SecretCredential, SecretKind, TransportCredential};
pub use view::{AffectedPrincipals, View, ViewBuilder};

/// Whether a principal may have a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AdmissionVerdict {
    /// The principal is accepted.
    Allow,
    /// The principal is rejected.
    Deny(RejectionCause),
}

/// Why a principal may not have a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RejectionCause {
    /// The certificate, or its device, is suspended, revoked or deleted.
    Certificate(State),
    /// The password or its device is suspended, revoked or deleted. A replaced password counts as suspended.
    Password(State),
    /// The token, or its device, is suspended, revoked or deleted.
    Token(State),
    /// The JWT is revoked, or its device or all JWTs of that device are suspended, revoked or deleted.
    Jwt(State),
    /// The JWT's issuer is suspended, revoked or deleted.
    JwtIssuer(State),
    /// The JWT's signing key was removed, or its issuer's settings have changed to exclude it.
    JwtWithdrawn,
    /// An authority on the certificate's path is suspended or revoked.
    Authority(State),
    /// An authority on the path of one of the certificate's predecessors is suspended, revoked or deleted.
    Predecessor(State),
    /// The device is suspended or revoked, and the credential has no denial of its own.
    Device(State),
    /// A recovery may have lost the certificate's row. The control plane must record it first.
    Unrecorded,
    /// The tenant is suspended, revoked or deleted.
    Tenant(State),
    /// An authority on the certificate's path is deleted or unknown.
    AuthorityUnknown,
    /// The certificate's validity period has not begun.
    NotYetValid,
    /// Broker nodes cannot verify signatures of the certificate's key.
    UnusableKey(PublicKeyType),
    /// The certificate or its authority has expired.
    Expired,
    /// The token or JWT has expired.
    TokenExpired,
    /// The client presented no certificate, and `client_certificate` is `required`.
    CertificateRequired,
    /// The client presented no credential, and `anonymous` is `refuse`.
    CredentialRequired,
}

impl RejectionCause {
    /// Whether a suspension, revocation or deletion is the cause.
    pub fn is_denial(self) -> bool {
        use RejectionCause::*;
        match self {
            Certificate(_) | Password(_) | Token(_) | Jwt(_) | JwtIssuer(_) | JwtWithdrawn => true,
            Authority(_) | AuthorityUnknown | Predecessor(_) | Device(_) | Tenant(_) => true,
            Unrecorded | NotYetValid | UnusableKey(_) | Expired | TokenExpired => false,
            CertificateRequired | CredentialRequired => false,
        }
    }
}

impl fmt::Display for RejectionCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RejectionCause::Certificate(state) => write!(f, "certificate {state}"),
            RejectionCause::Password(state) => write!(f, "password {state}"),
            RejectionCause::Token(state) => write!(f, "token {state}"),
            RejectionCause::Jwt(state) => write!(f, "JWT {state}"),
            RejectionCause::JwtIssuer(state) => write!(f, "JWT issuer {state}"),
            RejectionCause::JwtWithdrawn => f.write_str("JWT signing key removed or issuer reconfigured"),
            RejectionCause::Authority(state) => write!(f, "authority {state}"),
            RejectionCause::Predecessor(state) => write!(f, "predecessor's authority {state}"),
            RejectionCause::Device(state) => write!(f, "device {state}"),
            RejectionCause::Unrecorded => {
                f.write_str("certificate not recorded since the cluster's recovery")
            }
            RejectionCause::Tenant(state) => write!(f, "tenant {state}"),
            RejectionCause::AuthorityUnknown => f.write_str("authority unknown"),
            RejectionCause::NotYetValid => f.write_str("certificate not valid yet"),
            RejectionCause::UnusableKey(key) => write!(f, "certificate key not supported: {key}"),
            RejectionCause::Expired => f.write_str("certificate expired"),
            RejectionCause::TokenExpired => f.write_str("token expired"),
            RejectionCause::CertificateRequired => f.write_str("certificate required"),
            RejectionCause::CredentialRequired => f.write_str("credential required"),
        }
    }
}

impl From<&PathDenial> for RejectionCause {
    fn from(denial: &PathDenial) -> RejectionCause {
        match denial {
            PathDenial::Authority { state: State::Deleted, .. } | PathDenial::Undecided => {
                RejectionCause::AuthorityUnknown
            }
            PathDenial::Authority { .. } | PathDenial::IssuerSerial(_) | PathDenial::Hold { .. } => {
                RejectionCause::Authority(denial.state())
            }
            PathDenial::Serial(_) => RejectionCause::Certificate(denial.state()),
        }
    }
}

impl View {
    /// Decides whether a principal may have a session now. The checks run in this order, and the first
    /// failure is the cause: tenant, secret, authority path, certificate, validity period, key, device,
    /// lineage. A client without a certificate is checked against the settings `client_certificate` and
    /// `anonymous`, unless it is a bridge.
    pub fn verdict(&self, principal: &Principal, now: Millis) -> AdmissionVerdict {
        // A credential whose denial was pruned counts as expired, even if the local clock is behind.
        self.check(principal, now.max(self.horizon()))
            .and_then(|()| self.check_origin(principal))
            .map_or_else(AdmissionVerdict::Deny, |()| AdmissionVerdict::Allow)
    }

    fn check(&self, principal: &Principal, now: Millis) -> Result<(), RejectionCause> {
        let tenant = self.tenant(&principal.tenant).unwrap_or(State::Deleted);
        deny_if(tenant.is_denied(), RejectionCause::Tenant(tenant))?;
        if let Some(jwt) = principal.jwt() {
            self.check_jwt(jwt)?;
        }
        if let Some(secret) = &principal.secret {
            self.check_secret(secret, now)?;
        }
        let TransportCredential::Certificate { chain, not_before, .. } = &principal.credential else {
            return match (self.settings().client_certificate, self.settings().anonymous) {
                _ if principal.is_bridge() => Ok(()),
                (ClientCertificateMode::Required, _) => Err(RejectionCause::CertificateRequired),
                (_, AnonymousClientPolicy::Refuse) if principal.secret.is_none() => {
                    Err(RejectionCause::CredentialRequired)
                }
                _ => Ok(()),
            };
        };
        if let Some(denial) = self.path_denial(principal) {
            return Err(RejectionCause::from(&denial));
        }
        if let Some(denial) = self.certificate_denial(principal) {
            return Err(RejectionCause::Certificate(denial.state));
        }
        deny_if(now < *not_before, RejectionCause::NotYetValid)?;
        deny_if(self.certificate_end(principal).is_some_and(|end| now > end), RejectionCause::Expired)?;
        chain
            .as_ref()
            .and_then(|chain| chain.unusable_key)
            .map_or(Ok(()), |key| Err(RejectionCause::UnusableKey(key)))
    }

    fn check_origin(&self, principal: &Principal) -> Result<(), RejectionCause> {
        let (device, _) = self.device(principal);
        deny_if(device.state.is_denied(), RejectionCause::Device(device.state))?;
        if let Some(denial) = self.predecessor_denial(principal) {
            return Err(RejectionCause::Predecessor(denial.state()));
        }
        deny_if(self.may_be_unrecorded(principal), RejectionCause::Unrecorded)
    }

    /// Whether the principal has an issued certificate whose row a recovery may have lost.
    pub fn may_be_unrecorded(&self, principal: &Principal) -> bool {
        let TransportCredential::Certificate {
            authority: Some(_), chain: None, position, not_before, ..
        } = &principal.credential
        else {
            return false;
        };
        let (_, was_deleted) = self.device(principal);
        (was_deleted || gap_of_issue(self.gaps(), *position, *not_before).is_some())
            && self.lineage_of(principal).is_none()
    }

    /// The most severe denial that the principal's certificate inherits from the authority paths of its
    /// predecessors.
    pub fn predecessor_denial(&self, principal: &Principal) -> Option<PathDenial> {
        self.lineage_denial(&principal.tenant, self.lineage_of(principal)?)
    }

    /// The denial that the certificates with this lineage inherit.
    pub fn lineage_denial(&self, tenant: &TenantName, id: LineageId) -> Option<PathDenial> {
        match self.lineages(tenant).zip(self.hierarchy(tenant)) {
            _ if id == LineageId::EMPTY => None,
            Some((lineages, hierarchy)) => lineages.denial(tenant, hierarchy, id),
            None => Some(PathDenial::Undecided),
        }
    }

    fn check_jwt(&self, jwt: &JwtBasis) -> Result<(), RejectionCause> {
        if let Some(denial) = self.denied(&jwt.issuer_fingerprint) {
            return Err(RejectionCause::JwtIssuer(denial.state));
        }
        if let Some(denial) = self.denied(&jwt.id_fingerprint) {
            return Err(RejectionCause::Jwt(denial.state));
        }
        let withdrawn = self.denied(&jwt.key_fingerprint).or_else(|| self.denied(&jwt.rule_fingerprint));
        deny_if(withdrawn.is_some(), RejectionCause::JwtWithdrawn)
    }

    fn check_secret(&self, secret: &SecretCredential, now: Millis) -> Result<(), RejectionCause> {
        if let Some(denial) = self.denied(&secret.fingerprint) {
            return Err(match secret.kind {
                SecretKind::Password => RejectionCause::Password(denial.state),
                SecretKind::Token => RejectionCause::Token(denial.state),
                SecretKind::Jwt(_) => RejectionCause::Jwt(denial.state),
            });
        }
        deny_if(secret.not_after.is_some_and(|not_after| now > not_after), RejectionCause::TokenExpired)
    }

    fn certificate_denial(&self, principal: &Principal) -> Option<Denial> {
        principal.certificate().into_iter().chain(principal.twin()).find_map(|one| self.denied(&one))
    }

    /// When the principal's certificate expires. A certificate issued here expires with its authority at the
    /// latest; a registered certificate outlives its external authority.
    pub fn certificate_end(&self, principal: &Principal) -> Option<Millis> {
        let TransportCredential::Certificate { authority, not_after, .. } = &principal.credential else {
            return None;
        };
        let issuer = authority.as_ref().and_then(|name| self.hierarchy(&principal.tenant)?.authority(name));
        Some(
            issuer
                .filter(|issuer| issuer.signs)
                .map_or(*not_after, |issuer| issuer.not_after.min(*not_after)),
        )
    }

    /// The most severe denial on the authority path of the principal's certificate.
    pub fn path_denial(&self, principal: &Principal) -> Option<PathDenial> {
        let TransportCredential::Certificate { authority, chain, .. } = &principal.credential else {
            return None;
        };
        let denial = |hierarchy: &AuthorityHierarchy| {
            hierarchy.denial(&principal.tenant, authority.as_ref(), chain.as_deref())
        };
        self.hierarchy(&principal.tenant).map_or_else(|| denial(&AuthorityHierarchy::default()), denial)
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
        read: impl FnOnce(&AuthorityHierarchy, Option<&AuthorityName>, &CertificateChain) -> T,
    ) -> Option<T> {
        let TransportCredential::Certificate { authority, chain, .. } = &principal.credential else {
            return None;
        };
        let hierarchy = self.hierarchy(&principal.tenant)?;
        Some(read(hierarchy, authority.as_ref(), chain.as_deref().unwrap_or(&CertificateChain::default())))
    }

    /// Whether the principal's certificate is revoked because another certificate replaced it.
    pub fn is_superseded(&self, principal: &Principal) -> bool {
        let denial = self.certificate_denial(principal);
        denial.is_some_and(|denial| {
            denial.state == State::Revoked && !denial.state.ends_sessions(denial.reason)
        })
    }

    /// Whether the principal's persistent session must be deleted, because a credential, its authority path,
    /// its lineage or its tenant is permanently denied.
    ///
    /// A suspension keeps the session. The session is also kept if the certificate is revoked as superseded,
    /// even if its authority is revoked afterwards: the device resumes the session with its new certificate.
    pub fn ends_session(&self, principal: &Principal) -> bool {
        let mut denials = principal.fingerprints().filter_map(|fingerprint| self.denied(&fingerprint));
        denials.any(|denial| denial.state.ends_sessions(denial.reason))
            || self.tenant(&principal.tenant).is_none_or(|state| state.ends_sessions(None))
            || self.predecessor_denial(principal).is_some_and(|denial| denial.ends_sessions())
            || (!self.is_superseded(principal)
                && self.path_denial(principal).is_some_and(|denial| denial.ends_sessions()))
    }
}

fn deny_if(is_denied: bool, cause: RejectionCause) -> Result<(), RejectionCause> {
    if is_denied { Err(cause) } else { Ok(()) }
}

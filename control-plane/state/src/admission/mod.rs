//! The reads that span credentials and their denials. [`AdmissionEvaluator`] evaluates stored credentials with the
//! same code as broker nodes.

pub mod dependents;
pub(crate) mod device_quota;
pub(crate) mod expiry;
pub mod future_dates;
pub(crate) mod jwt;
pub(crate) mod lineages;
pub mod publication;
pub(crate) mod renewals;
pub mod search;
pub(crate) mod select;
pub(crate) mod snapshot;

use std::collections::BTreeSet;
use std::sync::Arc;

use revoq_credentials::lineage::{LineageChange, LineageId};
use revoq_credentials::login::jwt::{JwtIdentity, VerifiedJwt};
use revoq_credentials::{
    AdmissionVerdict, Authority, AuthorityView, Certificate, CertificateChain, Change, Denial,
    DeviceCredential, DeviceDenial, Feature, Fingerprint, Millis, PathCertificate, PathDenial, Principal,
    RejectionCause, SecretCredential, SecretKind, State, Status, Tenant, TenantName, TransportCredential,
    View,
};
use revoq_rows::{ReadError, Reader};

use crate::certificates::Registration;
use crate::certificates::query::{certificate_der, registration};
use crate::cluster::query::settings;
use crate::logins::BridgeDevice;
use crate::logins::query::token;
use crate::read::{row, rows};
use crate::revocation::query::{credential_by_fingerprint, denied, horizon};
use crate::tenants::query::{device_status, tenant};
use crate::{authorities, certificates, format, revocation};

/// The part of a broker node's view that some credentials need, loaded from the rows on demand. Verdicts then
/// come from the same function as in a handshake.
pub struct AdmissionEvaluator<'a> {
    reader: &'a dyn Reader,
    view: View,
    tenants: BTreeSet<TenantName>,
    lineages: BTreeSet<(TenantName, LineageId)>,
}

impl<'a> AdmissionEvaluator<'a> {
    /// Creates an evaluator with the settings loaded, but no tenant yet.
    pub fn new(reader: &'a dyn Reader) -> Result<AdmissionEvaluator<'a>, ReadError> {
        let mut view = View::new();
        view.change(&Change::Horizon(horizon(reader)?));
        for (key, value) in settings(reader)?.iter() {
            view.change(&Change::Setting { key: key.to_owned(), value });
        }
        Ok(AdmissionEvaluator { reader, view, tenants: BTreeSet::new(), lineages: BTreeSet::new() })
    }

    /// The view. It is complete for the principals returned so far.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The principal of a client that authenticates with this credential alone.
    pub fn principal(&mut self, credential: &DeviceCredential) -> Result<Principal, ReadError> {
        let tenant = credential.tenant();
        let fingerprint = credential.fingerprint();
        self.load(tenant, &fingerprint)?;
        if let Some(device) = row(self.reader, &revocation::keys::denied_device(tenant, credential.device()))?
        {
            // A credential with a row is recorded, so neither deletions nor gaps apply to it.
            self.view.change(&Change::Device(DeviceDenial { was_deleted: false, ..device }));
        }
        let secret = |kind, not_after| {
            (TransportCredential::Anonymous, Some(SecretCredential { kind, fingerprint, not_after }))
        };
        let (proof, secret) = match credential {
            DeviceCredential::Certificate(certificate) => (self.credential(certificate)?, None),
            DeviceCredential::Password(_) => secret(SecretKind::Password, None),
            DeviceCredential::Token(token) => secret(SecretKind::Token, token.not_after),
            DeviceCredential::Jwt(identity) => return self.jwt_principal(identity, None),
        };
        Ok(Principal {
            tenant: tenant.clone(),
            device: Some(credential.device().clone()),
            credential: proof,
            secret,
        })
    }

    /// The principal of a client with a particular JWT, or with any valid JWT of a device.
    pub(crate) fn jwt_principal(
        &mut self,
        identity: &JwtIdentity,
        jwt: Option<&VerifiedJwt>,
    ) -> Result<Principal, ReadError> {
        let fingerprint = identity.fingerprint();
        let any = SecretCredential { kind: SecretKind::Jwt(None), fingerprint, not_after: None };
        let principal = Principal {
            tenant: identity.tenant.clone(),
            device: Some(identity.device.clone()),
            credential: TransportCredential::Anonymous,
            secret: Some(jwt.map_or(any, SecretCredential::from)),
        };
        // The device may have been denied before it had this identity.
        let Status { state, reason, .. } = device_status(self.reader, &identity.tenant, &identity.device)?;
        if state.is_denied() {
            self.view.change(&Change::Denied(Denial {
                fingerprint,
                state,
                reason,
                not_after: Millis(u64::MAX),
            }));
        }
        for fingerprint in principal.fingerprints() {
            self.load_denial(&fingerprint)?;
        }
        self.load_tenant_state(&identity.tenant)?;
        Ok(principal)
    }

    /// The principal of a session that used a credential in a tenant. The credential's row may be gone.
    pub fn session_owner(
        &mut self,
        tenant: &TenantName,
        fingerprint: &Fingerprint,
    ) -> Result<Principal, ReadError> {
        match credential_by_fingerprint(self.reader, fingerprint)? {
            Some(credential) if credential.tenant() == tenant => self.principal(&credential),
            _ => {
                self.load(tenant, fingerprint)?;
                let fingerprint = *fingerprint;
                let not_before = Millis(0);
                let not_after = Millis(u64::MAX);
                let credential = TransportCredential::Certificate {
                    fingerprint,
                    twin: None,
                    authority: None,
                    chain: None,
                    position: None,
                    not_before,
                    not_after,
                };
                Ok(Principal { tenant: tenant.clone(), device: None, credential, secret: None })
            }
        }
    }

    fn credential(&self, certificate: &Certificate) -> Result<TransportCredential, ReadError> {
        let Certificate { id, tenant, authority, fingerprint, not_before, not_after, .. } = certificate;
        let issuer = authority.as_ref().and_then(|name| self.view.hierarchy(tenant)?.authority(name));
        let chain = match issuer {
            Some(issuer) if issuer.signs => None,
            _ => {
                let registration = registration(self.reader, id)?.unwrap_or_default();
                Some(Arc::new(chain(&certificate_der(self.reader, id)?, registration)))
            }
        };
        let fingerprint = *fingerprint;
        let not_before = *not_before;
        let not_after = *not_after;
        Ok(TransportCredential::Certificate {
            fingerprint,
            twin: None,
            authority: authority.clone(),
            chain,
            position: None,
            not_before,
            not_after,
        })
    }

    fn load(&mut self, tenant: &TenantName, fingerprint: &Fingerprint) -> Result<(), ReadError> {
        self.load_denial(fingerprint)?;
        self.load_tenant(tenant)?;
        if let Some(id) = certificates::query::lineages::of_certificate(self.reader, fingerprint)? {
            self.load_lineage(tenant, id)?;
            self.view.change(&Change::Lineage(LineageChange::Certificate(*fingerprint, Some(id))));
        }
        Ok(())
    }

    fn load_lineage(&mut self, tenant: &TenantName, id: LineageId) -> Result<(), ReadError> {
        if self.lineages.insert((tenant.clone(), id)) {
            let lineage = certificates::query::lineages::lineage(self.reader, tenant, id)?;
            self.view.change(&Change::Lineage(LineageChange::Definition(tenant.clone(), id, lineage)));
        }
        Ok(())
    }

    fn load_denial(&mut self, fingerprint: &Fingerprint) -> Result<(), ReadError> {
        if let Some(denial) = denied(self.reader, fingerprint)? {
            self.view.change(&Change::Denied(denial));
        }
        Ok(())
    }

    /// Returns whether the tenant exists.
    fn load_tenant_state(&mut self, name: &TenantName) -> Result<bool, ReadError> {
        let Some(Tenant { name, status, created }) = tenant(self.reader, name)? else { return Ok(false) };
        self.view.change(&Change::Tenant { name, state: status.state, created });
        Ok(true)
    }

    /// Loads a tenant with its authorities and revoked serial numbers.
    pub fn load_tenant(&mut self, name: &TenantName) -> Result<(), ReadError> {
        if !self.tenants.insert(name.clone()) || !self.load_tenant_state(name)? {
            return Ok(());
        }
        for authority in rows::<Authority>(self.reader, authorities::keys::authorities(name), usize::MAX)? {
            self.view.change(&Change::Authority(AuthorityView::from(&authority)));
        }
        for revoked in rows(self.reader, revocation::keys::revoked_serials(name), usize::MAX)? {
            self.view.change(&Change::SerialRevoked(revoked));
        }
        for hold in rows(self.reader, revocation::keys::issuer_holds(name), usize::MAX)? {
            self.view.change(&Change::IssuerHold(hold));
        }
        for exemption in rows(self.reader, certificates::keys::exemptions(Some(name)), usize::MAX)? {
            self.view.change(&Change::Lineage(exemption));
        }
        for intermediate in
            rows(self.reader, authorities::keys::announced_intermediates(name, None), usize::MAX)?
        {
            self.view.change(&Change::Intermediate(intermediate));
        }
        if !format::is_in_use(self.reader, Feature::DerivedDenials)? {
            self.view.change_hierarchy(name, |hierarchy| hierarchy.is_format_3 = true);
        }
        Ok(())
    }
}

/// A tenant's deleted authorities that had been revoked.
pub(crate) fn revoked_and_deleted(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<Vec<Authority>, ReadError> {
    let mut all = rows::<Authority>(reader, authorities::keys::authorities(tenant), usize::MAX)?;
    all.retain(|one| one.status.state == State::Deleted && one.status.reason.is_some());
    Ok(all)
}

/// The chain of a registered DER certificate.
pub(crate) fn chain(der: &[u8], registration: Registration) -> CertificateChain {
    let Registration { companions, authorities, registered_at, .. } = registration;
    let intermediates = companions.iter().filter_map(|companion| PathCertificate::new(&companion.der));
    CertificateChain {
        intermediates: intermediates.map(Arc::new).collect(),
        authorities,
        registered: registered_at.unwrap_or_default(),
        ..CertificateChain::of_leaf(der)
    }
}

/// The denial that every certificate of a stored issuing authority inherits from its authority path.
pub fn authority_denial(reader: &dyn Reader, authority: &Authority) -> Result<Option<PathDenial>, ReadError> {
    let Authority { tenant, name, issuers, status, .. } = authority;
    if issuers.is_none() && !status.state.is_denied() {
        return Ok(None);
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    Ok(admissions.view().hierarchy(tenant).and_then(|hierarchy| hierarchy.denial(tenant, Some(name), None)))
}

/// Why broker nodes reject a bridge that publishes as this device, if they do.
pub fn bridge_denial(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &BridgeDevice,
    now: Millis,
) -> Result<Option<RejectionCause>, ReadError> {
    let Some(token) = token(reader, &device.token)? else {
        return Ok(Some(RejectionCause::Token(State::Deleted)));
    };
    let mut evaluator = AdmissionEvaluator::new(reader)?;
    let principal = evaluator.principal(&DeviceCredential::Token(Box::new(token)))?;
    let device = device_status(reader, tenant, &device.name)?.state;
    Ok(match evaluator.view().verdict(&principal, now) {
        AdmissionVerdict::Allow => None,
        AdmissionVerdict::Deny(RejectionCause::Token(state)) if state == device => {
            Some(RejectionCause::Device(state))
        }
        AdmissionVerdict::Deny(cause) => Some(cause),
    })
}

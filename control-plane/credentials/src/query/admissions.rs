//! Admission verdicts in the control plane.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::authority_path::{Chain, PathCertificate};
use crate::event::{AuthorityView, Change};
use crate::held::Held;
use crate::ids::{Fingerprint, Millis};
use crate::keys;
use crate::names::TenantName;
use crate::principal::{Credential, Principal, Secret, SecretKind};
use crate::records::{Authority, Certificate, Registration};
use crate::state::State;
use crate::view::View;
use revoq_rows::{ReadError, Reader};

use super::{certificate_der, denied, held_by_fingerprint, horizon, registration, rows, settings, tenant};

/// The part of a broker node's view that some credentials need, loaded from the rows on demand. Verdicts then
/// come from the same function as in a handshake.
pub struct Admissions<'a> {
    reader: &'a dyn Reader,
    view: View,
    tenants: BTreeSet<TenantName>,
}

impl<'a> Admissions<'a> {
    /// Creates an evaluator with the settings loaded, but no tenant yet.
    pub fn new(reader: &'a dyn Reader) -> Result<Admissions<'a>, ReadError> {
        let mut view = View::new();
        view.change(&Change::Horizon(horizon(reader)?));
        for (key, value) in settings(reader)?.iter() {
            view.change(&Change::Setting { key: key.to_owned(), value });
        }
        Ok(Admissions { reader, view, tenants: BTreeSet::new() })
    }

    /// The view. It is complete for the principals returned so far.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The principal of a client that authenticates with this credential alone.
    pub fn principal(&mut self, credential: &Held) -> Result<Principal, ReadError> {
        let (tenant, fingerprint) = (credential.tenant(), credential.fingerprint());
        self.load(tenant, &fingerprint)?;
        let secret = |kind, not_after| (Credential::Anonymous, Some(Secret { kind, fingerprint, not_after }));
        let (proof, secret) = match credential {
            Held::Certificate(certificate) => (self.credential(certificate)?, None),
            Held::Password(_) => secret(SecretKind::Password, None),
            Held::Token(token) => secret(SecretKind::Token, token.not_after),
        };
        Ok(Principal {
            tenant: tenant.clone(),
            device: Some(credential.device().clone()),
            credential: proof,
            secret,
        })
    }

    /// The principal of a session that used a credential in a tenant. The credential's row may be gone.
    pub fn session_owner(
        &mut self,
        tenant: &TenantName,
        fingerprint: &Fingerprint,
    ) -> Result<Principal, ReadError> {
        match held_by_fingerprint(self.reader, fingerprint)? {
            Some(credential) if credential.tenant() == tenant => self.principal(&credential),
            _ => {
                self.load(tenant, fingerprint)?;
                let (fingerprint, not_before, not_after) = (*fingerprint, Millis(0), Millis(u64::MAX));
                let credential = Credential::Certificate {
                    fingerprint,
                    twin: None,
                    authority: None,
                    chain: None,
                    not_before,
                    not_after,
                };
                Ok(Principal { tenant: tenant.clone(), device: None, credential, secret: None })
            }
        }
    }

    fn credential(&self, certificate: &Certificate) -> Result<Credential, ReadError> {
        let Certificate { id, tenant, authority, fingerprint, not_before, not_after, .. } = certificate;
        let issuer = authority.as_ref().and_then(|name| self.view.hierarchy(tenant)?.authority(name));
        let chain = match issuer {
            Some(issuer) if issuer.signs => None,
            _ => {
                let registration = registration(self.reader, id)?.unwrap_or_default();
                Some(Arc::new(chain(&certificate_der(self.reader, id)?, registration)))
            }
        };
        let (fingerprint, not_before, not_after) = (*fingerprint, *not_before, *not_after);
        Ok(Credential::Certificate {
            fingerprint,
            twin: None,
            authority: authority.clone(),
            chain,
            not_before,
            not_after,
        })
    }

    fn load(&mut self, tenant: &TenantName, fingerprint: &Fingerprint) -> Result<(), ReadError> {
        if let Some(denial) = denied(self.reader, fingerprint)? {
            self.view.change(&Change::Denied(denial));
        }
        self.load_tenant(tenant)
    }

    /// Loads a tenant with its authorities and revoked serial numbers.
    pub fn load_tenant(&mut self, name: &TenantName) -> Result<(), ReadError> {
        if !self.tenants.insert(name.clone()) {
            return Ok(());
        }
        let Some(tenant) = tenant(self.reader, name)? else { return Ok(()) };
        self.view.change(&Change::Tenant {
            name: tenant.name,
            state: tenant.status.state,
            created: tenant.created,
        });
        for authority in rows::<Authority>(self.reader, keys::authorities(name), usize::MAX)? {
            self.view.change(&Change::Authority(AuthorityView::from(&authority)));
        }
        for revoked in rows(self.reader, keys::revoked_serials(name), usize::MAX)? {
            self.view.change(&Change::SerialRevoked(revoked));
        }
        Ok(())
    }
}

/// A tenant's deleted authorities that had been revoked.
pub(crate) fn revoked_and_deleted(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<Vec<Authority>, ReadError> {
    let mut all = rows::<Authority>(reader, keys::authorities(tenant), usize::MAX)?;
    all.retain(|one| one.status.state == State::Deleted && one.status.reason.is_some());
    Ok(all)
}

/// The chain of a registered DER certificate.
pub(crate) fn chain(der: &[u8], registration: Registration) -> Chain {
    let Registration { companions, authorities, registered_at, .. } = registration;
    let intermediates = companions.iter().filter_map(|companion| PathCertificate::new(&companion.der));
    Chain {
        intermediates: intermediates.map(Arc::new).collect(),
        authorities,
        registered: registered_at.unwrap_or_default(),
        ..Chain::of_leaf(der)
    }
}

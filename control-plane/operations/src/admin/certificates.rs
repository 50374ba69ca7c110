//! Issuing, registering and reading device certificates.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::plan::CertificatePlacement;
use revoq_credentials::query::{AdmissionEvaluator, CertificateFilter, SelectorMatches};
use revoq_credentials::{
    AuthorityName, Certificate, DeviceCredential, DeviceName, Feature, Fingerprint, NewCertificate,
    Operation, Outcome, Revision, Selector, Status, TenantName, plan, query,
};
use revoq_pki::signer::device::DeviceSigningRequest;
use revoq_pki::signer::{GeneratedKey, NAMES_MAX, PublicKey, SubjectAltName, VerifiedCsr, device};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use zeroize::Zeroizing;

use super::authorities::parse_certificates;
use super::{
    AdminOperations, PageRequest, RequestedSelector, ResultPage, TTL_MAX_MS, WithInheritedDenial,
    common_name, effective_state, ensure_tenant_exists, overlaps, pages, serials, ttl,
};
use crate::access::{AccessTarget, AuthorizationProof};

/// A request for a device certificate.
pub(crate) struct DeviceCertificateRequest {
    pub(crate) tenant: TenantName,
    /// Created if it does not exist.
    pub(crate) device: DeviceName,
    /// `None` selects the tenant's only authority.
    pub(crate) authority: Option<AuthorityName>,
    /// The subject common name. If empty, it is taken from the CSR, or else from the device name.
    pub(crate) common_name: String,
    /// 0 means one year.
    pub(crate) ttl_ms: u64,
    /// Subject alternative names: `DNS:…`, `IP:…`, `URI:…` or `email:…`. If empty, they are taken from the
    /// CSR.
    pub(crate) names: Vec<String>,
}

impl DeviceCertificateRequest {
    fn request(
        self,
        common_name: Option<String>,
        names: Vec<SubjectAltName>,
        public_key: PublicKey,
    ) -> Result<DeviceSigningRequest, Error> {
        let DeviceCertificateRequest { tenant, device, authority, .. } = self;
        let ttl_ms = ttl(self.ttl_ms, 0, TTL_MAX_MS)?;
        Ok(DeviceSigningRequest { tenant, device, authority, common_name, ttl_ms, names, public_key })
    }
}

/// A certificate that was issued.
pub(crate) struct IssuedCertificate {
    pub(crate) certificate: Certificate,
    /// DER, leaf first, root last.
    pub(crate) chain: Vec<Vec<u8>>,
    /// PKCS#8 DER, if the key was generated here.
    pub(crate) private_key: Option<Zeroizing<Vec<u8>>>,
    pub(crate) revision: Revision,
    /// Whether the requested lifetime was shortened to end with that of the authority.
    pub(crate) ends_with_authority: bool,
    /// The authority that was created for this request because the tenant had none.
    pub(crate) created_authority: Option<AuthorityName>,
}

impl AdminOperations {
    /// Issues a certificate for a generated key, which is returned once and never stored.
    pub(crate) async fn issue_certificate(
        &self,
        caller: &AuthenticatedCaller,
        requested: DeviceCertificateRequest,
    ) -> Result<IssuedCertificate, Error> {
        let permit = self.access.permit_on(
            caller,
            AdminAction::IssueCertificate,
            AccessTarget::Tenant(&requested.tenant),
        )?;
        let key = GeneratedKey::new()?;
        let (subject, names) = (non_empty(common_name(&requested.common_name)?), names(&requested.names)?);
        let request = requested.request(subject, names, key.public())?;
        let issued = self.sign_and_add(permit, request).await?;
        Ok(IssuedCertificate { private_key: Some(key.private()), ..issued })
    }

    /// Issues a certificate for a PKCS#10 signing request, given as DER or PEM.
    pub(crate) async fn sign_certificate(
        &self,
        caller: &AuthenticatedCaller,
        csr: &[u8],
        requested: DeviceCertificateRequest,
    ) -> Result<IssuedCertificate, Error> {
        let permit = self.access.permit_on(
            caller,
            AdminAction::SignCertificate,
            AccessTarget::Tenant(&requested.tenant),
        )?;
        let csr = VerifiedCsr::parse(csr)?;
        let names = match requested.names.as_slice() {
            [] => csr.names?,
            given => names(given)?,
        };
        let subject = match common_name(&requested.common_name)? {
            "" => csr.common_name?.as_deref().map(common_name).transpose()?.and_then(non_empty),
            given => non_empty(given),
        };
        self.sign_and_add(permit, requested.request(subject, names, csr.public_key)?).await
    }

    async fn sign_and_add(
        &self,
        permit: AuthorizationProof<'_>,
        request: DeviceSigningRequest,
    ) -> Result<IssuedCertificate, Error> {
        let mut reader = self.read(permit).await?;
        let mut created_authority = None;
        if request.authority.is_none() && device::has_no_authority(&reader, &request.tenant)? {
            drop(reader);
            created_authority = self.create_first_authority(permit.caller(), &request).await?;
            reader = self.read(permit).await?;
        }
        let signed = device::sign(&reader, &self.signer, request, self.now())?;
        drop(reader);
        let (certificate, revision) = self.add_certificate(permit, signed.certificate).await?;
        self.access.metrics.certificates_issued.inc();
        Ok(IssuedCertificate {
            certificate,
            chain: signed.chain,
            private_key: None,
            revision,
            ends_with_authority: signed.ends_with_authority,
            created_authority,
        })
    }

    /// Registers an existing device certificate, given as DER or PEM and optionally followed by its
    /// intermediates.
    pub(crate) async fn register_certificate(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        device: DeviceName,
        certificate: &[u8],
    ) -> Result<(Certificate, Revision), Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::RegisterCertificate, AccessTarget::Tenant(&tenant))?;
        let mut given = parse_certificates(certificate)?;
        let der = given.remove(0);
        device::ensure_key_supported(&der)?;
        let placed = self.place_certificate(permit, &tenant, &der, given).await?;
        // A certificate that is already registered is rejected as a conflict, whoever the caller is.
        if placed.crosses_tenants
            && !overlaps::may_cross_tenants(permit)
            && query::certificate_by_fingerprint(&self.read(permit).await?, &Fingerprint::of(&der))?.is_none()
        {
            return Err(overlaps::forbidden("this certificate's issuer"));
        }
        let CertificatePlacement { authority, registration, .. } = placed;
        // Without an authority, the intermediates matter only if one is trusted later. The first release does
        // not store them.
        let is_stored = authority.is_some()
            || (!registration.companions.is_empty()
                && self.cluster.require_feature(Feature::LinkedCertificates).await.is_ok());
        let registration = is_stored.then_some(registration);
        let new = NewCertificate { registration, ..device::describe(tenant, device, authority, der)? };
        let (certificate, revision) = self.add_certificate(permit, new).await?;
        self.link_certificate(permit, certificate.id).await?;
        // Completing a restored certificate keeps its state.
        let stored = query::certificate_by_id(&self.read(permit).await?, &certificate.id)?;
        Ok((stored.unwrap_or(certificate), revision))
    }

    /// Finds the authorities of `tenant` above a certificate, on a blocking thread.
    pub(super) async fn place_certificate(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        der: &[u8],
        given: Vec<Vec<u8>>,
    ) -> Result<CertificatePlacement, Error> {
        let (reader, tenant, der) = (self.read(permit).await?, tenant.clone(), der.to_vec());
        run_blocking(move || Ok(plan::place_certificate(&reader, &tenant, &der, &given)?)).await
    }

    async fn add_certificate(
        &self,
        permit: AuthorizationProof<'_>,
        new: NewCertificate,
    ) -> Result<(Certificate, Revision), Error> {
        let certificate = Box::new(new.clone());
        let outcome = self.change_idempotently(permit, Operation::AddCertificate { certificate }).await?;
        Ok((added(new, &outcome), outcome.revision))
    }

    pub(crate) async fn list_certificates(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        filter: &CertificateFilter,
        paging: &PageRequest,
    ) -> Result<ResultPage<WithInheritedDenial<Certificate>>, Error> {
        let reader = self
            .read(self.access.permit_on(
                caller,
                AdminAction::ListCertificates,
                AccessTarget::Tenant(tenant),
            )?)
            .await?;
        ensure_tenant_exists(&reader, tenant)?;
        let read = |rows| {
            let page = query::list_certificates(&reader, tenant, filter, rows, paging.token.as_ref())?;
            let mut admissions = AdmissionEvaluator::new(&reader)?;
            page.try_map(|certificate| effective_state::certificate(&reader, &mut admissions, certificate))
        };
        Ok(ResultPage::of(pages::read_page(paging.rows, read)?, reader.applied()))
    }

    pub(crate) async fn show_certificate(
        &self,
        caller: &AuthenticatedCaller,
        requested: RequestedSelector,
    ) -> Result<WithInheritedDenial<Certificate>, Error> {
        let permit = self.access.permit(caller, AdminAction::ShowCertificate)?;
        let selector = self.resolve_selector(permit, requested).await?.selector;
        let reader = self.read(permit).await?;
        Ok(effective_state::certificate(
            &reader,
            &mut AdmissionEvaluator::new(&reader)?,
            single_certificate(&reader, &selector)?,
        )?)
    }
}

/// Returns the single certificate that a selector matches, including its DER.
pub(super) fn single_certificate(reader: &dyn Reader, selector: &Selector) -> Result<Certificate, Error> {
    let SelectorMatches::Credentials { credentials, .. } = query::select(reader, selector)? else {
        return Err(Error::invalid("selector", selector, "select a single certificate"));
    };
    let certificates = credentials.iter().filter_map(|credential| match credential {
        DeviceCredential::Certificate(certificate) => Some(certificate),
        DeviceCredential::Password(_) | DeviceCredential::Token(_) => None,
    });
    match certificates.collect::<Vec<_>>().as_slice() {
        [certificate] => query::certificate_by_id(reader, &certificate.id)?
            .ok_or_else(|| Error::corrupt("an index", format!("certificate {} is missing", certificate.id))),
        [] => Err(Error::NotFound { what: "certificate of", value: selector.to_string() }),
        several => {
            let all = several.iter().map(|certificate| &***certificate);
            let remedy =
                format!("it matches {}: select one by id or fingerprint", serials::format_certificates(all));
            Err(Error::invalid("selector", serials::format_selector(selector), remedy))
        }
    }
}

fn non_empty(text: &str) -> Option<String> {
    Some(text.to_owned()).filter(|text| !text.is_empty())
}

fn names(texts: &[String]) -> Result<Vec<SubjectAltName>, Error> {
    const FIELD: &str = "subject_alternative_names";
    if texts.len() > NAMES_MAX {
        return Err(Error::invalid(FIELD, format!("{} names", texts.len()), format!("at most {NAMES_MAX}")));
    }
    texts.iter().map(|text| Ok(SubjectAltName::parse(FIELD, text)?)).collect()
}

/// Builds the record of a certificate that was just added.
fn added(new: NewCertificate, outcome: &Outcome) -> Certificate {
    Certificate {
        id: outcome.certificate.unwrap_or(new.id),
        tenant: new.tenant,
        device: new.device,
        authority: new.authority,
        fingerprint: new.fingerprint,
        serial: new.serial,
        issuer: new.issuer,
        issuer_text: new.issuer_text,
        subject_text: new.subject_text,
        not_before: new.not_before,
        not_after: new.not_after,
        status: Status::INACTIVE,
        issued: outcome.time,
        first_used: None,
        last_used: None,
        revision: outcome.revision,
        der: new.der,
    }
}

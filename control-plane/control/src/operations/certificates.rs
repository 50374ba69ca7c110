//! Issuing, registering and reading device certificates.

use revoq_credentials::plan::{self, Placement};
use revoq_credentials::query::{self, Admissions, CertificateFilter, Selection};
use revoq_credentials::{
    AuthorityName, Certificate, DeviceName, Feature, Fingerprint, Held, NewCertificate, Operation, Outcome,
    Revision, Selector, Status, TenantName,
};
use revoq_rows::Reader;
use zeroize::Zeroizing;

use super::authorities::certificates;
use super::{
    Asked, Operations, Part, PartOf, Seen, TTL_MAX_MS, common_name, found_tenant, overlaps, pages, seen,
    serials, ttl,
};
use crate::access::{Action, Caller, Permit, Reach};
use crate::blocking::off_the_workers;
use crate::error::Error;
use crate::signer::device::{self, DeviceRequest};
use crate::signer::{Csr, GeneratedKey, NAMES_MAX, PublicKey, San};

/// A request for a device certificate.
pub(crate) struct WantedCertificate {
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

impl WantedCertificate {
    fn request(
        self,
        common_name: Option<String>,
        names: Vec<San>,
        public_key: PublicKey,
    ) -> Result<DeviceRequest, Error> {
        let WantedCertificate { tenant, device, authority, .. } = self;
        let ttl_ms = ttl(self.ttl_ms, 0, TTL_MAX_MS)?;
        Ok(DeviceRequest { tenant, device, authority, common_name, ttl_ms, names, public_key })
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

impl Operations {
    /// Issues a certificate for a generated key, which is returned once and never stored.
    pub(crate) async fn issue_certificate(
        &self,
        caller: &Caller,
        wanted: WantedCertificate,
    ) -> Result<IssuedCertificate, Error> {
        let permit = self.access.permit(caller, Action::IssueCertificate, Reach::Tenant(&wanted.tenant))?;
        let key = GeneratedKey::new()?;
        let (subject, names) = (some(common_name(&wanted.common_name)?), names(&wanted.names)?);
        let request = wanted.request(subject, names, key.public())?;
        let issued = self.sign_and_add(permit, request).await?;
        Ok(IssuedCertificate { private_key: Some(key.private()), ..issued })
    }

    /// Issues a certificate for a PKCS#10 signing request, given as DER or PEM.
    pub(crate) async fn sign_certificate(
        &self,
        caller: &Caller,
        csr: &[u8],
        wanted: WantedCertificate,
    ) -> Result<IssuedCertificate, Error> {
        let permit = self.access.permit(caller, Action::SignCertificate, Reach::Tenant(&wanted.tenant))?;
        let csr = Csr::parse(csr)?;
        let names = match wanted.names.as_slice() {
            [] => csr.names?,
            given => names(given)?,
        };
        let subject = match common_name(&wanted.common_name)? {
            "" => csr.common_name?.as_deref().map(common_name).transpose()?.and_then(some),
            given => some(given),
        };
        self.sign_and_add(permit, wanted.request(subject, names, csr.public_key)?).await
    }

    async fn sign_and_add(
        &self,
        permit: Permit<'_>,
        request: DeviceRequest,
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
        self.metrics.certificates_issued.inc();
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
        caller: &Caller,
        tenant: TenantName,
        device: DeviceName,
        certificate: &[u8],
    ) -> Result<(Certificate, Revision), Error> {
        let permit = self.access.permit(caller, Action::RegisterCertificate, Reach::Tenant(&tenant))?;
        let mut given = certificates(certificate)?;
        let der = given.remove(0);
        device::expect_key_taken(&der)?;
        let placed = self.place(permit, &tenant, &der, given).await?;
        // A certificate that is already registered is rejected as a conflict, whoever the caller is.
        if placed.crosses_tenants
            && !overlaps::may_cross_tenants(permit)
            && query::certificate_by_fingerprint(&self.read(permit).await?, &Fingerprint::of(&der))?.is_none()
        {
            return Err(overlaps::forbidden("this certificate's issuer"));
        }
        let Placement { authority, registration, .. } = placed;
        // Without an authority, the intermediates matter only if one is trusted later. The first release does
        // not store them.
        let is_stored = authority.is_some()
            || (!registration.companions.is_empty()
                && self.plane.expect_known(Feature::LinkedCertificates).await.is_ok());
        let registration = is_stored.then_some(registration);
        let new = NewCertificate { registration, ..device::describe(tenant, device, authority, der)? };
        let (certificate, revision) = self.add_certificate(permit, new).await?;
        self.link_certificate(permit, certificate.id).await?;
        // Completing a restored certificate keeps its state.
        let stored = query::certificate_by_id(&self.read(permit).await?, &certificate.id)?;
        Ok((stored.unwrap_or(certificate), revision))
    }

    /// Finds the authorities of `tenant` above a certificate, on a blocking thread.
    pub(super) async fn place(
        &self,
        permit: Permit<'_>,
        tenant: &TenantName,
        der: &[u8],
        given: Vec<Vec<u8>>,
    ) -> Result<Placement, Error> {
        let (reader, tenant, der) = (self.read(permit).await?, tenant.clone(), der.to_vec());
        off_the_workers(move || Ok(plan::place(&reader, &tenant, &der, &given)?)).await
    }

    async fn add_certificate(
        &self,
        permit: Permit<'_>,
        new: NewCertificate,
    ) -> Result<(Certificate, Revision), Error> {
        let certificate = Box::new(new.clone());
        let outcome = self.fulfil(permit, Operation::AddCertificate { certificate }).await?;
        Ok((added(new, &outcome), outcome.revision))
    }

    pub(crate) async fn list_certificates(
        &self,
        caller: &Caller,
        tenant: &TenantName,
        filter: &CertificateFilter,
        part: &Part,
    ) -> Result<PartOf<Seen<Certificate>>, Error> {
        let reader =
            self.read(self.access.permit(caller, Action::ListCertificates, Reach::Tenant(tenant))?).await?;
        found_tenant(&reader, tenant)?;
        let read = |rows| {
            let page = query::list_certificates(&reader, tenant, filter, rows, part.token.as_ref())?;
            let mut admissions = Admissions::new(&reader)?;
            page.try_map(|certificate| seen::certificate(&reader, &mut admissions, certificate))
        };
        Ok(PartOf::of(pages::fit(part.rows, read)?, reader.applied()))
    }

    pub(crate) async fn show_certificate(
        &self,
        caller: &Caller,
        asked: Asked,
    ) -> Result<Seen<Certificate>, Error> {
        let permit = self.access.permit(caller, Action::ShowCertificate, Reach::Visible)?;
        let selector = self.named(permit, asked).await?.selector;
        let reader = self.read(permit).await?;
        Ok(seen::certificate(&reader, &mut Admissions::new(&reader)?, one(&reader, &selector)?)?)
    }
}

/// Returns the single certificate that a selector matches, including its DER.
pub(super) fn one(reader: &dyn Reader, selector: &Selector) -> Result<Certificate, Error> {
    let Selection::Credentials { credentials, .. } = query::select(reader, selector)? else {
        return Err(Error::invalid("selector", selector, "select a single certificate"));
    };
    let certificates = credentials.iter().filter_map(|credential| match credential {
        Held::Certificate(certificate) => Some(certificate),
        Held::Password(_) | Held::Token(_) => None,
    });
    match certificates.collect::<Vec<_>>().as_slice() {
        [certificate] => query::certificate_by_id(reader, &certificate.id)?.ok_or_else(|| {
            Error::corrupt("an index", format!("certificate {} is missing", certificate.id))
        }),
        [] => Err(Error::NotFound { what: "certificate of", value: selector.to_string() }),
        several => {
            let all = several.iter().map(|certificate| &***certificate);
            let remedy = format!("it matches {}: select one by id or fingerprint", serials::list(all));
            Err(Error::invalid("selector", serials::text(selector), remedy))
        }
    }
}

fn some(text: &str) -> Option<String> {
    Some(text.to_owned()).filter(|text| !text.is_empty())
}

fn names(texts: &[String]) -> Result<Vec<San>, Error> {
    const FIELD: &str = "subject_alternative_names";
    if texts.len() > NAMES_MAX {
        return Err(Error::invalid(FIELD, format!("{} names", texts.len()), format!("at most {NAMES_MAX}")));
    }
    texts.iter().map(|text| San::parse(FIELD, text)).collect()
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

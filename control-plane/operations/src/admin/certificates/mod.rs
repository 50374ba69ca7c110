//! Issuing, registering and reading device certificates.

pub(super) mod bulk;
pub(super) mod expiry;
pub(crate) mod first_use;
mod renewals;
pub(super) mod serials;
pub(crate) mod shared_devices;

use bytes::Bytes;
use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::{
    Certificate, DeviceCredential, Fingerprint, Outcome, Revision, Selector, Status, TenantName,
};
use revoq_pki::signer::device::{DeviceSigningRequest, SignedCertificate, UnsignedCertificate};
use revoq_pki::signer::{GeneratedKey, NAMES_MAX, SubjectAltName, VerifiedCsr, device};
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::signer::AuthorityKey;
use revoq_rows::{ReadError, Reader};
use revoq_state::plan::{self, CertificatePlacement};
use revoq_state::query::expiry::{RenewalCheck, reported_period};
use revoq_state::query::{self, AdmissionEvaluator, CertificateFilter, Page, SelectorMatches};
use revoq_state::{NewCertificate, Operation};

use super::authorities::{overlaps, parse_certificates};
use super::pages::{self, next_page_token, optional_state};
use super::revocation::effective_state;
use super::{AdminOperations, PageRequest, TTL_MAX_MS, common_name, ttl};
use crate::access::AuthorizationProof;
use serials::parse_selector;

/// The maximum number of CA certificates that a registration or an import supplies with one certificate.
///
/// Path building is quadratic in it.
const SUPPLIED_MAX: usize = 32; // limit: lists

/// A device certificate, and the key that must sign it.
pub(crate) struct PreparedCertificate {
    pub(crate) certificate: UnsignedCertificate,
    key: AuthorityKey,
}

impl AdminOperations {
    /// Issues a certificate for a generated key, which is returned once and never stored.
    pub(super) async fn issue_certificate(
        &self,
        request: v1::IssueCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse("device", &request.device)?;
        let authority = parse_optional("authority", &request.authority)?;
        let permit = self.permit_in(AdminAction::IssueCertificate, &tenant)?;
        let key = GeneratedKey::new()?;
        let common_name = non_empty(common_name(&request.common_name)?);
        let names = names(&request.subject_alternative_names)?;
        let ttl_ms = ttl(request.ttl_ms, 0, TTL_MAX_MS)?;
        let public_key = key.public();
        let request = DeviceSigningRequest {
            tenant,
            device,
            authority,
            common_name,
            ttl_ms,
            names,
            public_key,
            predecessor: None,
        };
        let issued = self.sign_and_add(permit, request).await?;
        Ok(v1::IssueCertificateResponse { private_key: key.private().to_vec().into(), ..issued })
    }

    /// Issues a certificate for a PKCS#10 signing request, given as DER or PEM.
    pub(super) async fn sign_certificate(
        &self,
        request: v1::SignCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse("device", &request.device)?;
        let authority = parse_optional("authority", &request.authority)?;
        let permit = self.permit_in(AdminAction::SignCertificate, &tenant)?;
        let csr = VerifiedCsr::parse(&request.csr)?;
        let names = match request.subject_alternative_names.as_slice() {
            [] => csr.names?,
            given => names(given)?,
        };
        let common_name = match common_name(&request.common_name)? {
            "" => csr.common_name?.as_deref().map(common_name).transpose()?.and_then(non_empty),
            given => non_empty(given),
        };
        let ttl_ms = ttl(request.ttl_ms, 0, TTL_MAX_MS)?;
        let public_key = csr.public_key;
        let request = DeviceSigningRequest {
            tenant,
            device,
            authority,
            common_name,
            ttl_ms,
            names,
            public_key,
            predecessor: None,
        };
        self.sign_and_add(permit, request).await
    }

    async fn sign_and_add(
        &self,
        permit: AuthorizationProof<'_>,
        request: DeviceSigningRequest,
    ) -> Result<v1::IssueCertificateResponse, Error> {
        let mut reader = self.read(permit).await?;
        let mut created_authority = None;
        if request.authority.is_none() && device::has_no_authority(&reader, &request.tenant)? {
            drop(reader);
            created_authority = self.create_first_authority(&request).await?;
            reader = self.read(permit).await?;
        }
        let prepared = self.prepare_certificate(&reader, request)?;
        drop(reader);
        let signed = self.sign_prepared(&prepared).await?;
        let (certificate, revision) = self.add_certificate(permit, signed.certificate).await?;
        self.access.metrics.certificates_issued.inc();
        Ok(v1::IssueCertificateResponse {
            certificate: Some((&certificate).into()),
            chain: signed.chain.into_iter().map(Into::into).collect(),
            private_key: Bytes::new(),
            revision: revision.0,
            ends_with_authority: signed.ends_with_authority,
            created_authority: created_authority.map_or_default(|name| name.to_string()),
        })
    }

    /// Does all the reading that a new certificate needs.
    pub(crate) fn prepare_certificate(
        &self,
        reader: &dyn Reader,
        request: DeviceSigningRequest,
    ) -> Result<PreparedCertificate, Error> {
        let certificate = device::prepare(reader, request, self.now())?;
        self.signer.check_drill(reader, certificate.authority.created)?;
        Ok(PreparedCertificate { key: AuthorityKey::of(reader, &certificate.authority)?, certificate })
    }

    /// The caller must hold no reader, because an external signer may hang.
    pub(crate) async fn sign_prepared(
        &self,
        prepared: &PreparedCertificate,
    ) -> Result<SignedCertificate, Error> {
        let signature = self.signer.sign(&prepared.key, &prepared.certificate.unsigned.digest).await?;
        Ok(prepared.certificate.finish(&signature, self.now())?)
    }

    /// Registers an existing device certificate, given as DER or PEM and optionally followed by its
    /// intermediates.
    pub(super) async fn register_certificate(
        &self,
        request: v1::RegisterCertificateRequest,
    ) -> Result<v1::RegisterCertificateResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse("device", &request.device)?;
        let permit = self.permit_in(AdminAction::RegisterCertificate, &tenant)?;
        let mut given = parse_certificates(&request.certificate)?;
        let der = given.remove(0);
        check_supplied(&given)?;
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
        // Without an authority, the intermediates matter only if one is trusted later.
        let is_stored = authority.is_some()
            || registration.hierarchy_revision.is_some()
            || !registration.companions.is_empty();
        let registration = is_stored.then_some(registration);
        let new = NewCertificate { registration, ..device::describe(tenant, device, authority, der)? };
        let (certificate, revision) = self.add_certificate(permit, new).await?;
        self.link_certificate(permit, certificate.id).await?;
        // Completing a restored certificate keeps its state.
        let stored = query::certificate_by_id(&self.read(permit).await?, &certificate.id)?;
        let certificate = Some(v1::Certificate::from(&stored.unwrap_or(certificate)));
        Ok(v1::RegisterCertificateResponse { certificate, revision: revision.0 })
    }

    /// Finds the authorities of `tenant` above a certificate, on a blocking thread.
    pub(super) async fn place_certificate(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        der: &[u8],
        given: Vec<Vec<u8>>,
    ) -> Result<CertificatePlacement, Error> {
        let reader = self.read(permit).await?;
        let tenant = tenant.clone();
        let der = der.to_vec();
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

    pub(super) async fn list_certificates(
        &self,
        request: v1::ListCertificatesRequest,
    ) -> Result<v1::ListCertificatesResponse, Error> {
        let (tenant, filter, paging) = parse_list_request(&request)?;
        let reader = self.read_existing_tenant(AdminAction::ListCertificates, &tenant).await?;
        let now = self.now();
        let v1::ListCertificatesRequest { expires_within_ms, needs_renewal, .. } = request;
        let expires = if needs_renewal {
            Some(reported_period(now))
        } else {
            expires_within_ms.map(|ms| now..=now.plus(ms))
        };
        let filter = CertificateFilter { expires, ..filter };
        run_blocking(move || {
            list_response(&reader, paging.rows, |rows| {
                let mut page =
                    query::list_certificates(&reader, &tenant, &filter, rows, paging.token.as_ref())?;
                if needs_renewal {
                    let mut check = RenewalCheck::new(&reader, now)?;
                    for certificate in std::mem::take(&mut page.items) {
                        page.items.extend(check.needs_renewal(&certificate)?.then_some(certificate));
                    }
                }
                Ok(page)
            })
        })
        .await
    }

    pub(super) async fn show_certificate(&self, selector: v1::Selector) -> Result<v1::Certificate, Error> {
        let requested = parse_selector(selector)?;
        let permit = self.permit(AdminAction::ShowCertificate)?;
        let selector = self.resolve_selector(permit, requested).await?.selector;
        let reader = self.read(permit).await?;
        let mut admissions = AdmissionEvaluator::new(&reader)?;
        let certificate = single_certificate(&reader, &selector)?;
        Ok(effective_state::certificate(&reader, &mut admissions, certificate)?.into())
    }
}

/// Returns the single certificate that a selector matches, including its DER.
pub(super) fn single_certificate(reader: &dyn Reader, selector: &Selector) -> Result<Certificate, Error> {
    let SelectorMatches::Credentials { credentials, .. } = query::select(reader, selector)? else {
        return Err(Error::invalid("selector", selector, "select a single certificate"));
    };
    let certificates = credentials.iter().filter_map(|credential| match credential {
        DeviceCredential::Certificate(certificate) => Some(certificate),
        DeviceCredential::Password(_) | DeviceCredential::Token(_) | DeviceCredential::Jwt(_) => None,
    });
    match certificates.collect::<Vec<_>>().as_slice() {
        [certificate] => query::certificate_by_id(reader, &certificate.id)?
            .ok_or_else(|| Error::corrupt("an index", format!("certificate {} is missing", certificate.id))),
        [] => Err(Error::NotFound { what: "certificate of".into(), value: selector.to_string() }),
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

fn parse_list_request(
    request: &v1::ListCertificatesRequest,
) -> Result<(TenantName, CertificateFilter, PageRequest), Error> {
    let tenant = parse("tenant", &request.tenant)?;
    let filter = CertificateFilter {
        device: parse_optional("device", &request.device)?,
        authority: parse_optional("authority", &request.authority)?,
        state: optional_state(request.state)?,
        expires: None,
    };
    let paging = PageRequest::parse(request.page_size, &request.page_token)?;
    Ok((tenant, filter, paging))
}

/// Builds the response from the page that `read` returns for a number of rows.
pub(super) fn list_response(
    reader: &StateReader,
    rows: u32,
    read: impl Fn(usize) -> Result<Page<Certificate>, ReadError>,
) -> Result<v1::ListCertificatesResponse, Error> {
    let page = pages::read_page(rows, |rows| {
        let mut admissions = AdmissionEvaluator::new(reader)?;
        read(rows)?.try_map(|certificate| effective_state::certificate(reader, &mut admissions, certificate))
    })?;
    Ok(v1::ListCertificatesResponse {
        certificates: page.items.into_iter().map(Into::into).collect(),
        next_page_token: next_page_token(page.next),
        revision: reader.applied(),
    })
}

fn check_supplied(given: &[Vec<u8>]) -> Result<(), Error> {
    if given.len() > SUPPLIED_MAX {
        return Err(Error::invalid("intermediates", given.len(), format!("give at most {SUPPLIED_MAX}")));
    }
    Ok(())
}

//! New certificates.

use revoq_credentials::Outcome;
use revoq_proto::v1;
use revoq_proto::v1::authorities_server::Authorities;
use revoq_proto::v1::certificates_server::Certificates;
use revoq_proto::v1::selector::Selector;
use revoq_view::Issued;
use serde::Deserialize;
use utoipa::ToSchema;

use super::Problem;
use super::answer::Ttl;
use super::post::{Asker, Done, Made, Post};
use super::program::OfTenant;
use super::texts::{CommonNameText, DeviceText, NameText, PemText};

/// What a new certificate is to say.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewCertificate {
    /// Created where it does not exist.
    device: DeviceText,
    /// The tenant's only one, if you leave it out.
    #[serde(default)]
    authority: Option<NameText>,
    /// A signing request (PKCS#10), PEM. Without one a key is made, which is in this answer alone.
    #[serde(default)]
    csr: Option<PemText>,
    /// In the subject. That of the signing request, else the device's name, if you leave it out.
    #[serde(default)]
    common_name: CommonNameText,
    /// A year, if you leave it out.
    #[serde(default)]
    ttl: Ttl,
    /// Subject alternative names: `DNS:…`, `IP:…`, `URI:…` or `email:…`.
    #[serde(default)]
    names: Vec<String>,
}

/// Issue a certificate.
#[utoipa::path(post, path = "/api/v1/certificates", params(OfTenant), request_body = NewCertificate, responses((status = 201, body = Made<Issued>)))]
pub(super) async fn issue_certificate(
    OfTenant { tenant }: OfTenant,
    Post(asker, new): Post<NewCertificate>,
) -> Result<Made<Issued>, Problem> {
    let NewCertificate {
        device: DeviceText(device),
        authority,
        csr,
        common_name: CommonNameText(common_name),
        ttl: Ttl(ttl_ms),
        names,
    } = new;
    let (authority, subject_alternative_names) = (authority.unwrap_or_default().0, names);
    let done = match csr {
        None => {
            let message = v1::IssueCertificateRequest {
                tenant,
                device,
                authority,
                common_name,
                ttl_ms,
                subject_alternative_names,
            };
            asker.ask(message, |request| Certificates::issue(&asker.api, request)).await?
        }
        Some(PemText(csr)) => {
            let message = v1::SignCertificateRequest {
                tenant,
                device,
                authority,
                csr: csr.into(),
                common_name,
                ttl_ms,
                subject_alternative_names,
            };
            asker.ask(message, |request| Certificates::sign(&asker.api, request)).await?
        }
    };
    match done {
        Done::Now(answer) => Issued::new(answer).map(Made::now).ok_or_else(Problem::gone),
        Done::Before(outcome) => issued_before(&asker, outcome).await,
    }
}

/// A certificate that somebody else has issued.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ForeignCertificate {
    /// Created where it does not exist.
    device: DeviceText,
    /// PEM, followed by those that lead to its authority, where it has them.
    certificate: PemText,
}

/// Accept a certificate as it is, self-signed ones included.
#[utoipa::path(post, path = "/api/v1/certificates/register", params(OfTenant), request_body = ForeignCertificate, responses((status = 201, body = Made<Issued>)))]
pub(super) async fn register_certificate(
    OfTenant { tenant }: OfTenant,
    Post(asker, new): Post<ForeignCertificate>,
) -> Result<Made<Issued>, Problem> {
    let ForeignCertificate { device: DeviceText(device), certificate: PemText(certificate) } = new;
    let message = v1::RegisterCertificateRequest { tenant, device, certificate: certificate.into() };
    match asker.ask(message, |request| Certificates::register(&asker.api, request)).await? {
        Done::Now(answer) => Issued::registered(answer).map(Made::now),
        Done::Before(outcome) => {
            let certificate = Some(certificate_before(&asker, outcome).await?);
            let answer = v1::RegisterCertificateResponse { certificate, revision: outcome.revision.0 };
            Issued::registered(answer).map(Made::before)
        }
    }
    .ok_or_else(Problem::gone)
}

/// The certificate of an earlier request.
async fn certificate_before(asker: &Asker, outcome: Outcome) -> Result<v1::Certificate, Problem> {
    let id = outcome.certificate.ok_or_else(Problem::gone)?.to_string();
    let selector = v1::Selector { selector: Some(Selector::CertificateId(id)) };
    asker.look_up(selector, |request| Certificates::show(&asker.api, request)).await
}

/// The same with that of its authority, and without its key.
async fn issued_before(asker: &Asker, outcome: Outcome) -> Result<Made<Issued>, Problem> {
    let certificate = certificate_before(asker, outcome).await?;
    let (tenant, name) = (certificate.tenant.clone(), certificate.authority.clone());
    let root =
        asker.look_up(v1::AuthorityName { tenant, name }, |request| Authorities::root(&asker.api, request));
    let answer = v1::IssueCertificateResponse {
        chain: vec![certificate.der.clone(), root.await?.certificate],
        certificate: Some(certificate),
        revision: outcome.revision.0,
        ..Default::default()
    };
    Issued::new(answer).map(Made::before).ok_or_else(Problem::gone)
}

//! Issues and registers certificates.

use revoq_api::view::IssuedCertificateView;
use revoq_api::{AdminAction, Operations};
use revoq_credentials::Outcome;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Deserialize;
use utoipa::ToSchema;

use super::Problem;
use super::api_client::{ApiClient, TenantParameter};
use super::post::{IdempotentPost, Made};
use super::response::Ttl;
use super::texts::{CommonNameText, DeviceText, NameText, PemText};

/// The contents of a new certificate.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewCertificate {
    /// The device. Created if it does not exist.
    device: DeviceText,
    /// The issuing authority. Defaults to the tenant's only one.
    #[serde(default)]
    authority: Option<NameText>,
    /// A signing request (PKCS#10) in PEM. If omitted, a key is generated and returned only in this response.
    #[serde(default)]
    csr: Option<PemText>,
    /// The common name in the subject. Defaults to that of the signing request, then to the device name.
    #[serde(default)]
    common_name: CommonNameText,
    /// The validity period. Defaults to one year.
    #[serde(default)]
    ttl: Ttl,
    /// Subject alternative names: `DNS:…`, `IP:…`, `URI:…` or `email:…`.
    #[serde(default)]
    names: Vec<String>,
}

/// Issue a certificate.
#[utoipa::path(post, path = AdminAction::IssueCertificate.path(), params(TenantParameter), request_body = NewCertificate, responses((status = 201, body = Made<IssuedCertificateView>)))]
pub(super) async fn issue_certificate(
    IdempotentPost(client, new): IdempotentPost<NewCertificate>,
) -> Result<Made<IssuedCertificateView>, Problem> {
    let tenant = client.tenant.clone();
    let NewCertificate {
        device: DeviceText(device),
        authority,
        csr,
        common_name: CommonNameText(common_name),
        ttl: Ttl(ttl_ms),
        names,
    } = new;
    let (authority, subject_alternative_names) = (authority.unwrap_or_default().0, names);
    let recall = |outcome| issued_before(&client, outcome);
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
            client.call(Operations::issue_certificate, message, recall).await?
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
            client.call(Operations::sign_certificate, message, recall).await?
        }
    };
    done.try_map(IssuedCertificateView::new)
}

/// An externally issued certificate.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ForeignCertificate)]
pub(super) struct ExternalCertificateBody {
    /// The device. Created if it does not exist.
    device: DeviceText,
    /// The certificate in PEM, followed by any intermediates.
    certificate: PemText,
}

/// Register an existing certificate, which may be self-signed.
#[utoipa::path(post, path = AdminAction::RegisterCertificate.path(), params(TenantParameter), request_body = ExternalCertificateBody, responses((status = 201, body = Made<IssuedCertificateView>)))]
pub(super) async fn register_certificate(
    IdempotentPost(client, new): IdempotentPost<ExternalCertificateBody>,
) -> Result<Made<IssuedCertificateView>, Problem> {
    let ExternalCertificateBody { device: DeviceText(device), certificate: PemText(certificate) } = new;
    let message = v1::RegisterCertificateRequest {
        tenant: client.tenant.clone(),
        device,
        certificate: certificate.into(),
    };
    let recall = async |outcome: Outcome| {
        let certificate = Some(certificate_before(&client, outcome).await?);
        Ok(v1::RegisterCertificateResponse { certificate, revision: outcome.revision.0 })
    };
    let made = client.call(Operations::register_certificate, message, recall).await?;
    made.try_map(IssuedCertificateView::registered)
}

/// The certificate of an earlier request.
async fn certificate_before(client: &ApiClient, outcome: Outcome) -> Result<v1::Certificate, Problem> {
    let id = outcome.certificate.ok_or_else(Problem::gone)?.to_string();
    let selector = v1::Selector { selector: Some(Selector::CertificateId(id)) };
    client.look_up(Operations::show_certificate, selector).await
}

/// Returns the certificate of an earlier request with its authority's certificate, but without its key.
async fn issued_before(
    client: &ApiClient,
    outcome: Outcome,
) -> Result<v1::IssueCertificateResponse, Problem> {
    let certificate = certificate_before(client, outcome).await?;
    let (tenant, name) = (certificate.tenant.clone(), certificate.authority.clone());
    let root = client.look_up(Operations::authority_root, v1::AuthorityName { tenant, name });
    Ok(v1::IssueCertificateResponse {
        chain: vec![certificate.der.clone(), root.await?.certificate],
        certificate: Some(certificate),
        revision: outcome.revision.0,
        ..Default::default()
    })
}

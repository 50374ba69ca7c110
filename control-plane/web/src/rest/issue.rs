//! Issues and registers certificates.

use revoq_api::AdminAction;
use revoq_api::view::IssuedCertificateView;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::Problem;
use super::api_client::{ApiClient, TenantParameter};
use super::response::{Created, JsonBodyExtractor, Ttl};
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
#[utoipa::path(post, path = AdminAction::IssueCertificate.path(), params(TenantParameter), request_body = NewCertificate, responses((status = 201, body = IssuedCertificateView)))]
pub(super) async fn issue_certificate(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<NewCertificate>,
) -> Result<Created<IssuedCertificateView>, Problem> {
    let NewCertificate {
        device: DeviceText(device),
        authority,
        csr,
        common_name: CommonNameText(common_name),
        ttl: Ttl(ttl_ms),
        names,
    } = new;
    let authority = authority.unwrap_or_default().0;
    let subject_alternative_names = names;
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
            api.issue_certificate(caller, message).await?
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
            api.sign_certificate(caller, message).await?
        }
    };
    IssuedCertificateView::new(done).map(Created).ok_or_else(Problem::gone)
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
#[utoipa::path(post, path = AdminAction::RegisterCertificate.path(), params(TenantParameter), request_body = ExternalCertificateBody, responses((status = 201, body = IssuedCertificateView)))]
pub(super) async fn register_certificate(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<ExternalCertificateBody>,
) -> Result<Created<IssuedCertificateView>, Problem> {
    let ExternalCertificateBody { device: DeviceText(device), certificate: PemText(certificate) } = new;
    let message = v1::RegisterCertificateRequest { tenant, device, certificate: certificate.into() };
    let registered = api.register_certificate(caller, message).await?;
    IssuedCertificateView::registered(registered).map(Created).ok_or_else(Problem::gone)
}

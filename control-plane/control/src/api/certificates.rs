//! Issuing, registering and reading device certificates.

use revoq_credentials::Certificate;
use revoq_credentials::query::CertificateFilter;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::certificates_server::Certificates;
use revoq_proto::v1::explain_response::Check;
use tonic::{Request, Response, Status, async_trait};

use super::selector::asked;
use super::{Api, answer, call, chain, denied_by, next_page_token, optional_state, part, private_key};
use crate::operations::{IssuedCertificate, Seen, WantedCertificate};

#[async_trait]
impl Certificates for Api {
    async fn issue(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateResponse>, Status> {
        let (caller, request) = call(request);
        answer(async {
            let wanted = WantedCertificate {
                tenant: parse("tenant", &request.tenant)?,
                device: parse("device", &request.device)?,
                authority: parse_optional("authority", &request.authority)?,
                common_name: request.common_name,
                ttl_ms: request.ttl_ms,
                names: request.subject_alternative_names,
            };
            Ok(issued(self.operations.issue_certificate(&caller, wanted).await?))
        })
        .await
    }

    async fn sign(
        &self,
        request: Request<v1::SignCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateResponse>, Status> {
        let (caller, request) = call(request);
        answer(async {
            let wanted = WantedCertificate {
                tenant: parse("tenant", &request.tenant)?,
                device: parse("device", &request.device)?,
                authority: parse_optional("authority", &request.authority)?,
                common_name: request.common_name,
                ttl_ms: request.ttl_ms,
                names: request.subject_alternative_names,
            };
            Ok(issued(self.operations.sign_certificate(&caller, &request.csr, wanted).await?))
        })
        .await
    }

    async fn register(
        &self,
        request: Request<v1::RegisterCertificateRequest>,
    ) -> Result<Response<v1::RegisterCertificateResponse>, Status> {
        let (caller, request) = call(request);
        answer(async {
            let (tenant, device) = (parse("tenant", &request.tenant)?, parse("device", &request.device)?);
            let added = self.operations.register_certificate(&caller, tenant, device, &request.certificate);
            let (certificate, revision) = added.await?;
            let certificate = Some(v1::Certificate::from(&certificate));
            Ok(v1::RegisterCertificateResponse { certificate, revision: revision.0 })
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> Result<Response<v1::ListCertificatesResponse>, Status> {
        let (caller, request) = call(request);
        answer(async {
            let tenant = parse("tenant", &request.tenant)?;
            let filter = CertificateFilter {
                device: parse_optional("device", &request.device)?,
                authority: parse_optional("authority", &request.authority)?,
                state: optional_state(request.state)?,
            };
            let part = part(request.page_size, &request.page_token)?;
            let listed = self.operations.list_certificates(&caller, &tenant, &filter, &part).await?;
            Ok(v1::ListCertificatesResponse {
                certificates: listed.items.into_iter().map(seen).collect(),
                next_page_token: next_page_token(listed.next),
                revision: listed.revision.0,
            })
        })
        .await
    }

    async fn show(&self, request: Request<v1::Selector>) -> Result<Response<v1::Certificate>, Status> {
        let (caller, selector) = call(request);
        answer(async { Ok(seen(self.operations.show_certificate(&caller, asked(selector)?).await?)) }).await
    }

    async fn explain(&self, request: Request<v1::Selector>) -> Result<Response<v1::ExplainResponse>, Status> {
        let (caller, selector) = call(request);
        answer(async {
            let explained = self.operations.explain_certificate(&caller, asked(selector)?).await?;
            let allowed = explained.checks.iter().all(|check| check.passed);
            let checks = explained.checks.into_iter().map(|check| Check {
                subject: check.subject,
                finding: check.finding,
                passed: check.passed,
            });
            Ok(v1::ExplainResponse { allowed, checks: checks.collect(), revision: explained.revision.0 })
        })
        .await
    }
}

fn issued(issued: IssuedCertificate) -> v1::IssueCertificateResponse {
    v1::IssueCertificateResponse {
        certificate: Some(v1::Certificate::from(&issued.certificate)),
        chain: chain(issued.chain),
        private_key: private_key(issued.private_key),
        revision: issued.revision.0,
        ends_with_authority: issued.ends_with_authority,
        created_authority: issued.created_authority.map(|name| name.to_string()).unwrap_or_default(),
    }
}

pub(super) fn seen(seen: Seen<Certificate>) -> v1::Certificate {
    let (denied_by, effective_state) = denied_by(seen.denied_by);
    v1::Certificate { denied_by, effective_state, ..v1::Certificate::from(&seen.item) }
}

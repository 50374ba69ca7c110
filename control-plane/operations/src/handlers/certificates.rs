//! Issuing, registering and reading device certificates.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::Certificate;
use revoq_credentials::query::CertificateFilter;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::explain_response::Check;
use revoq_replica::Error;

use super::selector::parse_selector;
use super::{Handlers, chain, denied_by, next_page_token, optional_state, page_request, private_key};
use crate::admin::{DeviceCertificateRequest, IssuedCertificate, WithInheritedDenial};

impl Handlers {
    pub(super) async fn issue_certificate(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::IssueCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse, Error> {
        let certificate_request = DeviceCertificateRequest {
            tenant: parse("tenant", &request.tenant)?,
            device: parse("device", &request.device)?,
            authority: parse_optional("authority", &request.authority)?,
            common_name: request.common_name,
            ttl_ms: request.ttl_ms,
            names: request.subject_alternative_names,
        };
        Ok(issued(self.operations.issue_certificate(caller, certificate_request).await?))
    }

    pub(super) async fn sign_certificate(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SignCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse, Error> {
        let certificate_request = DeviceCertificateRequest {
            tenant: parse("tenant", &request.tenant)?,
            device: parse("device", &request.device)?,
            authority: parse_optional("authority", &request.authority)?,
            common_name: request.common_name,
            ttl_ms: request.ttl_ms,
            names: request.subject_alternative_names,
        };
        Ok(issued(self.operations.sign_certificate(caller, &request.csr, certificate_request).await?))
    }

    pub(super) async fn register_certificate(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RegisterCertificateRequest,
    ) -> Result<v1::RegisterCertificateResponse, Error> {
        let (tenant, device) = (parse("tenant", &request.tenant)?, parse("device", &request.device)?);
        let added = self.operations.register_certificate(caller, tenant, device, &request.certificate);
        let (certificate, revision) = added.await?;
        let certificate = Some(v1::Certificate::from(&certificate));
        Ok(v1::RegisterCertificateResponse { certificate, revision: revision.0 })
    }

    pub(super) async fn list_certificates(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListCertificatesRequest,
    ) -> Result<v1::ListCertificatesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let filter = CertificateFilter {
            device: parse_optional("device", &request.device)?,
            authority: parse_optional("authority", &request.authority)?,
            state: optional_state(request.state)?,
        };
        let paging = page_request(request.page_size, &request.page_token)?;
        let listed = self.operations.list_certificates(caller, &tenant, &filter, &paging).await?;
        Ok(v1::ListCertificatesResponse {
            certificates: listed.items.into_iter().map(effective).collect(),
            next_page_token: next_page_token(listed.next),
            revision: listed.revision.0,
        })
    }

    pub(super) async fn show_certificate(
        &self,
        caller: &AuthenticatedCaller,
        selector: v1::Selector,
    ) -> Result<v1::Certificate, Error> {
        Ok(effective(self.operations.show_certificate(caller, parse_selector(selector)?).await?))
    }

    pub(super) async fn explain_certificate(
        &self,
        caller: &AuthenticatedCaller,
        selector: v1::Selector,
    ) -> Result<v1::ExplainResponse, Error> {
        let explained = self.operations.explain_certificate(caller, parse_selector(selector)?).await?;
        let allowed = explained.checks.iter().all(|check| check.passed);
        let checks = explained.checks.into_iter().map(|check| Check {
            subject: check.subject,
            finding: check.finding,
            passed: check.passed,
        });
        Ok(v1::ExplainResponse { allowed, checks: checks.collect(), revision: explained.revision.0 })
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

pub(super) fn effective(effective: WithInheritedDenial<Certificate>) -> v1::Certificate {
    let (denied_by, effective_state) = denied_by(effective.denied_by);
    v1::Certificate { denied_by, effective_state, ..v1::Certificate::from(&effective.item) }
}

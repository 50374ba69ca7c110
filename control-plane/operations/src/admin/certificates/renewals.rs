//! A tenant's renewal settings and enrolment tokens.

use revoq_api::AdminAction;
use revoq_credentials::{DeviceName, Fingerprint, Labels, Refusal};
use revoq_pki::signer::device;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::Operation;
use revoq_state::certificates::renewal::{RenewalCommand, RenewalPolicy};
use revoq_state::query::{self, renewals};

use crate::admin::logins::tokens::random_text;
use crate::admin::{AdminOperations, DAY_MS, PageRequest, TTL_MAX_MS, YEAR_MS, changed, pages, ttl};

const TOKEN_TTL_DEFAULT_MS: u64 = 7 * DAY_MS;

impl AdminOperations {
    pub(crate) async fn enable_renewal(
        &self,
        request: v1::EnableRenewalRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let policy = RenewalPolicy {
            authority: parse_optional("authority", &request.authority)?,
            ttl_ms: ttl(request.ttl_ms, YEAR_MS, TTL_MAX_MS)?,
            accepts_external: request.accept_external,
        };
        let permit = self.permit_in(AdminAction::EnableRenewal, &tenant)?;
        let problem = device::authority(&self.read(permit).await?, &tenant, policy.authority.as_ref()).err();
        let warning = problem.map(|problem| format!("new devices cannot enrol yet: {problem}"));
        let outcome =
            self.change(permit, RenewalCommand::SetPolicy { tenant, policy: Some(policy) }.into()).await?;
        Ok(v1::ChangeResponse { warnings: warning.into_iter().collect(), ..changed(outcome) })
    }

    pub(crate) async fn disable_renewal(
        &self,
        request: v1::RenewalTenant,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.permit_in(AdminAction::DisableRenewal, &tenant)?;
        self.change(permit, RenewalCommand::SetPolicy { tenant, policy: None }.into()).await.map(changed)
    }

    pub(crate) async fn show_renewal(
        &self,
        request: v1::RenewalTenant,
    ) -> Result<v1::ShowRenewalResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::ShowRenewal, &tenant).await?;
        Ok(match renewals::policy(&reader, &tenant)? {
            Some(RenewalPolicy { authority, ttl_ms, accepts_external }) => v1::ShowRenewalResponse {
                tenant: request.tenant,
                enabled: true,
                authority: authority.map_or_default(|name| name.to_string()),
                ttl_ms,
                accept_external: accepts_external,
            },
            None => v1::ShowRenewalResponse { tenant: request.tenant, ..Default::default() },
        })
    }

    /// Generates a token, which is returned once and never stored.
    pub(crate) async fn create_enrolment_token(
        &self,
        request: v1::CreateEnrolmentTokenRequest,
    ) -> Result<v1::CreateEnrolmentTokenResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device: DeviceName = parse("device", &request.device)?;
        let not_after = self.now().plus(ttl(request.ttl_ms, TOKEN_TTL_DEFAULT_MS, TTL_MAX_MS)?);
        let permit = self.permit_in(AdminAction::CreateEnrolmentToken, &tenant)?;
        let reader = self.read(permit).await?;
        let needs_device = renewals::policy(&reader, &tenant)?.is_some()
            && query::device(&reader, &tenant, &device)?.is_none();
        drop(reader);
        // The device has its own command, because a restored cluster replays devices but not tokens.
        if needs_device {
            let tenant = tenant.clone();
            let name = device.clone();
            match self.change(permit, Operation::CreateDevice { tenant, name, labels: Labels::new() }).await {
                Ok(_) | Err(Error::Refused(Refusal::Exists { .. })) => {}
                Err(error) => return Err(error),
            }
        }
        let text = random_text()?;
        let fingerprint = Fingerprint::of(text.as_bytes());
        let create = RenewalCommand::CreateToken { tenant, device, fingerprint, not_after };
        let revision = self.change(permit, create.into()).await?.revision.0;
        Ok(v1::CreateEnrolmentTokenResponse { text, not_after_ms: not_after.0, revision })
    }

    pub(crate) async fn list_enrolment_tokens(
        &self,
        request: v1::ListEnrolmentTokensRequest,
    ) -> Result<v1::ListEnrolmentTokensResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let reader = self.read_existing_tenant(AdminAction::ListEnrolmentTokens, &tenant).await?;
        let page = renewals::list_tokens(&reader, &tenant, pages::rows(paging.rows), paging.token.as_ref())?;
        let tokens = page.items.into_iter().map(|token| v1::EnrolmentToken {
            tenant: token.tenant.to_string(),
            device: token.device.to_string(),
            not_after_ms: token.not_after.0,
            certificate: token.certificate.map_or_default(|id| id.to_string()),
        });
        let tokens = tokens.collect();
        let next_page_token = pages::next_page_token(page.next);
        Ok(v1::ListEnrolmentTokensResponse { tokens, next_page_token, revision: reader.applied() })
    }

    pub(crate) async fn delete_enrolment_token(
        &self,
        request: v1::DeleteEnrolmentTokenRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse("device", &request.device)?;
        let permit = self.permit_in(AdminAction::DeleteEnrolmentToken, &tenant)?;
        self.change(permit, RenewalCommand::DeleteToken { tenant, device }.into()).await.map(changed)
    }
}

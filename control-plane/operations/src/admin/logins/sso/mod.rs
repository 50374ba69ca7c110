//! The administration of single sign-on.

mod exchanges;
mod sign_in;

use std::collections::BTreeSet;

use revoq_api::AdminAction;
use revoq_api::view::non_empty;
use revoq_credentials::TenantName;
use revoq_integrations::sso::{RelyingParty, check_text, console_origin};
use revoq_pki::Seal as _;
use revoq_proto::convert::{parse_optional, values};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::sso::{SSO_TEXT_BYTES_MAX, SsoEndpoints, SsoMapping, SsoProvider, SsoSession, SsoStep};
use revoq_state::{Operation, query};

use super::jwts::configure::ca_certificates;
use crate::access::{AccessTarget, AuthorizationProof};
use crate::admin::cluster::warnings::format_truncated_list;
use crate::admin::{AdminOperations, changed, ensure_tenant_exists};
pub(crate) use exchanges::SsoExchanges;

/// The maximum length of the client secret.
const SECRET_BYTES_MAX: usize = 4_096; // limit: sso

impl AdminOperations {
    pub(crate) async fn configure_sso(
        &self,
        request: v1::ConfigureSsoRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let permit = self.permit(AdminAction::ConfigureSso)?;
        let provider = self.parse_provider(request)?;
        let party = RelyingParty::new(&self.read(permit).await?, provider)?;
        let provider = party.discover().await?;
        self.change_sso(permit, SsoStep::Configure(provider.into())).await
    }

    fn parse_provider(&self, request: v1::ConfigureSsoRequest) -> Result<SsoProvider, Error> {
        let secret = request.client_secret.trim();
        if !(1..=SECRET_BYTES_MAX).contains(&secret.len()) || secret.contains(char::is_control) {
            let remedy = format!("give one line of 1 to {SECRET_BYTES_MAX} bytes");
            return Err(Error::invalid("client_secret", "(hidden)", remedy));
        }
        let scopes = non_empty(request.scopes.join(" ")).map(|all| text("scopes", &all)).transpose()?;
        Ok(SsoProvider {
            issuer: request.issuer.trim().to_owned(),
            client_id: text("client_id", &request.client_id)?,
            sealed_secret: self.key_encryption_key.seal(secret.as_bytes())?,
            console_url: console_origin(&request.console_url)?,
            scopes: scopes.unwrap_or_default().split_whitespace().map(str::to_owned).collect(),
            groups_claim: text(
                "groups_claim",
                non_empty(request.groups_claim).as_deref().unwrap_or("groups"),
            )?,
            name_claim: text("name_claim", non_empty(request.name_claim).as_deref().unwrap_or("email"))?,
            ca_certificates: non_empty(request.ca).map(|pem| ca_certificates("ca", &pem)).transpose()?,
            endpoints: SsoEndpoints::default(),
        })
    }

    pub(crate) async fn show_sso(&self, _: v1::SsoRequest) -> Result<v1::SsoProvider, Error> {
        let provider = expect_provider(&self.read(self.permit(AdminAction::ShowSso)?).await?)?;
        let redirect_url = provider.redirect_url();
        let SsoProvider { issuer, client_id, scopes, groups_claim, name_claim, .. } = provider;
        Ok(v1::SsoProvider { issuer, client_id, redirect_url, scopes, groups_claim, name_claim })
    }

    pub(crate) async fn remove_sso(&self, _: v1::SsoRequest) -> Result<v1::ChangeResponse, Error> {
        self.change_sso(self.permit(AdminAction::RemoveSso)?, SsoStep::Remove).await
    }

    /// A tenant cannot map groups itself, because that would change the sign-in of other tenants' people.
    pub(crate) async fn map_sso_group(&self, request: v1::SsoMapping) -> Result<v1::ChangeResponse, Error> {
        let tenant: Option<TenantName> = parse_optional("tenant", &request.tenant)?;
        let group = text("group", &request.group)?;
        let role = values::role("role", request.role)?;
        let reach = tenant.as_ref().map_or(AccessTarget::Cluster, AccessTarget::TenantItself);
        let permit = self.permit_on(AdminAction::MapSsoGroup, reach)?;
        self.change(permit, Operation::Sso(SsoStep::Map(SsoMapping { tenant, group, role })))
            .await
            .map(changed)
    }

    pub(crate) async fn unmap_sso_group(&self, request: v1::SsoGroup) -> Result<v1::ChangeResponse, Error> {
        let tenant: Option<TenantName> = parse_optional("tenant", &request.tenant)?;
        let reach = tenant.as_ref().map_or(AccessTarget::Cluster, AccessTarget::Tenant);
        let permit = self.permit_on(AdminAction::UnmapSsoGroup, reach)?;
        self.change_sso(permit, SsoStep::Unmap(tenant, text("group", &request.group)?)).await
    }

    pub(crate) async fn list_sso_mappings(
        &self,
        _: v1::SsoRequest,
    ) -> Result<v1::ListSsoMappingsResponse, Error> {
        let permit = self.permit(AdminAction::ListSsoMappings)?;
        let reader = self.read(permit).await?;
        permit.tenant().map(|tenant| ensure_tenant_exists(&reader, tenant)).transpose()?;
        let mappings =
            query::sso_mappings(&reader, permit.tenant())?.into_iter().map(mapping_message).collect();
        Ok(v1::ListSsoMappingsResponse { mappings, revision: reader.applied() })
    }

    pub(crate) async fn list_sso_sessions(
        &self,
        _: v1::SsoRequest,
    ) -> Result<v1::ListSsoSessionsResponse, Error> {
        let permit = self.permit(AdminAction::ListSsoSessions)?;
        let reader = self.read(permit).await?;
        permit.tenant().map(|tenant| ensure_tenant_exists(&reader, tenant)).transpose()?;
        let mut all = query::sso_sessions(&reader, permit.tenant())?;
        all.retain(|one| !one.has_ended(self.now()));
        all.sort_by_key(|one| (one.person.name.clone(), one.not_after));
        Ok(v1::ListSsoSessionsResponse {
            sessions: all.into_iter().map(session_message).collect(),
            revision: reader.applied(),
        })
    }

    pub(crate) async fn end_sso_sessions(
        &self,
        request: v1::EndSsoSessionsRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let permit = self.permit(AdminAction::EndSsoSessions)?;
        let step = SsoStep::EndSessions(permit.tenant().cloned(), text("person", &request.person)?);
        self.change_sso(permit, step).await
    }

    /// Proposes a step that may end sessions, and warns about the work that they leave behind.
    async fn change_sso(
        &self,
        permit: AuthorizationProof<'_>,
        step: SsoStep,
    ) -> Result<v1::ChangeResponse, Error> {
        let mut ended = query::sso_sessions(&self.read(permit).await?, permit.tenant())?;
        let mut response = changed(self.change(permit, Operation::Sso(step)).await?);
        // The change is committed, so a failed read must not fail the request.
        let left = self.read(permit).await.and_then(|reader| Ok(query::sso_sessions(&reader, None)?));
        ended.retain(|one| left.as_ref().is_ok_and(|left| left.iter().all(|kept| kept.cookie != one.cookie)));
        let people: BTreeSet<_> = ended.into_iter().map(|one| one.person.name).collect();
        if !people.is_empty() {
            response.warnings.push(format!(
                "signed out {}. Their changes stay in force, including any device credentials that they created: \
                 review the actor `sso NAME` in `revoqctl audit list`",
                format_truncated_list(people.iter())
            ));
        }
        Ok(response)
    }
}

fn expect_provider(reader: &dyn Reader) -> Result<SsoProvider, Error> {
    let missing =
        || Error::NotFound { what: "identity provider for".into(), value: "the console".to_owned() };
    query::sso_provider(reader)?.ok_or_else(missing)
}

fn text(field: &'static str, text: &str) -> Result<String, Error> {
    Ok(check_text(field, text, SSO_TEXT_BYTES_MAX)?)
}

fn mapping_message(SsoMapping { tenant, group, role }: SsoMapping) -> v1::SsoMapping {
    let tenant = tenant.as_ref().map_or_default(ToString::to_string);
    v1::SsoMapping { tenant, group, role: role.code().into() }
}

fn session_message(SsoSession { person, mapping, used, not_after, .. }: SsoSession) -> v1::SsoSession {
    v1::SsoSession {
        person: person.name,
        subject: person.subject,
        mapping: Some(mapping_message(mapping)),
        last_used_ms: used.0,
        not_after_ms: not_after.0,
    }
}

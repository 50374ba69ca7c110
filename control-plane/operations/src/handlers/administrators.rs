//! Administrator certificates, API tokens and console sign-in.

use revoq_api::AuthenticatedCaller;
use revoq_proto::convert::{parse, parse_optional, values};
use revoq_proto::v1;
use revoq_replica::Error;

use super::{Handlers, chain, changed, private_key};
use crate::admin::{NewAdministrator, NewApiToken};

impl Handlers {
    pub(super) async fn issue_administrator(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::IssueAdministratorRequest,
    ) -> Result<v1::IssueAdministratorResponse, Error> {
        let (role, tenant) = match &request.within {
            None => (values::role("role", request.role)?, None),
            Some(within) => {
                let tenant = parse("within.tenant", &within.tenant)?;
                (values::role("within.role", within.role)?, Some(tenant))
            }
        };
        let new = NewAdministrator {
            name: parse("name", &request.name)?,
            role,
            tenant,
            ttl_ms: request.ttl_ms,
            csr: Some(request.csr.to_vec()).filter(|csr| !csr.is_empty()),
        };
        let issued = self.operations.issue_administrator(caller, new).await?;
        Ok(v1::IssueAdministratorResponse {
            revision: issued.revision.0,
            certificates: chain(issued.certificates),
            private_key: private_key(issued.private_key),
            cluster_authority: issued.cluster_authority.into(),
            replicas: issued.replicas,
        })
    }

    pub(super) async fn create_access(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CreateAccessRequest,
    ) -> Result<v1::CreateAccessResponse, Error> {
        let new = NewApiToken {
            name: parse("name", &request.name)?,
            role: values::role("role", request.role)?,
            tenant: parse_optional("tenant", &request.tenant)?,
            ttl_ms: request.ttl_ms,
        };
        let created = self.operations.create_api_token(caller, new).await?;
        Ok(v1::CreateAccessResponse {
            revision: created.revision.0,
            token: created.token.to_string(),
            not_after_ms: created.not_after.0,
        })
    }

    pub(super) async fn sign_in(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::SignInRequest,
    ) -> Result<v1::SignInResponse, Error> {
        let address = self.console.get().ok_or_else(|| {
            Error::Precondition(
                "this replica serves no console: set `web_listen` in its configuration".to_owned(),
            )
        })?;
        let offered = self.operations.create_sign_in_link(caller).await?;
        Ok(v1::SignInResponse {
            link: format!("{address}/sign-in#{}", offered.text.as_str()),
            not_after_ms: offered.not_after.0,
        })
    }

    pub(super) async fn list_administrators(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::ListAdministratorsRequest,
    ) -> Result<v1::ListAdministratorsResponse, Error> {
        let listed = self.operations.list_administrators(caller).await?;
        Ok(v1::ListAdministratorsResponse {
            administrators: listed.items.iter().map(Into::into).collect(),
            revision: listed.revision.0,
        })
    }

    pub(super) async fn remove_administrator(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RemoveAdministratorRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let name = parse("name", &request.name)?;
        Ok(changed(self.operations.remove_administrator(caller, name).await?))
    }
}

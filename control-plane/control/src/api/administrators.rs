//! Administrator certificates, API tokens and console sign-in.

use revoq_proto::convert::{parse, parse_optional, values};
use revoq_proto::v1;
use revoq_proto::v1::administrators_server::Administrators;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, chain, changed, private_key, respond, unpack_request};
use crate::error::Error;
use crate::operations::{NewAdministrator, NewApiToken};

#[async_trait]
impl Administrators for GrpcApi {
    async fn issue(
        &self,
        request: Request<v1::IssueAdministratorRequest>,
    ) -> Result<Response<v1::IssueAdministratorResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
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
            let issued = self.operations.issue_administrator(&caller, new).await?;
            Ok(v1::IssueAdministratorResponse {
                revision: issued.revision.0,
                certificates: chain(issued.certificates),
                private_key: private_key(issued.private_key),
                cluster_authority: issued.cluster_authority.into(),
                replicas: issued.replicas,
            })
        })
        .await
    }

    async fn create_access(
        &self,
        request: Request<v1::CreateAccessRequest>,
    ) -> Result<Response<v1::CreateAccessResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let new = NewApiToken {
                name: parse("name", &request.name)?,
                role: values::role("role", request.role)?,
                tenant: parse_optional("tenant", &request.tenant)?,
                ttl_ms: request.ttl_ms,
            };
            let created = self.operations.create_api_token(&caller, new).await?;
            Ok(v1::CreateAccessResponse {
                revision: created.revision.0,
                token: created.token.to_string(),
                not_after_ms: created.not_after.0,
            })
        })
        .await
    }

    async fn sign_in(
        &self,
        request: Request<v1::SignInRequest>,
    ) -> Result<Response<v1::SignInResponse>, Status> {
        let (caller, _) = unpack_request(request);
        respond(async {
            let address = self.console.get().ok_or_else(|| {
                Error::Precondition(
                    "this replica serves no console: set `web_listen` in its configuration".to_owned(),
                )
            })?;
            let offered = self.operations.create_sign_in_link(&caller).await?;
            Ok(v1::SignInResponse {
                link: format!("{address}/sign-in#{}", offered.text.as_str()),
                not_after_ms: offered.not_after.0,
            })
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListAdministratorsRequest>,
    ) -> Result<Response<v1::ListAdministratorsResponse>, Status> {
        let (caller, _) = unpack_request(request);
        respond(async {
            let listed = self.operations.list_administrators(&caller).await?;
            Ok(v1::ListAdministratorsResponse {
                administrators: listed.items.iter().map(Into::into).collect(),
                revision: listed.revision.0,
            })
        })
        .await
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveAdministratorRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let name = parse("name", &request.name)?;
            Ok(changed(self.operations.remove_administrator(&caller, name).await?))
        })
        .await
    }
}

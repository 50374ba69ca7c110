//! Device authorities, both those whose key Revoq holds and trusted external ones.

use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::authorities_server::Authorities;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, changed, respond, unpack_request};
use crate::operations::{AddedAuthority, NewAuthority};

#[async_trait]
impl Authorities for GrpcApi {
    async fn create(
        &self,
        request: Request<v1::CreateAuthorityRequest>,
    ) -> Result<Response<v1::CreateAuthorityResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let new = NewAuthority {
                tenant: parse("tenant", &request.tenant)?,
                name: parse("name", &request.name)?,
                common_name: request.common_name,
                ttl_ms: request.ttl_ms,
            };
            Ok(added(&self.operations.create_authority(&caller, new).await?))
        })
        .await
    }

    async fn trust(
        &self,
        request: Request<v1::TrustAuthorityRequest>,
    ) -> Result<Response<v1::CreateAuthorityResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
            let first_use = request.first_use.map(TryInto::try_into).transpose()?;
            let certificate = &request.certificate;
            let trusted = self.operations.trust_authority(&caller, tenant, name, certificate, first_use);
            Ok(added(&trusted.await?))
        })
        .await
    }

    async fn set_first_use(
        &self,
        request: Request<v1::SetFirstUseRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
            let first_use = request.first_use.map(TryInto::try_into).transpose()?;
            self.operations.set_first_use(&caller, tenant, name, first_use).await.map(changed)
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListAuthoritiesRequest>,
    ) -> Result<Response<v1::ListAuthoritiesResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let tenant = parse("tenant", &request.tenant)?;
            let listed = self.operations.list_authorities(&caller, &tenant).await?;
            Ok(v1::ListAuthoritiesResponse {
                authorities: listed.items.iter().map(Into::into).collect(),
                revision: listed.revision.0,
            })
        })
        .await
    }

    async fn root(
        &self,
        request: Request<v1::AuthorityName>,
    ) -> Result<Response<v1::AuthorityRootResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
            let certificate = self.operations.authority_root(&caller, &tenant, &name)?.into();
            Ok(v1::AuthorityRootResponse { certificate })
        })
        .await
    }
}

fn added(added: &AddedAuthority) -> v1::CreateAuthorityResponse {
    v1::CreateAuthorityResponse {
        authority: Some(v1::Authority::from(&added.authority)),
        revision: added.revision.0,
        linked: added.linked,
        warnings: added.warnings.clone(),
    }
}

//! Device authorities, both those whose key Revoq holds and trusted external ones.

use revoq_api::AuthenticatedCaller;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;

use super::{Handlers, changed};
use crate::admin::{AddedAuthority, NewAuthority};

impl Handlers {
    pub(super) async fn create_authority(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CreateAuthorityRequest,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        let new = NewAuthority {
            tenant: parse("tenant", &request.tenant)?,
            name: parse("name", &request.name)?,
            common_name: request.common_name,
            ttl_ms: request.ttl_ms,
        };
        Ok(added(&self.operations.create_authority(caller, new).await?))
    }

    pub(super) async fn trust_authority(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::TrustAuthorityRequest,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let first_use = request.first_use.map(TryInto::try_into).transpose()?;
        let certificate = &request.certificate;
        let trusted = self.operations.trust_authority(caller, tenant, name, certificate, first_use);
        Ok(added(&trusted.await?))
    }

    pub(super) async fn set_first_use(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetFirstUseRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let first_use = request.first_use.map(TryInto::try_into).transpose()?;
        self.operations.set_first_use(caller, tenant, name, first_use).await.map(changed)
    }

    pub(super) async fn list_authorities(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListAuthoritiesRequest,
    ) -> Result<v1::ListAuthoritiesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let listed = self.operations.list_authorities(caller, &tenant).await?;
        Ok(v1::ListAuthoritiesResponse {
            authorities: listed.items.iter().map(Into::into).collect(),
            revision: listed.revision.0,
        })
    }

    pub(super) async fn authority_root(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::AuthorityName,
    ) -> Result<v1::AuthorityRootResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let certificate = self.operations.authority_root(caller, &tenant, &name)?.into();
        Ok(v1::AuthorityRootResponse { certificate })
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

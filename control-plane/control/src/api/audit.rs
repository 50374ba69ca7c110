//! The audit log.

use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use revoq_proto::v1::audit_server::Audit;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, respond, unpack_request};
use crate::access::AuthenticatedCaller;
use crate::error::Error;

#[async_trait]
impl Audit for GrpcApi {
    async fn list(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(self.list_audit(&caller, request)).await
    }
}

impl GrpcApi {
    pub(super) async fn list_audit(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListAuditRequest,
    ) -> Result<v1::ListAuditResponse, Error> {
        let v1::ListAuditRequest { after, page_size, tenant } = request;
        let tenant = parse_optional("tenant", &tenant)?;
        let listed = self.operations.list_audit(caller, after, page_size, tenant.as_ref()).await?;
        Ok(v1::ListAuditResponse {
            entries: listed.entries.iter().map(Into::into).collect(),
            revision: listed.revision.0,
            last: listed.last,
            until: listed.until,
            tenant: listed.tenant.map(|tenant| tenant.to_string()).unwrap_or_default(),
        })
    }
}

//! The audit log.

use revoq_api::AuthenticatedCaller;
use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use crate::admin::AuditLogPage;

impl Handlers {
    pub(super) async fn list_audit(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListAuditRequest,
    ) -> Result<v1::ListAuditResponse, Error> {
        let v1::ListAuditRequest { after, page_size, tenant } = request;
        let tenant = parse_optional("tenant", &tenant)?;
        Ok(audit_page(&self.operations.list_audit(caller, after, page_size, tenant.as_ref()).await?))
    }
}

pub(super) fn audit_page(listed: &AuditLogPage) -> v1::ListAuditResponse {
    v1::ListAuditResponse {
        entries: listed.entries.iter().map(Into::into).collect(),
        revision: listed.revision.0,
        last: listed.last,
        until: listed.until,
        tenant: listed.tenant.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

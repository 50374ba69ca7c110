//! The usage of tenants, from both Raft groups and the broker nodes.

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::TenantName;
use revoq_proto::convert::parse_optional;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::usage::stored_usage;
use revoq_rows::Reader;
use revoq_state::query;
use tokio::time::timeout;

use crate::access::{AccessTarget, AuthorizationProof};
use crate::admin::{AdminOperations, PageRequest, ensure_tenant_exists, pages};

/// How long a report waits for the message log, before it omits those figures.
const MESSAGE_LOG_TIMEOUT: Duration = Duration::from_secs(2);

impl AdminOperations {
    pub(crate) async fn list_usage(
        &self,
        request: v1::ListUsageRequest,
    ) -> Result<v1::ListUsageResponse, Error> {
        let named: Option<TenantName> = parse_optional("tenant", &request.tenant)?;
        let page = PageRequest::parse(request.page_size, &request.page_token)?;
        let reach = named.as_ref().map_or(AccessTarget::Visible, AccessTarget::Tenant);
        let permit = self.permit_on(AdminAction::ListUsage, reach)?;
        let credentials = self.read(permit).await?;
        let (tenants, next) = match named.or_else(|| permit.tenant().cloned()) {
            Some(tenant) => {
                ensure_tenant_exists(&credentials, &tenant)?;
                (vec![tenant], None)
            }
            None => {
                let page = query::list_tenants(&credentials, pages::rows(page.rows), page.token.as_ref())?;
                (page.items.into_iter().map(|tenant| tenant.name).collect(), page.next)
            }
        };
        let inquiry = v1::inquiry::Query::Traffic(v1::inquiry::Traffic {
            tenants: tenants.iter().map(ToString::to_string).collect(),
        });
        let (nodes, messages) =
            tokio::join!(self.brokers.inquire(inquiry), self.message_log_if_available(permit));
        run_blocking(move || {
            let messages = messages.as_ref().map(|reader| reader as &dyn Reader);
            let report = |tenant: &TenantName| -> Result<v1::UsageReport, Error> {
                let traffic = Some(total_traffic(&nodes.items, tenant));
                Ok(v1::UsageReport { traffic, ..stored_usage(&credentials, messages, tenant)? })
            };
            Ok(v1::ListUsageResponse {
                tenants: tenants.iter().map(report).collect::<Result<_, _>>()?,
                next_page_token: pages::next_page_token(next),
                revision: credentials.applied(),
                missing: nodes.missing,
            })
        })
        .await
    }

    /// The other figures are useful during an outage of the message log too.
    async fn message_log_if_available(&self, permit: AuthorizationProof<'_>) -> Option<StateReader> {
        Some(timeout(MESSAGE_LOG_TIMEOUT, self.read_messages(permit, "")).await.ok()?.ok()?.messages)
    }
}

fn total_traffic(nodes: &[v1::InquiryReply], tenant: &TenantName) -> v1::TenantTraffic {
    let mut total = v1::TenantTraffic::default();
    for node in nodes.iter().filter_map(|node| node.traffic.get(tenant.as_str())) {
        total.connections += node.connections;
        total.messages_in += node.messages_in;
        total.messages_out += node.messages_out;
        total.bytes_in += node.bytes_in;
        total.bytes_out += node.bytes_out;
    }
    total
}

//! Lists the persistent sessions whose clients are offline.

use revoq_api::{AdminAction, OfflineSessions};
use revoq_credentials::TenantName;
use revoq_message_log::{Client, query as log};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;

use super::persistent::{CountingBudget, SESSIONS_NOT_IN_LOG, SESSIONS_SCANNED_MAX};
use crate::admin::{AdminOperations, ensure_tenant_exists};

const ROWS: usize = 100;
/// Separates the device from the client ID in a page token. No device name contains it.
const SEPARATOR: char = '\n';

impl AdminOperations {
    pub(crate) async fn offline_sessions(
        &self,
        tenant: TenantName,
        page_token: String,
    ) -> Result<OfflineSessions, Error> {
        let permit = self.permit_in(AdminAction::ShowSessions, &tenant)?;
        let states = self.read_messages(permit, SESSIONS_NOT_IN_LOG).await?;
        ensure_tenant_exists(&states.credentials, &tenant)?;
        let mask = self.token_mask().await;
        let now = self.now();
        run_blocking(move || {
            let tenant = tenant.as_str();
            let (device, id) = page_token.split_once(SEPARATOR).unwrap_or_default();
            let id = mask.real_id(&states, &Client { tenant, device, id })?;
            let after = (!page_token.is_empty()).then_some(Client { tenant, device, id: &id });
            let page =
                log::offline_page(&states.messages, tenant, after.as_ref(), ROWS, SESSIONS_SCANNED_MAX)?;
            let mut sessions = Vec::new();
            for (device, id) in &page.clients {
                let mut budget = CountingBudget::share_of_page(ROWS);
                sessions.extend(states.describe(&Client { tenant, device, id }, &mask, &mut budget, now)?);
            }
            // A client ID can be an access token, which must not appear in a URL.
            let next_page_token = match &page.next {
                Some((device, id)) => {
                    format!("{device}{SEPARATOR}{}", mask.shown_id(&states, &Client { tenant, device, id })?)
                }
                None => String::new(),
            };
            let stored = log::tenant_usage(&states.messages, tenant)?.offline.unwrap_or_default().sessions;
            let total = log::are_sessions_counted(&states.messages)?.then_some(stored);
            Ok(OfflineSessions { sessions, total, next_page_token })
        })
        .await
    }
}

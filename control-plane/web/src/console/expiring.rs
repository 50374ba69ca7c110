//! The device certificates that are about to expire.

use std::time::{Duration, Instant};

use maud::html;
use revoq_api::ApiError;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{credentials, parts, tenant_switcher};

const ROWS: u32 = 100;
/// How long a request keeps searching to fill its page.
const SEARCH_TIME: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ExpiringQuery {
    tenant: String,
    /// 0 selects the certificates that need renewal.
    days: u16,
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(ExpiringQuery { tenant, days, cursor }): ConsoleQueryExtractor<ExpiringQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&tenant);
    let is_first_page = cursor.is_empty();
    let found = list(&browser, &tenant, days, cursor).await?;
    let more =
        parts::more("/expiring", &[("tenant", &tenant), ("days", &days.to_string())], &found.next_page_token);
    let absence = if days == 0 {
        "No device certificate needs renewal."
    } else {
        "No device certificate expires in this period."
    };
    let content = html! {
        form .filter {
            (tenant_switcher::field(&tenant))
            label {
                "Certificates that"
                select name="days" {
                    option value="0" { "need renewal" }
                    @for period in [7, 30, 90, 365] {
                        option value=(period) selected[period == days] { "expire within " (period) " days" }
                    }
                }
            }
            button { "Show" }
        }
        @if days == 0 {
            p .hint {
                "A certificate without a replacement needs renewal in the last quarter of its lifetime, "
                "at most 30 days before it expires."
            }
        }
        (parts::listed(found.certificates.len(), is_first_page && found.next_page_token.is_empty(), "certificate"))
        (credentials::render_certificates(&browser, found, absence).await)
        (more)
    };
    browser.page(MenuItem::Credentials, "Expiring certificates", content)
}

/// Joins short pages, which the API returns if few of the expiring certificates need renewal.
async fn list(
    browser: &ConsoleSession,
    tenant: &str,
    days: u16,
    cursor: String,
) -> Result<v1::ListCertificatesResponse, ApiError> {
    let started = Instant::now();
    let mut found = v1::ListCertificatesResponse { next_page_token: cursor, ..Default::default() };
    loop {
        let tenant = tenant.to_owned();
        let page_token = found.next_page_token;
        let message = v1::ListCertificatesRequest {
            tenant,
            page_size: ROWS,
            page_token,
            expires_within_ms: Some(u64::from(days) * DAY_MS),
            needs_renewal: days == 0,
            ..Default::default()
        };
        let page = browser.api().list_certificates(browser.caller(), message).await?;
        found.certificates.extend(page.certificates);
        found.next_page_token = page.next_page_token;
        if found.next_page_token.is_empty()
            || found.certificates.len() >= ROWS as usize
            || started.elapsed() > SEARCH_TIME
        {
            return Ok(found);
        }
    }
}

//! The policies of a tenant.

use maud::html;
use revoq_api::view::Policy;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::parts;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;

#[derive(Deserialize)]
pub(super) struct PoliciesQuery {
    #[serde(default)]
    tenant: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(PoliciesQuery { tenant }): ConsoleQueryExtractor<PoliciesQuery>,
) -> HtmlResult {
    let tenants = browser.tenants(&tenant).await?;
    let message = v1::ListPoliciesRequest { tenant: tenants.current.clone() };
    let policies = browser.api().list_policies(browser.caller(), message).await?.policies;
    let policies: Vec<_> = policies.into_iter().map(Policy::from).collect();
    let content = html! {
        (tenants.render_form())
        @if policies.is_empty() {
            (parts::empty(
                "This tenant has no policies, so its clients can publish and subscribe to any topic. To restrict them:",
                "revoqctl policy apply own-topics",
            ))
        }
        @for policy in &policies {
            section {
                h2 { (policy.name) }
                pre { code { (policy.text) } }
            }
        }
    };
    browser.page(MenuItem::Policies, "Policies", content)
}

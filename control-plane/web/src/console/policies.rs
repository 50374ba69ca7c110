//! The policies of a tenant.

use axum::extract::State;
use maud::html;
use revoq_api::view::Policy;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::{MenuItem, page as render_page};
use super::response::{ConsoleQueryExtractor, HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{WebConsoleState, parts};

#[derive(Deserialize)]
pub(super) struct PoliciesQuery {
    #[serde(default)]
    tenant: String,
}

pub(super) async fn page(
    State(console): State<WebConsoleState>,
    browser: ConsoleSession,
    ConsoleQueryExtractor(PoliciesQuery { tenant }): ConsoleQueryExtractor<PoliciesQuery>,
) -> HtmlResult {
    let tenants = console.tenants(&browser, &tenant).await?;
    let message = v1::ListPoliciesRequest { tenant: tenants.current.clone() };
    let policies = console.api.list_policies(browser.caller(), message).await?.policies;
    let policies: Vec<_> = policies.into_iter().map(Policy::from).collect();
    html_response(render_page(
        MenuItem::Policies,
        "Policies",
        &browser,
        html! {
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
        },
    ))
}

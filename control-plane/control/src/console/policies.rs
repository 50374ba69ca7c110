//! The policies of a tenant.

use axum::extract::State;
use maud::html;
use revoq_proto::v1;
use revoq_proto::v1::policies_server::Policies as _;
use revoq_view::Policy;
use serde::Deserialize;

use super::answer::{Answer, Query, answer};
use super::layout::{Place, page as render_page};
use super::signed_in::SignedIn;
use super::{Console, parts};
use crate::api::ask;

#[derive(Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    tenant: String,
}

pub(super) async fn page(
    State(console): State<Console>,
    browser: SignedIn,
    Query(Wanted { tenant }): Query<Wanted>,
) -> Answer {
    let tenants = console.tenants(&browser, &tenant).await?;
    let message = v1::ListPoliciesRequest { tenant: tenants.current.clone() };
    let policies = ask(browser.caller(), message, |request| console.api.list(request)).await?.policies;
    let policies: Vec<_> = policies.into_iter().map(Policy::from).collect();
    answer(render_page(
        Place::Policies,
        "Policies",
        &browser,
        html! {
            (tenants.chooser())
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

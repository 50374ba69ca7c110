//! The policies of a tenant.

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::Policy;
use revoq_credentials::policy::built_in;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::policy_test_form::{PolicyTestForm, render_verdict};
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{link, parts};

const POLICIES_SHOWN: usize = 20;

#[derive(Deserialize)]
pub(super) struct PoliciesQuery {
    #[serde(default)]
    tenant: String,
    /// The page starts at this name.
    #[serde(default)]
    cursor: String,
    #[serde(flatten)]
    test: PolicyTestForm,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(PoliciesQuery { tenant, cursor, test }): ConsoleQueryExtractor<PoliciesQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&tenant);
    let message = v1::ListPoliciesRequest { tenant: tenant.clone() };
    let policies = browser.api().list_policies(browser.caller(), message).await?.policies;
    let policies: Vec<_> = policies.into_iter().map(Policy::from).collect();
    let mut rest = policies.iter().filter(|policy| policy.name.as_str() >= cursor.trim());
    let mut shown: Vec<_> = rest.by_ref().take(POLICIES_SHOWN).cloned().collect();
    let next = rest.next().map_or("", |policy| &policy.name);
    // A long list omits the statements.
    for policy in &mut shown {
        if policy.text.is_empty() {
            let name = v1::PolicyName { tenant: policy.tenant.clone(), name: policy.name.clone() };
            *policy = browser.api().show_policy(browser.caller(), name).await?.into();
        }
    }
    let may_edit = browser.may(AdminAction::ApplyPolicy);
    let text = built_in::allow_all().to_string();
    let opening = link::with(
        "/policy",
        &[("tenant", &tenant), ("name", built_in::ALLOW_ALL), ("text", &text), ("clients", "all")],
    );
    let content = html! {
        @if !policies.iter().any(Policy::is_in_force) {
            (parts::empty("This tenant has no policy in force, so none of its clients can connect.", ""))
        }
        @if may_edit {
            p .actions { a .button .primary href=(link::with("/policy", &[("tenant", &tenant)])) { "New policy" }
                @if !policies.iter().any(|policy| policy.name == built_in::ALLOW_ALL && policy.is_in_force()) {
                    a .button href=(opening) { "Open every topic" }
                }
            }
        }
        @if policies.len() > POLICIES_SHOWN {
            form .filter {
                input type="hidden" name="tenant" value=(tenant);
                label { "Start at name" input name="cursor" value=(cursor); }
                button { "Show" }
            }
        }
        (parts::listed(policies.len(), true, "policy"))
        @for policy in &shown { (render_policy(policy, may_edit)) }
        (parts::more("/policies", &[("tenant", &tenant)], next))
        section #test {
            h2 { "Test a request" }
            form action="/policies#test" { input type="hidden" name="tenant" value=(tenant); (test.render_fields()) }
            @if let Some(request) = test.request(&tenant) {
                (render_verdict(browser.api().test_policies(browser.caller(), request).await))
            }
        }
    };
    browser.page(MenuItem::Policies, "Policies", content)
}

fn render_policy(policy: &Policy, may_edit: bool) -> Html {
    let editor = link::with("/policy", &[("tenant", &policy.tenant), ("name", &policy.name)]);
    html! {
        section {
            h2 { (policy.name) }
            p {
                "Attached to " (policy.attached_to()) ". "
                @if may_edit { a href=(editor) aria-label={ "Edit " (policy.name) } { "Edit" } }
            }
            pre { code { (policy.text) } }
        }
    }
}

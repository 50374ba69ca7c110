//! API tokens and administrators.

use axum::http::HeaderMap;
use axum::response::Redirect;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{Administrator, AdministratorCredential, Timestamp};
use revoq_proto::v1;
use serde::Deserialize;

use super::issue::ttl;
use super::layout::MenuItem;
use super::response::{
    ConsoleFormExtractor, ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult, html_response,
};
use super::signed_in::ConsoleSession;
use super::{Problem, link, parts};
use crate::rest::{Role, remove_api_token};

pub(super) async fn page(browser: ConsoleSession) -> HtmlResult {
    let all = browser.api().list_administrators(browser.caller(), v1::ListAdministratorsRequest {});
    let all = all.await?.administrators.into_iter().map(Administrator::from);
    let (tokens, administrators): (Vec<_>, Vec<_>) =
        all.partition(|one| one.shows == AdministratorCredential::Token);
    let content = html! {
        section {
            h2 { "API tokens" }
            (parts::listed(tokens.len(), true, "token"))
            @if tokens.is_empty() { (parts::empty("No API tokens yet.", "")) }
            @else { (table("API tokens", &tokens, browser.may(AdminAction::RemoveAdministrator))) }
        }
        @if browser.may(AdminAction::CreateAccess) { (creation_form(&browser)) }
        @if AdminAction::CreateAccess.is_withheld_from(&browser.caller()) {
            p { "An API token would outlive your single sign-on, so creating one needs an administrator certificate." }
        }
        section {
            h2 { "Administrators" }
            (parts::listed(administrators.len(), true, "administrator"))
            (table("Administrators", &administrators, false))
        }
    };
    browser.page(MenuItem::ApiTokens, "API tokens and administrators", content)
}

fn creation_form(browser: &ConsoleSession) -> Html {
    html! {
        section {
            h2 { "Create an API token" }
            form .tall method="post" action="/access" data-part="created" data-once {
                label { "Name" input name="name" required maxlength="64"; }
                label {
                    "Role"
                    select name="role" {
                        option value="auditor" { "Auditor: read-only access" }
                        option value="messenger" { "Messenger: read, and publish messages" }
                        option value="operator" { "Operator: manage devices" }
                        option value="administrator" { "Administrator: full access" }
                    }
                }
                @if browser.is_cluster_wide() { label { "Limit to tenant (optional)" input name="tenant" maxlength="64"; } }
                label { "Valid for" input name="valid_for" placeholder="90d" maxlength="32"; }
                div .actions { button .primary { "Create token" } }
            }
            div #created aria-live="polite" {}
        }
    }
}

fn table(name: &str, all: &[Administrator], removable: bool) -> Html {
    let rows = all.iter().map(|one| {
        let remove = html! { @if removable { (removal(one)) } };
        let tenant = one.tenant.as_deref().unwrap_or("all");
        [
            parts::cell(&one.name),
            parts::cell(one.role.to_string()),
            parts::cell(tenant),
            parts::time(one.not_after),
            remove,
        ]
    });
    parts::table(name, ["Name", "Role", "Tenant", "Valid until", "Change"], rows)
}

/// Renders a remove button with a confirmation dialog, because removal locks the API client out.
fn removal(Administrator { name, tenant, .. }: &Administrator) -> Html {
    let path = format!("/access/{}/remove", link::escaped(name));
    let (id, action) = match tenant {
        Some(tenant) => (format!("remove-{tenant}/{name}"), link::with(&path, &[("tenant", tenant)])),
        None => (format!("remove-{name}"), path),
    };
    let question = html! {
        "The API token " strong { (name) } @if let Some(tenant) = tenant { " of tenant " (tenant) }
        " will stop working immediately. This cannot be undone."
    };
    parts::confirm(&id, "Remove", name, question, &action)
}

#[derive(Deserialize)]
pub(super) struct ApiTokenForm {
    name: String,
    role: Role,
    #[serde(default)]
    tenant: String,
    #[serde(default)]
    valid_for: String,
}

pub(super) async fn create(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsoleFormExtractor(ApiTokenForm { name, role, tenant, valid_for }): ConsoleFormExtractor<ApiTokenForm>,
) -> HtmlResult {
    let message = v1::CreateAccessRequest {
        name: name.trim().to_owned(),
        role: role as i32,
        tenant: tenant.trim().to_owned(),
        ttl_ms: ttl(&valid_for)?,
    };
    let created = browser.api().create_access(browser.caller(), message).await?;
    let shown = html! {
        p .warning { "Save this API token now. It is not stored and will not be shown again." }
        pre { code #token { (created.token) } }
        p { "Valid until " (parts::time(Timestamp::from(created.not_after_ms))) "." }
    };
    if headers.contains_key("x-part") {
        return html_response(shown);
    }
    browser.page(MenuItem::ApiTokens, "API token created", shown)
}

#[derive(Deserialize)]
pub(super) struct TenantQuery {
    #[serde(default)]
    tenant: String,
}

pub(super) async fn remove(
    browser: ConsoleSession,
    ConsolePathExtractor(name): ConsolePathExtractor<String>,
    ConsoleQueryExtractor(TenantQuery { tenant }): ConsoleQueryExtractor<TenantQuery>,
) -> Result<Redirect, Problem> {
    remove_api_token(browser.api(), browser.caller_in(&tenant)?, name).await?;
    Ok(Redirect::to("/access"))
}

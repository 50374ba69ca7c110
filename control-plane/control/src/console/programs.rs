//! API tokens and administrators.

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Redirect;
use maud::{Markup, html};
use revoq_proto::v1;
use revoq_proto::v1::administrators_server::Administrators as _;
use revoq_view::{Administrator, Timestamp};
use serde::Deserialize;

use super::answer::{Answer, Form, Path, Query, answer};
use super::issue::ttl;
use super::layout::{Place, page as laid_out};
use super::signed_in::SignedIn;
use super::{Console, Problem, link, parts};
use crate::api::ask;
use crate::rest::{Role, remove_program};

pub(super) async fn page(State(console): State<Console>, browser: SignedIn) -> Answer {
    let all = ask(browser.caller(), v1::ListAdministratorsRequest {}, |request| console.api.list(request));
    let all = all.await?.administrators.into_iter().map(Administrator::from);
    let (programs, people): (Vec<_>, Vec<_>) = all.partition(|one| one.shows == "token");
    answer(laid_out(
        Place::Access,
        "Access",
        &browser,
        html! {
            section {
                h2 { "Programs" }
                @if programs.is_empty() { (parts::empty("No program has a token for the REST API yet.", "")) }
                @else { (table("Programs", &programs, true)) }
            }
            section {
                h2 { "Let a program in" }
                form .tall method="post" action="/access" data-part="created" {
                    label { "Name" input name="name" required maxlength="64"; }
                    label {
                        "What it may do"
                        select name="role" {
                            option value="auditor" { "read" }
                            option value="operator" { "manage devices and their credentials" }
                            option value="administrator" { "everything" }
                        }
                    }
                    label { "In this tenant alone" input name="tenant" maxlength="64"; }
                    label { "Valid for" input name="valid_for" placeholder="90d" maxlength="32"; }
                    div .actions { button { "Create a token" } }
                }
                div #created aria-live="polite" {}
            }
            section {
                h2 { "People" }
                (table("People", &people, false))
            }
        },
    ))
}

fn table(name: &str, all: &[Administrator], removable: bool) -> Markup {
    let rows = all.iter().map(|one| {
        let remove = html! { @if removable { (removal(one)) } };
        let tenant = one.tenant.as_deref().unwrap_or("all");
        [
            parts::cell(&one.name),
            parts::cell(&one.role),
            parts::cell(tenant),
            parts::time(one.not_after),
            remove,
        ]
    });
    parts::table(name, ["Name", "Role", "Tenant", "Valid until", "Change"], rows)
}

/// Renders a remove button with a confirmation dialog, because removal locks the API client out.
fn removal(Administrator { name, tenant, .. }: &Administrator) -> Markup {
    let path = format!("/access/{}/remove", link::escaped(name));
    let (id, action) = match tenant {
        Some(tenant) => (format!("remove-{tenant}/{name}"), link::with(&path, &[("tenant", tenant)])),
        None => (format!("remove-{name}"), path),
    };
    html! {
        button .quiet type="button" commandfor=(id) command="show-modal" aria-label={ "Remove " (name) } { "Remove" }
        dialog id=(id) aria-label={ "Remove " (name) } {
            p { "From now on the token of " strong { (name) } " is refused. Another one can't be made with the same text." }
            form .actions method="post" action=(action) {
                button .danger { "Remove" }
                button formmethod="dialog" { "Cancel" }
            }
        }
    }
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    name: String,
    role: Role,
    #[serde(default)]
    tenant: String,
    #[serde(default)]
    valid_for: String,
}

pub(super) async fn create(
    State(console): State<Console>,
    browser: SignedIn,
    headers: HeaderMap,
    Form(Wanted { name, role, tenant, valid_for }): Form<Wanted>,
) -> Answer {
    let message = v1::CreateAccessRequest {
        name: name.trim().to_owned(),
        role: v1::Role::from(role).into(),
        tenant: tenant.trim().to_owned(),
        ttl_ms: ttl(&valid_for)?,
    };
    let created = ask(browser.caller(), message, |request| console.api.create_access(request)).await?;
    let shown = html! {
        p .warning { "Save this token now. It is stored nowhere, and is gone when you leave this page." }
        pre { code #token { (created.token) } }
        p { "It is valid until " (parts::time(Timestamp::from(created.not_after_ms))) "." }
    };
    if headers.contains_key("x-part") {
        return answer(shown);
    }
    answer(laid_out(Place::Access, "Token", &browser, shown))
}

#[derive(Deserialize)]
pub(super) struct Within {
    #[serde(default)]
    tenant: String,
}

pub(super) async fn remove(
    State(console): State<Console>,
    browser: SignedIn,
    Path(name): Path<String>,
    Query(Within { tenant }): Query<Within>,
) -> Result<Redirect, Problem> {
    remove_program(&console.api, browser.caller_in(&tenant)?, name).await?;
    Ok(Redirect::to("/access"))
}

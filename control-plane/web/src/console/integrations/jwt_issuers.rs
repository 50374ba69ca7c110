//! JWT issuers, with their keys and the errors of their JWKS URLs.

use axum::http::StatusCode;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{JwtIssuer, Timestamp, time_span};
use revoq_proto::v1;

use super::{IntegrationQuery, last_error, name_cell, secret, suggestion};
use crate::console::badge::Tone;
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, badge, parts};

pub(super) async fn list(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let now = browser.api().now();
    let rows = issuers(&browser, tenant.clone()).await?.into_iter().map(|one| {
        [
            name_cell("/jwt-issuer", &one.tenant, &one.name, &one.issuer),
            badge::state(&one.state),
            parts::cell(one.audiences.join(", ")),
            parts::cell(one.keys.len()),
            key_status(&one),
            last_error(one.error.as_deref(), Timestamp(None), now),
        ]
    });
    let heads = ["Issuer", "State", "Audiences", "Keys", "Key status", "Last error"];
    let create = "jwt trust NAME --issuer ISS --audience AUD --jwks-url URL";
    let content = html! {
        (parts::listed(rows.len(), true, "issuer"))
        @if rows.len() == 0 { (parts::empty("No JWT issuers.", "")) }
        @else { (parts::table("JWT issuers", heads, rows)) }
        (suggestion(&browser, AdminAction::ConfigureJwtIssuer, "To accept the JWTs of an identity provider:", create, &tenant))
    };
    browser.page(MenuItem::JwtIssuers, "JWT issuers", content)
}

pub(super) async fn show(
    browser: ConsoleSession,
    ConsoleQueryExtractor(IntegrationQuery { tenant, name }): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let found = issuers(&browser, tenant).await?.into_iter().find(|one| one.name == name);
    let one = found
        .ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "The tenant has no JWT issuer of this name."))?;
    let keys = one.keys.iter().map(|key| {
        [
            parts::optional(key.id.as_ref()),
            parts::cell(key.algorithms.join(", ")),
            parts::short(&key.thumbprint),
        ]
    });
    let refresh = format!("jwt refresh {name} --wait");
    let content = html! {
        (parts::facts(&[
            ("State", badge::state(&one.state)),
            ("Key status", key_status(&one)),
            ("Keys changed", parts::time(one.keys_changed)),
            ("Last error", last_error(one.error.as_deref(), Timestamp(None), browser.api().now())),
        ]))
        h2 { "Signing keys" }
        @if one.keys.is_empty() { (parts::empty("The issuer has no keys, so all its JWTs are rejected.", "")) }
        @else { (parts::table("Signing keys", ["Key ID", "Algorithms", "Thumbprint"], keys)) }
        @if one.jwks_url.is_some() {
            (suggestion(&browser, AdminAction::RefreshJwtIssuer, "To fetch the keys now:", &refresh, &one.tenant))
        }
        h2 { "Configuration" }
        (configuration(&one))
    };
    browser.page(MenuItem::JwtIssuers, &format!("JWT issuer {name}"), content)
}

async fn issuers(browser: &ConsoleSession, tenant: String) -> Result<Vec<JwtIssuer>, Problem> {
    let found =
        browser.api().list_jwt_issuers(browser.caller(), v1::ListJwtIssuersRequest { tenant }).await?;
    Ok(found.issuers.into_iter().map(JwtIssuer::from).collect())
}

fn key_status(issuer: &JwtIssuer) -> Html {
    match issuer.problems.is_empty() {
        true => badge::word(Tone::Good, "current"),
        false => badge::word(Tone::Bad, &issuer.problems.join(", ").replace('_', " ")),
    }
}

fn configuration(one: &JwtIssuer) -> Html {
    parts::facts(&[
        ("Tenant", parts::cell(&one.tenant)),
        ("Issuer", parts::cell(&one.issuer)),
        ("Audience claim", html! { code { (one.audience_claim) } }),
        ("Audiences", parts::cell(one.audiences.join(", "))),
        ("Algorithms", parts::cell(one.algorithms.join(", "))),
        ("Device claim", html! { code { (one.device_claim) } }),
        ("Device format", parts::cell(&one.device_format)),
        ("Creates devices", parts::cell(if one.create_devices { "yes" } else { "no" })),
        ("JWKS URL", parts::optional(one.jwks_url.as_ref())),
        ("Fetched every", parts::optional(one.interval_ms.map(time_span))),
        (
            "Authorization header",
            parts::optional(one.jwks_url.as_ref().map(|_| secret(one.has_authorization))),
        ),
    ])
}

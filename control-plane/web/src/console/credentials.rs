//! Authorities, certificates and the client certificate requirement.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use maud::{Markup, html};
use revoq_api::view::{Authority, Certificate, Setting};
use revoq_proto::{pem, v1};
use serde::Deserialize;

use super::layout::{MenuItem, page as render_page};
use super::response::{ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{Problem, WebConsoleState, change, link, parts};

const ROWS: u32 = 50;

#[derive(Deserialize)]
pub(super) struct CredentialsPageQuery {
    #[serde(default)]
    tenant: String,
    #[serde(default)]
    state: String,
    #[serde(default)]
    cursor: String,
}

pub(super) async fn page(
    State(console): State<WebConsoleState>,
    browser: ConsoleSession,
    ConsoleQueryExtractor(wanted): ConsoleQueryExtractor<CredentialsPageQuery>,
) -> HtmlResult {
    let tenants = console.tenants(&browser, &wanted.tenant).await?;
    let message = v1::ListAuthoritiesRequest { tenant: tenants.current.clone() };
    let authorities = console.api.list_authorities(browser.caller(), message).await?.authorities;
    let authorities: Vec<_> = authorities.into_iter().map(Authority::from).collect();
    let settings = console.api.list_settings(browser.caller(), v1::ListSettingsRequest {}).await?.settings;
    let required = settings.into_iter().map(Setting::from).find(|one| one.key == "client_certificate");
    html_response(render_page(
        MenuItem::Credentials,
        "Credentials",
        &browser,
        html! {
            section {
                h2 { "Device setup" }
                p { "Devices use this root certificate to verify your broker nodes:" }
                p .actions {
                    a .button href="/root/-/-/ca.pem" download="ca.pem" { "Download root certificate" }
                    a .button href=(link::with("/issue", &[("tenant", &tenants.current)])) { "Issue a certificate" }
                }
            }
            @if let Some(setting) = &required { (render_certificate_requirement(setting)) }
            section {
                h2 { "Certificates" }
                form .filter {
                    (tenants.render_field())
                    label {
                        "State"
                        select name="state" {
                            @for (value, _) in STATES { option value=(value) selected[value == wanted.state] { @if value.is_empty() { "any" } @else { (value) } } }
                        }
                    }
                    button { "Show" }
                }
                (certificates(&console, &browser, &tenants.current, &wanted).await?)
            }
            section {
                h2 { "Authorities" }
                (render_authorities(&authorities))
            }
        },
    ))
}

const STATES: [(&str, v1::State); 5] = [
    ("", v1::State::Unspecified),
    ("inactive", v1::State::Inactive),
    ("active", v1::State::Active),
    ("suspended", v1::State::Suspended),
    ("revoked", v1::State::Revoked),
];

/// Renders a page of certificates, newest first.
async fn certificates(
    console: &WebConsoleState,
    browser: &ConsoleSession,
    tenant: &str,
    wanted: &CredentialsPageQuery,
) -> Result<Markup, Problem> {
    let state =
        STATES.iter().find(|(name, _)| *name == wanted.state).map_or(v1::State::Unspecified, |found| found.1);
    let message = v1::ListCertificatesRequest {
        tenant: tenant.to_owned(),
        state: state.into(),
        page_size: ROWS,
        page_token: wanted.cursor.clone(),
        ..Default::default()
    };
    let found = console.api.list_certificates(browser.caller(), message).await?;
    let all: Vec<_> = found.certificates.into_iter().map(Certificate::from).collect();
    let rows = all.iter().map(|one| {
        let address = |transition| change::preview_url(transition, "certificate", &one.tenant, &one.id);
        let change = html! {
            @match one.state.as_str() {
                "active" | "inactive" => a href=(address("suspend")) { "Suspend" },
                "suspended" => a href=(address("reactivate")) { "Reactivate" },
                _ => {},
            }
        };
        let state = html! {
            (parts::state(&one.state)) @if let Some(above) = &one.denied_by { " denied by " (above) }
        };
        let device = parts::device(&one.tenant, &one.device);
        [device, parts::short(&one.id), state, parts::time(one.last_used), parts::time(one.not_after), change]
    });
    let heads = ["Device", "Certificate", "State", "Last used", "Valid until", "Change"];
    let values = [("tenant", tenant), ("state", wanted.state.as_str())];
    Ok(html! {
        @if all.is_empty() { (parts::empty("No certificates found. To issue one:", "revoqctl certificate issue DEVICE")) }
        @else { (parts::table("Certificates", heads, rows)) }
        (parts::more("/credentials", &values, &found.next_page_token))
    })
}

/// Renders links instead of a form, so that a value's effect is previewed before it is set.
fn render_certificate_requirement(setting: &Setting) -> Markup {
    html! {
        section {
            h2 { "Client certificates" }
            p { "Current setting: " strong { (setting.value) } "." }
            p .actions {
                @for (value, text) in [("required", "Required"), ("optional", "Optional"), ("off", "Off")] {
                    @if value != setting.value {
                        a .button href=(link::with("/settings/client_certificate", &[("value", value)])) { (text) }
                    }
                }
            }
        }
    }
}

fn render_authorities(authorities: &[Authority]) -> Markup {
    let rows = authorities.iter().map(|one| {
        let address = |transition| change::preview_url(transition, "authority", &one.tenant, &one.name);
        let file = format!("/root/{}/{}/ca.pem", link::escaped(&one.tenant), link::escaped(&one.name));
        [
            parts::cell(&one.name),
            parts::state(&one.state),
            html! { (one.kind) @if let Some(rule) = &one.registration { ", registration " (rule) } },
            parts::time(one.not_after),
            html! { a href=(file) download="ca.pem" { "Certificate" } },
            html! {
                @match one.state.as_str() {
                    "active" => a href=(address("suspend")) { "Suspend" },
                    "suspended" => a href=(address("reactivate")) { "Reactivate" },
                    _ => {},
                }
            },
        ]
    });
    let heads = ["Name", "State", "Kind", "Valid until", "Root certificate", "Change"];
    match authorities.is_empty() {
        true => parts::empty(
            "No authorities yet. Issuing the first certificate creates one, or run:",
            "revoqctl authority create NAME",
        ),
        false => parts::table("Authorities", heads, rows),
    }
}

/// Serves an authority's root certificate. `-/-` is the cluster authority, which signs the certificates of
/// broker nodes.
pub(super) async fn root(
    State(console): State<WebConsoleState>,
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> Result<impl IntoResponse, Problem> {
    let der = if (tenant.as_str(), name.as_str()) == ("-", "-") {
        console.api.cluster_root(browser.caller(), v1::ClusterRootRequest {}).await?.certificate
    } else {
        console.api.authority_root(browser.caller(), v1::AuthorityName { tenant, name }).await?.certificate
    };
    if der.is_empty() {
        return Err(Problem::new(StatusCode::NOT_FOUND, "There is no such authority."));
    }
    Ok(([(header::CONTENT_TYPE, "application/x-pem-file")], pem::encode(pem::CERTIFICATE, &der)))
}

//! Authorities, certificates and the client certificate requirement.

use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use maud::{Markup, html};
use revoq_api::ApiError;
use revoq_api::view::{Authority, Certificate};
use revoq_credentials::State;
use revoq_proto::{pem, v1};
use serde::Deserialize;

use super::change::TransitionTargetKind;
use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, link, parts};

const ROWS: u32 = 50;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CredentialsPageQuery {
    tenant: String,
    state: String,
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(wanted): ConsoleQueryExtractor<CredentialsPageQuery>,
) -> HtmlResult {
    let filter = state_filter(&wanted.state)?;
    let tenants = browser.tenants(&wanted.tenant).await?;
    let message = v1::ListAuthoritiesRequest { tenant: tenants.current.clone() };
    let authorities = browser.api().list_authorities(browser.caller(), message).await?.authorities;
    let authorities: Vec<_> = authorities.into_iter().map(Authority::from).collect();
    let required = browser.settings().await?.into_iter().find(|one| one.key == "client_certificate");
    let content = html! {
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
                        option value="" selected[filter.is_none()] { "any" }
                        @for state in STATES { option value=(state) selected[filter == Some(state)] { (state) } }
                    }
                }
                button { "Show" }
            }
            (certificates(&browser, &tenants.current, &wanted).await?)
        }
        section {
            h2 { "Authorities" }
            (render_authorities(&authorities))
        }
    };
    browser.page(MenuItem::Credentials, "Credentials", content)
}

/// The states that the filter offers.
const STATES: [State; 4] = [State::Inactive, State::Active, State::Suspended, State::Revoked];

fn state_filter(name: &str) -> Result<Option<State>, ApiError> {
    match STATES.into_iter().find(|state| state.to_string() == name) {
        None if !name.is_empty() => Err(ApiError::invalid("state", name, "select a state from the list")),
        state => Ok(state),
    }
}

/// Renders a page of certificates, oldest first.
async fn certificates(
    browser: &ConsoleSession,
    tenant: &str,
    wanted: &CredentialsPageQuery,
) -> Result<Markup, Problem> {
    let state = state_filter(&wanted.state)?.map_or(v1::State::Unspecified, v1::State::from);
    let message = v1::ListCertificatesRequest {
        tenant: tenant.to_owned(),
        state: state.into(),
        page_size: ROWS,
        page_token: wanted.cursor.clone(),
        ..Default::default()
    };
    let found = browser.api().list_certificates(browser.caller(), message).await?;
    let all: Vec<_> = found.certificates.into_iter().map(Certificate::from).collect();
    let rows = all.iter().map(|one| {
        let change = TransitionTargetKind::Certificate.suspension_link(&one.state, &one.tenant, &one.id);
        let state = html! {
            (badge::state(&one.state)) @if let Some(above) = &one.denied_by { " denied by " (above) }
        };
        let device = parts::device(&one.tenant, &one.device);
        [device, parts::short(&one.id), state, parts::time(one.last_used), parts::time(one.not_after), change]
    });
    let heads = ["Device", "Certificate", "State", "Last used", "Valid until", "Change"];
    let values = [("tenant", tenant), ("state", wanted.state.as_str())];
    Ok(html! {
        @if all.is_empty() && !found.next_page_token.is_empty() {
            (parts::empty("No matching certificates so far. Select More to continue the search.", ""))
        }
        @else if all.is_empty() { (parts::empty("No certificates found. To issue one:", "revoqctl certificate issue DEVICE")) }
        @else { (parts::table("Certificates", heads, rows)) }
        (parts::more("/credentials", &values, &found.next_page_token))
    })
}

/// Renders links instead of a form, so that a value's effect is previewed before it is set.
fn render_certificate_requirement(setting: &v1::Setting) -> Markup {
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
        let file = format!("/root/{}/{}/ca.pem", link::escaped(&one.tenant), link::escaped(&one.name));
        [
            parts::cell(&one.name),
            badge::state(&one.state),
            html! { (one.kind) @if let Some(rule) = &one.registration { ", registration " (rule) } },
            parts::time(one.not_after),
            html! { a href=(file) download="ca.pem" { "Certificate" } },
            TransitionTargetKind::Authority.suspension_link(&one.state, &one.tenant, &one.name),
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
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> Result<impl IntoResponse, Problem> {
    let der = if (tenant.as_str(), name.as_str()) == ("-", "-") {
        browser.api().cluster_root(browser.caller(), v1::ClusterRootRequest {}).await?.certificate
    } else {
        browser.api().authority_root(browser.caller(), v1::AuthorityName { tenant, name }).await?.certificate
    };
    if der.is_empty() {
        return Err(Problem::new(StatusCode::NOT_FOUND, "There is no such authority."));
    }
    Ok(([(header::CONTENT_TYPE, "application/x-pem-file")], pem::encode(pem::CERTIFICATE, &der)))
}

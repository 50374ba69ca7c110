//! Certificates and the client certificate requirement.

use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use maud::{Html, html};
use revoq_api::view::{Certificate, Timestamp};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::expiry::Validity;
use revoq_credentials::{Millis, State, pem};
use revoq_proto::v1;
use serde::Deserialize;

use super::badge::Tone;
use super::change::TransitionTargetKind;
use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, link, parts, selection, tenant_switcher};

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
    let tenant = browser.tenant(&wanted.tenant);
    let in_tenant = |path| link::with(path, &[("tenant", &tenant)]);
    let required = browser.settings().await?.into_iter().find(|one| one.key == "client_certificate");
    let content = html! {
        section {
            h2 { "Device setup" }
            p { "Devices use this root certificate to verify your broker nodes:" }
            p .actions {
                a .button href="/root/-/-/ca.pem" download="ca.pem" { "Download root certificate" }
                @if browser.may(AdminAction::IssueCertificate) { a .button href=(in_tenant("/issue")) { "Issue a certificate" } }
                @if browser.may(AdminAction::ImportCertificates) { a .button href=(in_tenant("/import")) { "Import certificates" } }
            }
        }
        @if let Some(setting) = &required { (render_certificate_requirement(&browser, setting)) }
        section {
            h2 { "Certificates" }
            form .filter {
                (tenant_switcher::field(&tenant))
                (state_field(&STATES, filter))
                button { "Show" }
                a .button href=(in_tenant("/expiring")) { "Expiring certificates" }
            }
            (certificates(&browser, &tenant, &wanted).await?)
        }
    };
    browser.page(MenuItem::Credentials, "Credentials", content)
}

/// The states that the filter offers.
const STATES: [State; 4] = [State::Inactive, State::Active, State::Suspended, State::Revoked];

pub(super) fn state_field(states: &[State], selected: Option<State>) -> Html {
    html! {
        label {
            "State"
            select name="state" {
                option value="" selected[selected.is_none()] { "any" }
                @for &state in states { option value=(state) selected[selected == Some(state)] { (state) } }
            }
        }
    }
}

pub(super) fn state_filter(name: &str) -> Result<Option<State>, ApiError> {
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
) -> Result<Html, Problem> {
    let state = state_filter(&wanted.state)?.map_or(v1::State::Unspecified, v1::State::from);
    let message = v1::ListCertificatesRequest {
        tenant: tenant.to_owned(),
        state: state.into(),
        page_size: ROWS,
        page_token: wanted.cursor.clone(),
        ..Default::default()
    };
    let found = browser.api().list_certificates(browser.caller(), message).await?;
    let more =
        parts::more("/credentials", &[("tenant", tenant), ("state", &wanted.state)], &found.next_page_token);
    let name = tenant.parse().map_err(ApiError::from)?;
    let total =
        browser.api().count_certificates(&browser.caller(), &name, state_filter(&wanted.state)?).await?;
    Ok(
        html! { (parts::total(total, "certificate")) (render_certificates(browser, found, "No certificates found.").await) (more) },
    )
}

/// Renders a page of certificates, or the text `absence`.
pub(super) async fn render_certificates(
    browser: &ConsoleSession,
    found: v1::ListCertificatesResponse,
    absence: &str,
) -> Html {
    let pending = selection::awaiting_approval(browser, &found.certificates).await.unwrap_or_default();
    let all: Vec<_> = found.certificates.into_iter().map(Certificate::from).collect();
    let rows = all.iter().map(|one| {
        let change = if pending.contains(&one.id) {
            selection::approval_link(browser, &one.tenant, &one.device)
        } else {
            TransitionTargetKind::Certificate.suspension_link(browser, &one.state, &one.tenant, &one.id)
        };
        let state = badge::credential(&one.state, one.effective_state.as_ref(), one.denied_by.as_deref());
        let state = if pending.contains(&one.id) { badge::awaiting_approval() } else { state };
        let device = parts::device(&one.tenant, &one.device);
        let authority = parts::cell(one.authority.as_deref().unwrap_or("none"));
        let used = html! { @if one.last_used.0.is_some() { (parts::time(one.last_used)) } @else { "never" } };
        let end = valid_until(one.not_before, one.not_after, browser.api().now());
        [device, parts::short(&one.id), authority, state, used, end, change]
    });
    let heads = ["Device", "Certificate", "Authority", "State", "Last used", "Valid until", "Change"];
    html! {
        @if all.is_empty() && !found.next_page_token.is_empty() {
            (parts::empty("No matching certificates so far. Select More to continue the search.", ""))
        }
        @else if all.is_empty() { (parts::empty(absence, "")) }
        @else { (parts::table("Certificates", heads, rows)) (last_used_hint()) }
    }
}

pub(super) fn last_used_hint() -> Html {
    html! { p .hint { "“Last used” can be up to an hour old." } }
}

/// Renders the end of a validity period, with a badge if it is near or past.
pub(super) fn valid_until(start: Timestamp, end: Timestamp, now: Millis) -> Html {
    let validity = Validity { not_before: start.0.unwrap_or_default(), not_after: end.0.unwrap_or_default() };
    html! {
        (parts::time(end))
        @if validity.not_after < now { " " (badge::word(Tone::Bad, "expired")) }
        @else if validity.is_overdue(now) { " " (badge::word(Tone::Open, "expires soon")) }
    }
}

/// Renders links instead of a form, so that a value's effect is previewed before it is set.
fn render_certificate_requirement(browser: &ConsoleSession, setting: &v1::Setting) -> Html {
    let may_change = browser.may_set(&setting.key);
    html! {
        section {
            h2 { "Client certificates" }
            p { "Client certificates are " strong { (setting.value) } " for all tenants." @if may_change { " Change this to:" } }
            p .actions {
                @for (value, text) in [("required", "Required"), ("optional", "Optional"), ("off", "Off")] {
                    @if may_change && value != setting.value {
                        a .button href=(link::with("/settings/client_certificate", &[("value", value)])) { (text) }
                    }
                }
            }
        }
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

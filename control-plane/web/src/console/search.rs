//! Searches for a device, label, credential or client.

use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use revoq_api::view::{Device, SessionList};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, link, parts};

const DEVICES_SHOWN: usize = 50;
const SESSIONS_SHOWN: u32 = 50;

#[derive(Deserialize)]
pub(super) struct SearchQuery {
    #[serde(default)]
    q: String,
}

/// The device that owns a matching credential.
struct CredentialOwner {
    what: String,
    tenant: String,
    device: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(SearchQuery { q }): ConsoleQueryExtractor<SearchQuery>,
) -> Result<Response, Problem> {
    let query = q.trim();
    let (tenant, name) = query.split_once('/').unwrap_or(("", query));
    let tenant = browser.tenants(tenant).await?.current;
    let devices = devices(&browser, &tenant, name).await?;
    let owners = owners(&browser, &tenant, name).await;
    let sessions = sessions(&browser, query).await?;
    let is_alone = owners.is_empty() && sessions.items.is_empty();
    match devices.as_slice() {
        [device] if is_alone || device.name == name => {
            Ok(Redirect::to(&link::device(&device.tenant, &device.name)).into_response())
        }
        _ => Ok(results(&browser, query, &tenant, (&devices, &owners, &sessions)).into_response()),
    }
}

async fn devices(browser: &ConsoleSession, tenant: &str, name: &str) -> Result<Vec<Device>, Problem> {
    let Ok(tenant) = tenant.parse() else { return Ok(Vec::new()) };
    let found = browser.api().find_devices(&browser.caller(), &tenant, name, DEVICES_SHOWN).await?;
    Ok(found.iter().map(|device| Device::from(v1::Device::from(device))).collect())
}

/// Looks up `text` as a username, a certificate id or fingerprint, and a token id. Misses are ignored.
async fn owners(browser: &ConsoleSession, tenant: &str, text: &str) -> Vec<CredentialOwner> {
    let mut owners = Vec::new();
    let mut add = |what, tenant, device| owners.push(CredentialOwner { what, tenant, device });
    let name = v1::PasswordName { tenant: tenant.to_owned(), username: text.to_owned() };
    if let Ok(one) = browser.api().show_password(browser.caller(), name).await {
        add(format!("Username {}", one.username), one.tenant, one.device);
    }
    let digits: String = text.chars().filter(|c| *c != ':' && !c.is_whitespace()).collect();
    let by = match (hex::decode(&digits).ok(), digits.len()) {
        (Some(fingerprint), 64) => Selector::Fingerprint(fingerprint.into()),
        (Some(_), 32) => Selector::CertificateId(digits.to_lowercase()),
        _ => return owners,
    };
    if let Ok(one) =
        browser.api().show_certificate(browser.caller(), v1::Selector { selector: Some(by) }).await
    {
        add(format!("Certificate {}", one.id), one.tenant, one.device);
    }
    if digits.len() == 32 {
        let id = v1::ShowTokenRequest { id: digits.to_lowercase() };
        if let Ok(one) = browser.api().show_token(browser.caller(), id).await {
            add(format!("Token {}", one.id), one.tenant, one.device);
        }
    }
    owners
}

/// Returns the sessions with a client identifier.
async fn sessions(browser: &ConsoleSession, client_id: &str) -> Result<SessionList, Problem> {
    if client_id.is_empty() {
        return Ok(SessionList { total: 0, missing: Vec::new(), items: Vec::new() });
    }
    let client_id = client_id.to_owned();
    let message = v1::ListSessionsRequest { client_id, limit: SESSIONS_SHOWN, ..Default::default() };
    Ok(browser.api().list_sessions(browser.caller(), message).await?.into())
}

fn results(
    browser: &ConsoleSession,
    query: &str,
    tenant: &str,
    (devices, owners, sessions): (&[Device], &[CredentialOwner], &SessionList),
) -> HtmlResult {
    let is_empty = devices.is_empty() && owners.is_empty() && sessions.items.is_empty();
    let content = html! {
        @if is_empty {
            (parts::empty(
                "No results. Device names match by case-sensitive prefix; other names must match exactly. \
                 To search another tenant, enter TENANT/NAME.",
                "",
            ))
        }
        @if query.contains('=') {
            p { a href=(link::with("/devices", &[("tenant", tenant), ("label", query)])) { "Devices with the label " (query) } }
        }
        (render_matches(devices, owners))
        @if !sessions.items.is_empty() {
            section {
                h2 { "Connected clients" }
                ul {
                    @for session in &sessions.items {
                        li {
                            (session.client_id) " on " (session.node_name) ", "
                            @match &session.device {
                                Some(device) => (parts::device(&session.tenant, device)),
                                None => "anonymous",
                            }
                        }
                    }
                }
            }
        }
    };
    browser.page(MenuItem::Devices, &format!("Results for “{query}”"), content)
}

fn render_matches(devices: &[Device], owners: &[CredentialOwner]) -> Markup {
    html! {
        @if !owners.is_empty() {
            section {
                h2 { "Credentials" }
                ul { @for owner in owners { li { (owner.what) " of " (parts::device(&owner.tenant, &owner.device)) } } }
            }
        }
        @if !devices.is_empty() {
            section {
                h2 { "Devices" }
                ul { @for device in devices { li { (parts::device(&device.tenant, &device.name)) " " (badge::state(&device.state)) } } }
            }
        }
    }
}

//! Searches for a device, label, credential or client.

use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use revoq_api::AuthenticatedCaller;
use revoq_api::view::{Device, SessionList};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::Deserialize;

use super::layout::{MenuItem, page as render_page};
use super::response::{ConsoleQueryExtractor, HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{Problem, WebConsoleState, link, parts};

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
    State(console): State<WebConsoleState>,
    browser: ConsoleSession,
    ConsoleQueryExtractor(SearchQuery { q }): ConsoleQueryExtractor<SearchQuery>,
) -> Result<Response, Problem> {
    let query = q.trim();
    let (tenant, name) = query.split_once('/').unwrap_or(("", query));
    let tenant = console.tenants(&browser, tenant).await?.current;
    let devices = devices(&console, &browser.caller(), &tenant, name).await?;
    let owners = owners(&console, &browser.caller(), &tenant, name).await;
    let sessions = sessions(&console, &browser.caller(), query).await?;
    let is_alone = owners.is_empty() && sessions.items.is_empty();
    match devices.as_slice() {
        [device] if is_alone || device.name == name => {
            Ok(Redirect::to(&link::device(&device.tenant, &device.name)).into_response())
        }
        _ => Ok(results(&browser, query, &tenant, (&devices, &owners, &sessions)).into_response()),
    }
}

async fn devices(
    console: &WebConsoleState,
    caller: &AuthenticatedCaller,
    tenant: &str,
    name: &str,
) -> Result<Vec<Device>, Problem> {
    let Ok(tenant) = tenant.parse() else { return Ok(Vec::new()) };
    let found = console.api.find_devices(caller, &tenant, name, DEVICES_SHOWN).await?;
    Ok(found.iter().map(|device| Device::from(v1::Device::from(device))).collect())
}

/// Looks up `text` as a username, a certificate id or fingerprint, and a token id. Misses are ignored.
async fn owners(
    console: &WebConsoleState,
    caller: &AuthenticatedCaller,
    tenant: &str,
    text: &str,
) -> Vec<CredentialOwner> {
    let mut owners = Vec::new();
    let name = v1::PasswordName { tenant: tenant.to_owned(), username: text.to_owned() };
    if let Ok(one) = console.api.show_password(caller.clone(), name).await {
        owners.push(CredentialOwner {
            what: format!("Username {}", one.username),
            tenant: one.tenant,
            device: one.device,
        });
    }
    let digits: String = text.chars().filter(|c| *c != ':' && !c.is_whitespace()).collect();
    let bytes = (0..digits.len() / 2).map(|at| digits.get(2 * at..2 * at + 2));
    let bytes: Option<Vec<u8>> = bytes.map(|pair| u8::from_str_radix(pair?, 16).ok()).collect();
    let by = match (bytes, digits.len()) {
        (Some(fingerprint), 64) => Selector::Fingerprint(fingerprint.into()),
        (Some(_), 32) => Selector::CertificateId(digits.to_lowercase()),
        _ => return owners,
    };
    if let Ok(one) = console.api.show_certificate(caller.clone(), v1::Selector { selector: Some(by) }).await {
        owners.push(CredentialOwner {
            what: format!("Certificate {}", one.id),
            tenant: one.tenant,
            device: one.device,
        });
    }
    if digits.len() == 32 {
        let id = v1::ShowTokenRequest { id: digits.to_lowercase() };
        if let Ok(one) = console.api.show_token(caller.clone(), id).await {
            owners.push(CredentialOwner {
                what: format!("Token {}", one.id),
                tenant: one.tenant,
                device: one.device,
            });
        }
    }
    owners
}

/// Returns the sessions with a client identifier.
async fn sessions(
    console: &WebConsoleState,
    caller: &AuthenticatedCaller,
    client_id: &str,
) -> Result<SessionList, Problem> {
    if client_id.is_empty() {
        return Ok(SessionList { total: 0, missing: Vec::new(), items: Vec::new() });
    }
    let client_id = client_id.to_owned();
    let message = v1::ListSessionsRequest { client_id, limit: SESSIONS_SHOWN, ..Default::default() };
    Ok(console.api.list_sessions(caller.clone(), message).await?.into())
}

fn results(
    browser: &ConsoleSession,
    query: &str,
    tenant: &str,
    (devices, owners, sessions): (&[Device], &[CredentialOwner], &SessionList),
) -> HtmlResult {
    let is_empty = devices.is_empty() && owners.is_empty() && sessions.items.is_empty();
    html_response(render_page(
        MenuItem::Devices,
        &format!("Results for “{query}”"),
        browser,
        html! {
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
        },
    ))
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
                ul { @for device in devices { li { (parts::device(&device.tenant, &device.name)) " " (parts::state(&device.state)) } } }
            }
        }
    }
}

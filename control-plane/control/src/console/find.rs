//! Searches for a device, label, credential or client.

use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_view::{Device, SessionList};
use serde::Deserialize;

use super::answer::{Answer, Query, answer};
use super::layout::{Place, page as render_page};
use super::signed_in::SignedIn;
use super::{Console, Problem, link, parts};
use crate::access::Caller;
use crate::api::ask;

const DEVICES: usize = 50;
const SESSIONS: u32 = 50;

#[derive(Deserialize)]
pub(super) struct Sought {
    #[serde(default)]
    q: String,
}

/// The device that owns a matching credential.
struct Owner {
    what: String,
    tenant: String,
    device: String,
}

pub(super) async fn page(
    State(console): State<Console>,
    browser: SignedIn,
    Query(Sought { q }): Query<Sought>,
) -> Result<Response, Problem> {
    let sought = q.trim();
    let (tenant, name) = sought.split_once('/').unwrap_or(("", sought));
    let tenant = console.tenants(&browser, tenant).await?.current;
    let devices = devices(&console, &browser.caller(), &tenant, name).await?;
    let owners = owners(&console, &browser.caller(), &tenant, name).await;
    let sessions = sessions(&console, &browser.caller(), sought).await?;
    let is_alone = owners.is_empty() && sessions.items.is_empty();
    match devices.as_slice() {
        [device] if is_alone || device.name == name => {
            Ok(Redirect::to(&link::device(&device.tenant, &device.name)).into_response())
        }
        _ => Ok(results(&browser, sought, &tenant, (&devices, &owners, &sessions)).into_response()),
    }
}

async fn devices(
    console: &Console,
    caller: &Caller,
    tenant: &str,
    name: &str,
) -> Result<Vec<Device>, Problem> {
    let Ok(tenant) = tenant.parse() else { return Ok(Vec::new()) };
    let found = console.api.operations.find_devices(caller, &tenant, name, DEVICES).await?;
    Ok(found.iter().map(|device| Device::from(v1::Device::from(device))).collect())
}

/// Looks up `text` as a username, a certificate id or fingerprint, and a token id. Misses are ignored.
async fn owners(console: &Console, caller: &Caller, tenant: &str, text: &str) -> Vec<Owner> {
    let mut owners = Vec::new();
    let name = v1::PasswordName { tenant: tenant.to_owned(), username: text.to_owned() };
    let show = |request| v1::passwords_server::Passwords::show(&console.api, request);
    if let Ok(one) = ask(caller.clone(), name, show).await {
        owners.push(Owner {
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
    let show = |request| v1::certificates_server::Certificates::show(&console.api, request);
    if let Ok(one) = ask(caller.clone(), v1::Selector { selector: Some(by) }, show).await {
        owners.push(Owner {
            what: format!("Certificate {}", one.id),
            tenant: one.tenant,
            device: one.device,
        });
    }
    if digits.len() == 32 {
        let show = |request| v1::tokens_server::Tokens::show(&console.api, request);
        let id = v1::ShowTokenRequest { id: digits.to_lowercase() };
        if let Ok(one) = ask(caller.clone(), id, show).await {
            owners.push(Owner { what: format!("Token {}", one.id), tenant: one.tenant, device: one.device });
        }
    }
    owners
}

/// Returns the sessions with a client identifier.
async fn sessions(console: &Console, caller: &Caller, client_id: &str) -> Result<SessionList, Problem> {
    if client_id.is_empty() {
        return Ok(SessionList { total: 0, missing: Vec::new(), items: Vec::new() });
    }
    let client_id = client_id.to_owned();
    let message = v1::ListSessionsRequest { client_id, limit: SESSIONS, ..Default::default() };
    let list = |request| v1::sessions_server::Sessions::list(&console.api, request);
    Ok(ask(caller.clone(), message, list).await?.into())
}

fn results(
    browser: &SignedIn,
    sought: &str,
    tenant: &str,
    (devices, owners, sessions): (&[Device], &[Owner], &SessionList),
) -> Answer {
    let is_empty = devices.is_empty() && owners.is_empty() && sessions.items.is_empty();
    answer(render_page(
        Place::Devices,
        &format!("Results for “{sought}”"),
        browser,
        html! {
            @if is_empty {
                (parts::empty(
                    "No results. Device names match by case-sensitive prefix; other names must match exactly. \
                     To search another tenant, enter TENANT/NAME.",
                    "",
                ))
            }
            @if sought.contains('=') {
                p { a href=(link::with("/devices", &[("tenant", tenant), ("label", sought)])) { "Devices with the label " (sought) } }
            }
            (found(devices, owners))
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

fn found(devices: &[Device], owners: &[Owner]) -> Markup {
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

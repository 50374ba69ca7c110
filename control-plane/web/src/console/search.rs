//! Searches for a device, label, credential or client.

use axum::response::{IntoResponse, Redirect, Response};
use maud::{Html, html};
use revoq_api::view::{AuditEntry, Device, SessionList};
use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{DeviceCredential, DeviceName};
use revoq_proto::v1;
use revoq_proto::v1::SessionOrder;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::ConsoleQueryExtractor;
use super::signed_in::ConsoleSession;
use super::{Problem, audit, link, parts};

const DEVICES_SHOWN: usize = 50;
const CREDENTIALS_SHOWN: usize = 50;
const AUDIT_ENTRIES_SHOWN: usize = 10;
const SESSIONS_SHOWN: usize = 50;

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

struct Matches {
    devices: Vec<Device>,
    /// Those of the devices that await approval.
    pending: Vec<DeviceName>,
    owners: Vec<CredentialOwner>,
    sessions: SessionList,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(SearchQuery { q }): ConsoleQueryExtractor<SearchQuery>,
) -> Result<Response, Problem> {
    let query = q.trim();
    let (tenant, name) = query.split_once('/').unwrap_or(("", query));
    let scope = tenant;
    let tenant = browser.tenant(if scope.is_empty() { browser.selection() } else { scope });
    let devices = devices(&browser, &tenant, name).await?;
    let open =
        |device: &Device| Ok(Redirect::to(&link::device(&device.tenant, &device.name)).into_response());
    let identifier = IdentifierQuery::parse(name);
    let mut owners = identified(&browser, scope, identifier.clone()).await?;
    if let ([device], []) = (devices.as_slice(), owners.as_slice())
        && device.name == name
    {
        return open(device);
    }
    owners.extend(username(&browser, &tenant, name).await);
    let sessions = sessions(&browser, query).await?;
    if let ([device], []) = (devices.as_slice(), owners.as_slice())
        && sessions
            .items
            .iter()
            .all(|one| one.tenant == device.tenant && one.device.as_deref() == Some(device.name.as_str()))
    {
        return open(device);
    }
    let history = history(&browser, identifier.as_ref()).await?;
    let names: Vec<_> = devices.iter().filter_map(|device| device.name.parse().ok()).collect();
    let pending = match names.is_empty() {
        true => names,
        false => super::devices::awaiting_approval(&browser, &tenant, Some(names)).await?,
    };
    let content = results(query, &tenant, &Matches { devices, pending, owners, sessions }, history.as_ref());
    Ok(browser.page(MenuItem::Devices, &format!("Results for “{query}”"), content).into_response())
}

async fn devices(browser: &ConsoleSession, tenant: &str, name: &str) -> Result<Vec<Device>, Problem> {
    let Ok(tenant) = tenant.parse() else { return Ok(Vec::new()) };
    let found = browser.api().find_devices(&browser.caller(), &tenant, name, DEVICES_SHOWN).await?;
    Ok(found.iter().map(|device| Device::from(v1::Device::from(device))).collect())
}

async fn username(browser: &ConsoleSession, tenant: &str, text: &str) -> Option<CredentialOwner> {
    let name = v1::PasswordName { tenant: tenant.to_owned(), username: text.to_owned() };
    let one = browser.api().show_password(browser.caller(), name).await.ok()?;
    Some(CredentialOwner {
        what: format!("Username {}", one.username),
        tenant: one.tenant,
        device: one.device,
    })
}

/// Finds certificates and tokens in the tenant `scope`, or in all visible tenants if it is empty.
async fn identified(
    browser: &ConsoleSession,
    scope: &str,
    query: Option<IdentifierQuery>,
) -> Result<Vec<CredentialOwner>, Problem> {
    let (Some(query), Ok(caller)) = (query, browser.caller_in(scope)) else { return Ok(Vec::new()) };
    let found = browser.api().find_credentials(&caller, query, CREDENTIALS_SHOWN).await?;
    let owners = found.iter().filter_map(|credential| {
        let what = match credential {
            DeviceCredential::Certificate(one) => {
                format!("Certificate {} (serial number {}, issuer {})", one.id, one.serial, one.issuer_text)
            }
            DeviceCredential::Token(one) => format!("Token {}", one.id()),
            _ => return None,
        };
        Some(CredentialOwner {
            what,
            tenant: credential.tenant().to_string(),
            device: credential.device().to_string(),
        })
    });
    Ok(owners.collect())
}

/// Renders the audit entries that mention an identifier. This also finds authorities, administrators, nodes and
/// deleted credentials, whose identifiers the console shows only there.
async fn history(browser: &ConsoleSession, query: Option<&IdentifierQuery>) -> Result<Option<Html>, Problem> {
    let Some(digits) = query.and_then(IdentifierQuery::prefix).map(hex::encode) else { return Ok(None) };
    let found = browser.api().latest_audit(&browser.caller(), 0, AUDIT_ENTRIES_SHOWN, &digits).await?;
    let has_older = found.until > 1;
    let older = link::with("/audit", &[("text", &digits), ("before", &found.until.to_string())]);
    Ok((has_older || !found.entries.is_empty()).then(|| {
        html! {
            section {
                h2 { "Audit log" }
                @if found.entries.is_empty() { p { "No recent entry mentions this identifier." } }
                @else { (audit::entries(browser, found.entries.into_iter().map(AuditEntry::from))) }
                @if has_older { p { a href=(older) { "Search older entries" } } }
            }
        }
    }))
}

/// Returns the sessions whose client identifier, device or address contains `text`.
async fn sessions(browser: &ConsoleSession, text: &str) -> Result<SessionList, Problem> {
    if text.is_empty() {
        return Ok(SessionList { total: 0, missing: Vec::new(), items: Vec::new() });
    }
    let found = browser.api().search_clients(&browser.caller(), text, SessionOrder::Client, "").await?;
    let sessions = found.clients.into_iter().take(SESSIONS_SHOWN).map(|(session, _)| session).collect();
    Ok(v1::ListSessionsResponse {
        sessions,
        total: found.total,
        missing: found.missing,
        ..Default::default()
    }
    .into())
}

fn results(
    query: &str,
    tenant: &str,
    Matches { devices, pending, owners, sessions }: &Matches,
    history: Option<&Html>,
) -> Html {
    let is_empty = devices.is_empty() && owners.is_empty() && sessions.items.is_empty();
    let name = query.split_once('/').map_or(query, |(_, name)| name);
    let list = |path: &str, text: &str| link::with(path, &[("tenant", tenant), ("text", text)]);
    html! {
        @if is_empty && history.is_some() { p { "No device, credential or client matches." } }
        @else if is_empty {
            (parts::empty(
                "No results. Enter part of a device name, or of a connected client's identifier or address. You can \
                 also enter a username, a serial number, or at least 8 digits of an id or fingerprint. For another \
                 tenant, enter TENANT/NAME.",
                "",
            ))
        }
        @if query.contains('=') && owners.is_empty() {
            p { a href=(link::with("/devices", &[("tenant", tenant), ("label", query)])) { "Devices with the label " (query) } }
        }
        (parts::missing_nodes(&sessions.missing))
        (render_matches(devices, pending, owners, &list("/devices", name)))
        @if !sessions.items.is_empty() {
            section {
                h2 { "Connected clients" }
                ul {
                    @for session in &sessions.items {
                        li {
                            (parts::client(&session.tenant, &session.client_id))
                            " from " (session.address) " on " (session.node_name) ", "
                            @match &session.device {
                                Some(device) => (parts::device_with_tenant(&session.tenant, device)),
                                None => "anonymous",
                            }
                        }
                    }
                }
                @if sessions.total > sessions.items.len() as u64 { p { a href=(list("/clients", query)) { "All matching clients" } } }
            }
        }
        @if let Some(history) = history { (history) }
    }
}

fn render_matches(
    devices: &[Device],
    pending: &[DeviceName],
    owners: &[CredentialOwner],
    all_devices: &str,
) -> Html {
    html! {
        @if !owners.is_empty() {
            section {
                h2 { "Credentials" }
                ul { @for owner in owners { li { (parts::device_with_tenant(&owner.tenant, &owner.device)) ": " (owner.what) } } }
                @if owners.len() >= CREDENTIALS_SHOWN { p .hint { "Showing the first matches. A fingerprint identifies a single certificate." } }
            }
        }
        @if !devices.is_empty() {
            section {
                h2 { "Devices" }
                ul { @for device in devices { li { (parts::device_with_tenant(&device.tenant, &device.name)) " " (super::devices::state(device, pending)) } } }
                p { a href=(all_devices) { "All matching devices" } }
            }
        }
    }
}

//! The device page: connection status, credentials and actions.

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use revoq_api::view::{CredentialExplanation, Device, DeviceDetails, Refusal, SessionList, Timestamp};
use revoq_api::{ApiError, AuthenticatedCaller, has_role};
use revoq_credentials::Role;
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;

use super::connection_status::explain_status;
use super::layout::{MenuItem, page as render_page};
use super::response::{ConsolePathExtractor, HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{Problem, WebConsoleState, change, link, live, parts};

const SESSIONS_SHOWN: u32 = 20;
/// The number of refusals fetched per broker node, across all devices of the tenant.
const REFUSALS_FETCHED: u32 = 500;
const REFUSALS_SHOWN: usize = 5;

pub(super) async fn page(
    State(console): State<WebConsoleState>,
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    let now = device(&console, &browser.caller(), (&tenant, &name), live::INITIAL_RENDER_TIMEOUT).await?;
    let follow = format!("/live{}", link::device(&tenant, &name));
    html_response(render_page(MenuItem::Devices, &name, &browser, html! { div data-live=(follow) { (now) } }))
}

pub(super) async fn live(
    State(console): State<WebConsoleState>,
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> Response {
    let (caller, of) = (browser.caller(), console.clone());
    live::stream_fragment(console, browser, move || {
        let (caller, console, tenant, name) = (caller.clone(), of.clone(), tenant.clone(), name.clone());
        async move { Ok((device(&console, &caller, (&tenant, &name), live::NO_TIMEOUT).await?, true)) }
    })
}

async fn device(
    console: &WebConsoleState,
    caller: &AuthenticatedCaller,
    (tenant, name): (&str, &str),
    timeout: Duration,
) -> Result<Markup, Problem> {
    let named = v1::DeviceName { tenant: tenant.to_owned(), name: name.to_owned() };
    let found = console.api.show_device(caller.clone(), named.clone()).await?;
    let Some(device) = DeviceDetails::new(found) else {
        return Err(Problem::new(axum::http::StatusCode::NOT_FOUND, "There is no such device."));
    };
    let selector = Some(v1::Selector { selector: Some(Selector::Device(named)) });
    let message = v1::ListSessionsRequest { selector, limit: SESSIONS_SHOWN, ..Default::default() };
    let scoped = caller.clone().limited_to(tenant.parse().ok());
    let (sessions, refused) = tokio::join!(
        live::with_timeout(timeout, console.api.list_sessions(caller.clone(), message)),
        live::with_timeout(
            timeout,
            console.api.list_refusals(scoped, v1::ListRefusalsRequest { limit: REFUSALS_FETCHED })
        ),
    );
    let sessions = sessions?.map(SessionList::from);
    let is_its = |refusal: &v1::Refusal| refusal.tenant == tenant && refusal.device == name;
    let refused = refused?.map(|all| all.refusals).unwrap_or_default().into_iter().filter(is_its);
    let refused: Vec<_> = refused.take(REFUSALS_SHOWN).map(Refusal::from).collect();
    let now = console.api.now();
    let asked = || (false, "Checking the connection status …".to_owned());
    let (of, named) = (tenant.parse().map_err(ApiError::from)?, name.parse().map_err(ApiError::from)?);
    let verdicts = console.api.device_verdicts(caller, of, named).await?;
    let why = |sessions| explain_status((&device.device.state, &verdicts), sessions, refused.first(), now);
    let (is_connected, sentence) = sessions.as_ref().map_or_else(asked, why);
    Ok(html! {
        p .why .on[is_connected] role="status" { (sentence) }
        @if has_role(caller, Role::Operator) { (actions(&device.device)) }
        (about(&device.device))
        (credentials(&device))
        (checks(console, caller, &device).await?)
        @if let Some(sessions) = &sessions { (connected(sessions)) }
        @if !refused.is_empty() { (refusals(&refused)) }
    })
}

fn actions(device: &Device) -> Markup {
    let change = |transition| change::preview_url(transition, "device", &device.tenant, &device.name);
    html! {
        p .actions {
            @if device.state == "active" {
                a .button .danger #stop href=(change("suspend")) { "Suspend this device" }
                a .button href=(change("revoke")) { "Revoke permanently" }
            } @else if device.state == "suspended" {
                a .button #start href=(change("reactivate")) { "Reactivate this device" }
                a .button href=(change("revoke")) { "Revoke permanently" }
            }
            a .button href=(link::with("/issue", &[("tenant", &device.tenant), ("device", &device.name)])) {
                "Issue a certificate"
            }
            a .button href={ "/values/" (link::escaped(&device.tenant)) "/" (link::escaped(&device.name)) } { "Live data" }
        }
    }
}

fn about(device: &Device) -> Markup {
    let labels = device.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>();
    let mut facts = vec![("State", parts::state(&device.state)), ("Tenant", html! { (device.tenant) })];
    if !labels.is_empty() {
        facts.push(("Labels", html! { (labels.join(", ")) }));
    }
    if let Some(authority) = &device.made_by {
        facts.push(("Registered by", html! { "authority " (authority) ", at its first connection" }));
    }
    facts.push(("Created", parts::time(device.created)));
    parts::facts(&facts)
}

/// Renders certificates, passwords and tokens in one table.
fn credentials(device: &DeviceDetails) -> Markup {
    let tenant = &device.device.tenant;
    let row =
        |kind: &str, name: &str, (own, above): (&str, Option<&String>), [used, ends]: [Timestamp; 2]| {
            let address = |transition| change::preview_url(transition, kind, tenant, name);
            let change = html! {
                @match own {
                    "active" | "inactive" => a href=(address("suspend")) { "Suspend" },
                    "suspended" => a href=(address("reactivate")) { "Reactivate" },
                    _ => {},
                }
                @if !["revoked", "deleted"].contains(&own) { " " a href=(address("revoke")) { "Revoke" } }
            };
            let state = html! { (parts::state(own)) @if let Some(above) = above { " denied by " (above) } };
            [parts::cell(kind), parts::cell(name), state, parts::time(used), parts::time(ends), change]
        };
    let certificates = device.all_certificates.iter().map(|one| {
        row("certificate", &one.id, (&one.state, one.denied_by.as_ref()), [one.last_used, one.not_after])
    });
    let passwords = device.passwords.iter().map(|one| {
        let times = [one.last_used, Timestamp::default()];
        row("password", &one.username, (&one.state, one.denied_by.as_ref()), times)
    });
    let tokens = device.tokens.iter().map(|one| {
        row("token", &one.id, (&one.state, one.denied_by.as_ref()), [one.last_used, one.not_after])
    });
    let rows = certificates.chain(passwords).chain(tokens);
    let is_empty =
        device.all_certificates.is_empty() && device.passwords.is_empty() && device.tokens.is_empty();
    html! {
        section {
            h2 { "Credentials" }
            @if is_empty { (parts::empty("This device has no credentials yet.", "")) }
            @else { (parts::table("Credentials", ["Kind", "Name", "State", "Last used", "Valid until", "Change"], rows)) }
        }
    }
}

/// Renders a broker node's checks for the most recently used certificate.
async fn checks(
    console: &WebConsoleState,
    caller: &AuthenticatedCaller,
    device: &DeviceDetails,
) -> Result<Markup, Problem> {
    let Some(latest) = device.all_certificates.iter().max_by_key(|one| (one.last_used, one.issued)) else {
        return Ok(html! {});
    };
    let selector = v1::Selector { selector: Some(Selector::CertificateId(latest.id.clone())) };
    let explained =
        CredentialExplanation::from(console.api.explain_certificate(caller.clone(), selector).await?);
    let rows = explained.checks.iter().map(|check| {
        let passed = parts::state(if check.passed { "ok" } else { "refused" });
        [parts::short(&check.subject), parts::cell(&check.finding), passed]
    });
    Ok(html! {
        section {
            h2 { "Would certificate " (parts::short(&latest.id)) " be accepted?" }
            (parts::table("Checks", ["Check", "Finding", "Result"], rows))
        }
    })
}

fn connected(sessions: &SessionList) -> Markup {
    let rows = sessions.items.iter().map(|session| {
        let protocol = html! { "MQTT " (session.protocol) ", " (session.transport) };
        let (node, address) = (parts::cell(&session.node_name), parts::cell(&session.address));
        [parts::cell(&session.client_id), node, address, protocol, parts::time(session.connected)]
    });
    html! {
        @if !sessions.items.is_empty() {
            section {
                h2 { "Sessions" }
                (parts::table("Sessions", ["Client", "Broker node", "Address", "Protocol", "Connected since"], rows))
            }
        }
        @if !sessions.missing.is_empty() {
            p .warning { "These broker nodes did not respond and may have more sessions of this device: " (sessions.missing.join(", ")) "." }
        }
    }
}

fn refusals(refused: &[Refusal]) -> Markup {
    let rows = refused.iter().map(|refusal| {
        let (node, address) = (parts::cell(&refusal.node_name), parts::cell(&refusal.address));
        [parts::time(refusal.time), parts::cell(&refusal.cause), node, address]
    });
    html! {
        section {
            h2 { "Recent refusals" }
            (parts::table("Recent refusals", ["Time", "Cause", "Broker node", "Address"], rows))
        }
    }
}

//! The device page: connection status, credentials and actions.

use std::time::Duration;

use axum::response::Response;
use maud::{Markup, html};
use revoq_api::view::{
    CredentialExplanation, Device, DeviceDetails, Refusal, Reported, SessionList, Timestamp,
};
use revoq_api::{ApiError, has_role};
use revoq_credentials::{Role, State};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;

use super::badge::Tone;
use super::change::CredentialTransitionKind::{Reactivate, Revoke, Suspend};
use super::change::TransitionTargetKind::{self, Certificate, Password, Token};
use super::connection_status::explain_status;
use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, link, live, parts};

const SESSIONS_SHOWN: u32 = 20;
/// The number of refusals fetched per broker node, across all devices of the tenant.
const REFUSALS_FETCHED: u32 = 500;
const REFUSALS_SHOWN: usize = 5;

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    let now = device(&browser, (&tenant, &name), live::INITIAL_RENDER_TIMEOUT).await?;
    let follow = format!("/live{}", link::device(&tenant, &name));
    browser.page(MenuItem::Devices, &name, html! { div data-live=(follow) { (now) } })
}

pub(super) async fn live(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> Response {
    live::stream_fragment(browser, move |browser| {
        let (tenant, name) = (tenant.clone(), name.clone());
        async move { Ok((device(&browser, (&tenant, &name), live::NO_TIMEOUT).await?, true)) }
    })
}

async fn device(
    browser: &ConsoleSession,
    (tenant, name): (&str, &str),
    timeout: Duration,
) -> Result<Markup, Problem> {
    let named = v1::DeviceName { tenant: tenant.to_owned(), name: name.to_owned() };
    let found = browser.api().show_device(browser.caller(), named.clone()).await?;
    let Some(device) = DeviceDetails::new(found) else {
        return Err(Problem::new(axum::http::StatusCode::NOT_FOUND, "There is no such device."));
    };
    let selector = Some(v1::Selector { selector: Some(Selector::Device(named)) });
    let message = v1::ListSessionsRequest { selector, limit: SESSIONS_SHOWN, ..Default::default() };
    let scoped = browser.caller().limited_to(tenant.parse().ok());
    let (sessions, refused) = tokio::join!(
        live::with_timeout(timeout, browser.api().list_sessions(browser.caller(), message)),
        live::with_timeout(
            timeout,
            browser.api().list_refusals(scoped, v1::ListRefusalsRequest { limit: REFUSALS_FETCHED })
        ),
    );
    let sessions = sessions?.map(SessionList::from);
    let is_its = |refusal: &v1::Refusal| refusal.tenant == tenant && refusal.device == name;
    let refused = refused?.map(|all| all.refusals).unwrap_or_default().into_iter().filter(is_its);
    let refused: Vec<_> = refused.take(REFUSALS_SHOWN).map(Refusal::from).collect();
    let now = browser.api().now();
    let asked = || (false, "Checking the connection status …".to_owned());
    let (of, named) = (tenant.parse().map_err(ApiError::from)?, name.parse().map_err(ApiError::from)?);
    let verdicts = browser.api().device_verdicts(&browser.caller(), of, named).await?;
    let why = |sessions| explain_status((&device.device.state, &verdicts), sessions, refused.first(), now);
    let (is_connected, sentence) = sessions.as_ref().map_or_else(asked, why);
    Ok(html! {
        p .why .on[is_connected] role="status" { (sentence) }
        @if has_role(&browser.caller(), Role::Operator) { (actions(&device.device)) }
        (about(&device.device))
        (credentials(&device))
        (checks(browser, &device).await?)
        @if let Some(sessions) = &sessions { (connected(sessions)) }
        @if !refused.is_empty() { (refusals(&refused)) }
    })
}

fn actions(device: &Device) -> Markup {
    let change =
        |transition| TransitionTargetKind::Device.preview_url(transition, &device.tenant, &device.name);
    html! {
        p .actions {
            @if device.state == State::Active {
                a .button .danger #stop href=(change(Suspend)) { "Suspend this device" }
                a .button href=(change(Revoke)) { "Revoke permanently" }
            } @else if device.state == State::Suspended {
                a .button #start href=(change(Reactivate)) { "Reactivate this device" }
                a .button href=(change(Revoke)) { "Revoke permanently" }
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
    let mut facts = vec![("State", badge::state(&device.state)), ("Tenant", html! { (device.tenant) })];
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
        |kind: TransitionTargetKind, name: &str, own: &Reported<State>, above: Option<&String>, times| {
            let [used, ends]: [Timestamp; 2] = times;
            let is_final = matches!(own, Reported::Known(State::Revoked | State::Deleted));
            let change = html! {
                (kind.suspension_link(own, tenant, name))
                @if !is_final { " " a href=(kind.preview_url(Revoke, tenant, name)) { "Revoke" } }
            };
            let state = html! { (badge::state(own)) @if let Some(above) = above { " denied by " (above) } };
            [html! { (kind) }, parts::cell(name), state, parts::time(used), parts::time(ends), change]
        };
    let certificates = device.all_certificates.iter().map(|one| {
        row(Certificate, &one.id, &one.state, one.denied_by.as_ref(), [one.last_used, one.not_after])
    });
    let passwords = device.passwords.iter().map(|one| {
        let times = [one.last_used, Timestamp::default()];
        row(Password, &one.username, &one.state, one.denied_by.as_ref(), times)
    });
    let tokens = device
        .tokens
        .iter()
        .map(|one| row(Token, &one.id, &one.state, one.denied_by.as_ref(), [one.last_used, one.not_after]));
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
async fn checks(browser: &ConsoleSession, device: &DeviceDetails) -> Result<Markup, Problem> {
    let Some(latest) = device.all_certificates.iter().max_by_key(|one| (one.last_used, one.issued)) else {
        return Ok(html! {});
    };
    let selector = v1::Selector { selector: Some(Selector::CertificateId(latest.id.clone())) };
    let explained =
        CredentialExplanation::from(browser.api().explain_certificate(browser.caller(), selector).await?);
    let rows = explained.checks.iter().map(|check| {
        let passed =
            if check.passed { badge::word(Tone::Good, "ok") } else { badge::word(Tone::Bad, "refused") };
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

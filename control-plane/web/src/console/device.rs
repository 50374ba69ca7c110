//! The device page: diagnosis, credentials and actions.

use std::time::Duration;

use axum::response::Response;
use maud::{Html, html};
use revoq_api::view::{CredentialExplanation, Device, DeviceDetails, Reported, Timestamp};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::{AdmissionVerdict, DeviceCredential, PolicyName, State};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;

use super::badge::Tone;
use super::change::CredentialTransitionKind::{Delete, Reactivate, Revoke, Suspend};
use super::change::TransitionTargetKind::{self, Certificate, Password, Token};
use super::credentials::last_used_hint;
use super::layout::MenuItem;
use super::response::{ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, diagnosis, labels, link, live, parts, selection};

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    let now = device(&browser, &tenant, &name, live::INITIAL_RENDER_TIMEOUT).await?;
    let follow = format!("/live{}", link::device(&tenant, &name));
    browser.page(MenuItem::Devices, &name, html! { div data-live=(follow) { (now) } })
}

pub(super) async fn live(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> Response {
    live::stream_fragment(browser, move |browser| {
        let tenant = tenant.clone();
        let name = name.clone();
        async move { Ok((device(&browser, &tenant, &name, live::NO_TIMEOUT).await?, true)) }
    })
}

async fn device(
    browser: &ConsoleSession,
    tenant: &str,
    name: &str,
    timeout: Duration,
) -> Result<Html, Problem> {
    let named = v1::DeviceName { tenant: tenant.to_owned(), name: name.to_owned() };
    let found = browser.api().show_device(browser.caller(), named).await?;
    let pending = selection::awaiting_approval(browser, &found.certificates).await.unwrap_or_default();
    let Some(device) = DeviceDetails::new(found) else {
        return Err(Problem::new(axum::http::StatusCode::NOT_FOUND, "There is no such device."));
    };
    let request =
        v1::DiagnoseRequest { tenant: tenant.to_owned(), device: name.to_owned(), ..Default::default() };
    let (summary, details) =
        match live::with_timeout(timeout, browser.api().diagnose(browser.caller(), request)).await {
            Ok(Some(found)) => (diagnosis::summary(browser, &found), diagnosis::details(browser, &found)),
            Ok(None) => {
                let pending = html! { p .why role="status" { "Checking the connection status …" } };
                (pending, Html::default())
            }
            // A failed diagnosis must not hide the button that suspends the device.
            Err(problem) => (problem.render_fragment(), Html::default()),
        };
    let of = tenant.parse().map_err(ApiError::from)?;
    let named = name.parse().map_err(ApiError::from)?;
    let verdicts = browser.api().device_verdicts(&browser.caller(), of, named).await?;
    Ok(html! {
        (summary)
        (actions(browser, &device.device, !pending.is_empty()))
        (about(&device.device, !pending.is_empty()))
        (details)
        (credentials(browser, &device, &verdicts, &pending))
        (checks(browser, &device).await?)
    })
}

fn actions(browser: &ConsoleSession, device: &Device, awaits_approval: bool) -> Html {
    let Device { tenant, name, state, .. } = device;
    let change = |transition| TransitionTargetKind::Device.preview_url(transition, tenant, name);
    let may_change = TransitionTargetKind::Device.is_changeable_by(browser);
    html! {
        p #device-actions .actions {
            @if may_change && awaits_approval { a .button .primary href=(selection::approval_url(tenant, name)) { "Approve this device" } }
            @if browser.may(AdminAction::Follow) { a .button href=(link::about_device("values", tenant, name)) { "Live data" } }
            (super::messages::device_links(browser, tenant, name))
            @if browser.may(AdminAction::Trace) { a .button href=(link::trace(tenant, "device", name)) { "Live trace" } }
            @if browser.may(AdminAction::SetLabels) { a .button href=(link::about_device("labels", tenant, name)) { "Edit labels" } }
            @if browser.may(AdminAction::ApplyPolicy) { a .button href=(limit_url(tenant, name)) { "Limit this device" } }
        }
        p #device-changes .actions {
            @if may_change && *state == State::Active {
                a .button #stop href=(change(Suspend)) { "Suspend this device" }
                a .button .danger #revoke href=(change(Revoke)) { "Revoke permanently" }
            } @else if may_change && *state == State::Suspended {
                a .button #start href=(change(Reactivate)) { "Reactivate this device" }
                a .button .danger #revoke href=(change(Revoke)) { "Revoke permanently" }
            }
            @if may_change { a .button .permanent #delete href=(change(Delete)) { "Delete this device" } }
        }
    }
}

/// Returns the URL of the policy editor, with a draft that limits one device.
fn limit_url(tenant: &str, device: &str) -> String {
    let name = format!("limit-{device}");
    let name = if name.parse::<PolicyName>().is_ok() { name.as_str() } else { "" };
    let text = "limit messages 10/s\n";
    link::with(
        "/policy",
        &[("tenant", tenant), ("name", name), ("clients", "device"), ("target", device), ("text", text)],
    )
}

fn credential_actions(browser: &ConsoleSession, Device { tenant, name, .. }: &Device) -> Html {
    let issue = link::with("/issue", &[("tenant", tenant), ("device", name)]);
    let all = [
        (AdminAction::CreateToken, link::about_device("token", tenant, name), "Add an access token"),
        (AdminAction::SetPassword, link::about_device("password", tenant, name), "Set a password"),
        (AdminAction::IssueCertificate, issue, "Issue a certificate"),
        (
            AdminAction::RegisterCertificate,
            link::about_device("register", tenant, name),
            "Register its own certificate",
        ),
    ];
    html! { p .actions { @for (action, url, text) in all { @if browser.may(action) { a .button href=(url) { (text) } } } } }
}

fn about(device: &Device, awaits_approval: bool) -> Html {
    let is_pending = awaits_approval && device.state == State::Active;
    let state = if is_pending { badge::awaiting_approval() } else { badge::state(&device.state) };
    let mut facts = vec![("State", state), ("Tenant", html! { (device.tenant) })];
    if !device.labels.is_empty() {
        facts.push(("Labels", labels::links(device)));
    }
    if let Some(authority) = &device.made_by {
        facts.push(("Registered by", html! { "authority " (authority) ", at its first connection" }));
    }
    facts.push(("Created", parts::time(device.created)));
    parts::facts(&facts)
}

/// Renders certificates, passwords and tokens in one table.
fn credentials(
    browser: &ConsoleSession,
    device: &DeviceDetails,
    verdicts: &[(DeviceCredential, AdmissionVerdict)],
    pending: &[String],
) -> Html {
    let tenant = &device.device.tenant;
    let row = |kind: TransitionTargetKind, name: &str, own: &Reported<State>, state: Html, times| {
        let [used, ends]: [Timestamp; 2] = times;
        let is_final = matches!(own, Reported::Known(State::Revoked | State::Deleted));
        let change = html! {
            @if kind == Certificate && pending.iter().any(|id| id == name) {
                (selection::approval_link(browser, tenant, &device.device.name))
            } @else { (kind.suspension_link(browser, own, tenant, name)) }
            @if !is_final && kind.is_changeable_by(browser) { " " a .permanent href=(kind.preview_url(Revoke, tenant, name)) { "Revoke" } }
        };
        let time = |time: Timestamp| if time.0.is_some() { parts::time(time) } else { parts::cell("never") };
        [html! { (kind) }, parts::cell(name), state, time(used), time(ends), change]
    };
    let certificates = device.all_certificates.iter().map(|one| {
        let state = badge::credential(&one.state, one.effective_state.as_ref(), one.denied_by.as_deref());
        let state = if pending.contains(&one.id) { badge::awaiting_approval() } else { state };
        row(Certificate, &one.id, &one.state, state, [one.last_used, one.not_after])
    });
    let passwords = device.passwords.iter().map(|one| {
        let state = badge::credential(&one.state, one.effective_state.as_ref(), one.denied_by.as_deref());
        row(Password, &one.username, &one.state, state, [one.last_used, Timestamp::default()])
    });
    let tokens = device.tokens.iter().map(|one| {
        let state = badge::credential(&one.state, one.effective_state.as_ref(), one.denied_by.as_deref());
        row(Token, &one.id, &one.state, state, [one.last_used, one.not_after])
    });
    let rows = certificates.chain(passwords).chain(tokens);
    let heads = ["Kind", "Name", "State", "Last used", "Expires", "Change"];
    let is_empty =
        device.all_certificates.is_empty() && device.passwords.is_empty() && device.tokens.is_empty();
    html! {
        section #credentials {
            h2 { "Credentials" }
            @if is_empty { (parts::empty("This device has no certificate, password or token.", "")) }
            @else { (parts::table("Credentials", heads, rows)) (last_used_hint()) }
            @for (credential, _) in verdicts { (jwt_use(credential)) }
            @if device.device.state == State::Active { (credential_actions(browser, &device.device)) }
        }
    }
}

/// JWTs are not stored, so they have no row in the table.
fn jwt_use(credential: &DeviceCredential) -> Html {
    let DeviceCredential::Jwt(identity) = credential else { return html! {} };
    let used = Timestamp(identity.last_used.or(identity.first_used));
    let issuers = link::with("/jwt-issuers", &[("tenant", identity.tenant.as_str())]);
    html! { @if used.0.is_some() { p { "It last authenticated with a " a href=(issuers) { "JWT" } " at " (parts::time(used)) "." } } }
}

/// Renders a broker node's checks for the most recently used certificate.
async fn checks(browser: &ConsoleSession, device: &DeviceDetails) -> Result<Html, Problem> {
    let Some(latest) = device.all_certificates.iter().max_by_key(|one| (one.last_used, one.issued)) else {
        return Ok(html! {});
    };
    let selector = v1::Selector { selector: Some(Selector::CertificateId(latest.id.clone())) };
    let explained =
        CredentialExplanation::from(browser.api().explain_certificate(browser.caller(), selector).await?);
    let rows = explained.checks.iter().map(|check| {
        let passed =
            if check.passed { badge::word(Tone::Good, "ok") } else { badge::word(Tone::Bad, "refused") };
        [parts::short(&check.subject), parts::short(&check.finding), passed]
    });
    Ok(html! {
        section {
            h2 { "Would certificate " (parts::short(&latest.id)) " be accepted?" }
            (parts::table("Checks", ["Check", "Finding", "Result"], rows))
        }
    })
}

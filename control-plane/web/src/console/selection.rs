//! Suspends, reactivates, approves or labels several devices, after a dry run.
//!
//! An approval or a label is a change of its own for each device. A fence covers every earlier revision, so that of the last change covers all.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::AWAITS_APPROVAL;
use revoq_proto::v1;
use revoq_proto::v1::change_suspensions_request::Action as SuspensionsAction;
use revoq_proto::v1::selector::Selector;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::suspensions::SuspensionsChange;
use super::{Problem, devices, fence, labels, link, parts, remedy};

const DEVICES_MAX: usize = 1_000;
/// The dry run skips the remaining devices after this time.
const DRY_RUN_TIME: Duration = Duration::from_secs(10);

/// The fields of a form, in which a name may be repeated.
type Fields = Vec<(String, String)>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Suspend,
    Reactivate,
    Approve,
    Label,
}

impl Action {
    const ALL: [Action; 4] = [Self::Suspend, Self::Reactivate, Self::Approve, Self::Label];

    fn verb(self) -> &'static str {
        match self {
            Self::Suspend => "Suspend",
            Self::Reactivate => "Reactivate",
            Self::Approve => "Approve",
            Self::Label => "Label",
        }
    }
}

struct Selection {
    tenant: String,
    action: Action,
    devices: BTreeSet<String>,
    /// The query of a list, all of whose devices are selected instead.
    matching: Option<String>,
    /// The certificates that the dry run listed. No other is approved.
    certificates: BTreeSet<String>,
    label: String,
    comment: String,
    /// Identifies the devices that the dry run matched.
    previewed: String,
}

/// The effect of a change on one device.
#[derive(Default)]
struct Effect {
    text: String,
    /// The certificates that await approval.
    certificates: Vec<String>,
    /// 0 if there is nothing to wait for.
    revision: u64,
    warnings: Vec<String>,
}

impl Selection {
    fn parse(fields: &[(String, String)]) -> Result<Selection, Problem> {
        let all = |wanted: &str| -> BTreeSet<String> {
            fields
                .iter()
                .filter(|(name, _)| name == wanted)
                .map(|(_, value)| value.trim().to_owned())
                .collect()
        };
        let one = |wanted: &str| all(wanted).pop_first().unwrap_or_default();
        let invalid = |text: &str| Problem::new(StatusCode::BAD_REQUEST, text);
        let action = Action::ALL.into_iter().find(|action| action.verb() == one("verb"));
        let action = action.ok_or_else(|| invalid("Select an action."))?;
        let devices = all("device");
        let label = one("label");
        if action == Action::Label && labels::parse(&label)?.len() != 1 {
            return Err(invalid("Enter one label as key=value."));
        }
        let tenant = one("tenant");
        let certificates = all("certificate");
        let comment = one("comment");
        let matching = all("matching").pop_first();
        let previewed = one("previewed");
        let selection =
            Selection { tenant, action, devices, matching, certificates, label, comment, previewed };
        selection.check_count().map(|()| selection)
    }

    fn authorize(&self, browser: &ConsoleSession) -> Result<(), Problem> {
        browser.require(if self.action == Action::Label {
            AdminAction::SetLabels
        } else {
            AdminAction::Transition
        })
    }

    /// Returns the change if it is a suspension or reactivation.
    fn as_one_change(&self) -> Result<Option<SuspensionsChange<'_>>, Problem> {
        let names = v1::DeviceFilter { names: self.devices.iter().cloned().collect(), ..Default::default() };
        let filter = self.matching.as_deref().map_or(Ok(names), devices::filter)?;
        let action = match self.action {
            Action::Suspend => SuspensionsAction::Suspend(filter),
            Action::Reactivate => SuspensionsAction::Reactivate(filter),
            Action::Approve | Action::Label => return Ok(None),
        };
        Ok(Some(SuspensionsChange {
            tenant: &self.tenant,
            action,
            comment: &self.comment,
            previewed: &self.previewed,
        }))
    }

    /// Replaces the filter with its devices, for an action that changes them one by one.
    async fn list_matching(&mut self, browser: &ConsoleSession) -> Result<(), Problem> {
        if let Some(link) = self.matching.take() {
            self.devices = devices::names(browser, &self.tenant, &link, DEVICES_MAX).await?;
        }
        self.check_count()
    }

    fn check_count(&self) -> Result<(), Problem> {
        if self.matching.is_some() || (1..=DEVICES_MAX).contains(&self.devices.len()) {
            return Ok(());
        }
        Err(Problem::new(StatusCode::BAD_REQUEST, format!("Select between 1 and {DEVICES_MAX} devices.")))
    }

    /// Approves or labels one device.
    async fn change(&self, browser: &ConsoleSession, name: &str, dry_run: bool) -> Result<Effect, Problem> {
        let device = v1::DeviceName { tenant: self.tenant.clone(), name: name.to_owned() };
        match self.action {
            Action::Approve => self.approve(browser, device, dry_run).await,
            _ => self.set_label(browser, device, dry_run).await,
        }
    }

    async fn approve(
        &self,
        browser: &ConsoleSession,
        device: v1::DeviceName,
        dry_run: bool,
    ) -> Result<Effect, Problem> {
        let found = browser.api().show_device(browser.caller(), device).await?;
        let certificates = awaiting_approval(browser, &found.certificates).await?;
        let mut revision = 0;
        for id in &certificates {
            if !dry_run && self.certificates.contains(id) {
                let request = v1::TransitionRequest {
                    transition: v1::Transition::Reactivate.into(),
                    selector: Some(v1::Selector { selector: Some(Selector::CertificateId(id.clone())) }),
                    comment: self.comment.clone(),
                    ..Default::default()
                };
                revision =
                    browser.api().ensure_state(browser.caller_in(&self.tenant)?, request).await?.revision;
            }
        }
        let text = if certificates.is_empty() {
            "no certificate awaits approval".to_owned()
        } else {
            format!("will be accepted: certificate {}", certificates.join(", "))
        };
        Ok(Effect { text, certificates, revision, ..Effect::default() })
    }

    async fn set_label(
        &self,
        browser: &ConsoleSession,
        device: v1::DeviceName,
        dry_run: bool,
    ) -> Result<Effect, Problem> {
        let label = labels::parse_one(&self.label);
        if !dry_run {
            let v1::DeviceName { tenant, name } = device;
            let request = v1::SetLabelsRequest { tenant, name, set: vec![label], remove: Vec::new() };
            let done = browser.api().set_labels(browser.caller(), request).await?;
            return Ok(Effect { revision: done.revision, warnings: done.warnings, ..Effect::default() });
        }
        let found = browser.api().show_device(browser.caller(), device).await?.device.unwrap_or_default();
        let text = match found.labels.iter().find(|old| old.key == label.key) {
            Some(old) if *old == label => "already has the label".to_owned(),
            Some(old) => format!("{} will replace {}={}", self.label, old.key, old.value),
            None => format!("will get the label {}", self.label),
        };
        Ok(Effect { text, ..Effect::default() })
    }

    /// Renders the form that makes exactly the change of the dry run.
    fn confirmation(&self, previewed: &str) -> Html {
        html! {
            form .decide method="post" action="/selection/apply" {
                input type="hidden" name="tenant" value=(self.tenant);
                input type="hidden" name="verb" value=(self.action.verb());
                input type="hidden" name="label" value=(self.label);
                input type="hidden" name="previewed" value=(previewed);
                @if let Some(link) = &self.matching { input type="hidden" name="matching" value=(link); }
                @for name in &self.devices { input type="hidden" name="device" value=(name); }
                @for id in &self.certificates { input type="hidden" name="certificate" value=(id); }
                @if self.action != Action::Label { label { "Comment for the audit log" input name="comment" maxlength="200"; } }
                (parts::submit(self.action.verb(), false, &link::in_tenant("/devices", &self.tenant)))
            }
        }
    }
}

/// Returns the IDs of the certificates that only lack an approval. A suspension by an administrator does not count.
pub(super) async fn awaiting_approval(
    browser: &ConsoleSession,
    certificates: &[v1::Certificate],
) -> Result<Vec<String>, Problem> {
    let mut ids = Vec::new();
    for certificate in certificates {
        if certificate.state() != v1::State::Suspended || certificate.first_used_ms != 0 {
            continue;
        }
        let selector = v1::Selector { selector: Some(Selector::CertificateId(certificate.id.clone())) };
        let checks = browser.api().explain_certificate(browser.caller(), selector).await?.checks;
        if checks.iter().find(|check| !check.passed).is_some_and(|check| check.finding == AWAITS_APPROVAL) {
            ids.push(certificate.id.clone());
        }
    }
    Ok(ids)
}

/// Returns the URL of the dry run that approves one device.
pub(super) fn approval_url(tenant: &str, name: &str) -> String {
    link::with("/selection", &[("tenant", tenant), ("verb", Action::Approve.verb()), ("device", name)])
}

/// Renders the link that approves a device, if the viewer may use it.
pub(super) fn approval_link(browser: &ConsoleSession, tenant: &str, name: &str) -> Html {
    html! { @if browser.may(AdminAction::Transition) { a href=(approval_url(tenant, name)) { (Action::Approve.verb()) } } }
}

/// Returns the URL of the list of devices that await approval.
pub(super) fn awaiting_url(tenant: &str) -> String {
    link::with("/devices", &[("tenant", tenant), ("attention", "approval")])
}

/// Renders the checkbox of a row in a [`form`], if the viewer may use it.
pub(super) fn checkbox(browser: &ConsoleSession, name: &str, awaits_approval: bool) -> Html {
    html! {
        @if browser.may(AdminAction::Transition) {
            span .pending[awaits_approval] { (row_checkbox("device", name, name)) }
        }
    }
}

/// Renders the checkbox of a row in any list.
pub(super) fn row_checkbox(field: &str, value: &str, name: &str) -> Html {
    html! { input type="checkbox" name=(field) value=(value) aria-label={ "Select " (parts::untrusted(name)) }; (skip_link()) }
}

pub(super) fn select_all() -> Html {
    html! { label .check { input type="checkbox" data-select-all; "Select all on this page" (skip_link()) } }
}

/// Renders the link that is the next Tab stop after a checked box, and is hidden otherwise.
fn skip_link() -> Html {
    html! { a .to-actions href="#selected" { "Go to the actions" } }
}

/// Renders the controls that act on the selected rows.
pub(super) fn action_bar(controls: &Html) -> Html {
    html! { div #selected .actions tabindex="-1" role="group" aria-label="Actions for the selection" { (controls) } }
}

/// Surrounds a table of devices with the controls for a selection, if the viewer may use them. `matching` is the query
/// of a list that has several pages.
pub(super) fn form(browser: &ConsoleSession, tenant: &str, matching: Option<String>, table: Html) -> Html {
    if !browser.may(AdminAction::Transition) {
        return table;
    }
    let button = |action: Action| html! { button name="verb" value=(action.verb()) { (action.verb()) } };
    html! {
        form .selection method="post" action="/selection" {
            input type="hidden" name="tenant" value=(tenant);
            (select_all())
            @if let Some(link) = matching {
                label .check { input type="checkbox" name="matching" value=(link); "Select every match, on all pages" (skip_link()) }
            }
            (table)
            (action_bar(&html! {
                // Enter in the field presses the first button.
                input name="label" placeholder="key=value" aria-label="Label to set" maxlength="256";
                (button(Action::Label)) (button(Action::Suspend)) (button(Action::Reactivate)) (button(Action::Approve))
            }))
        }
    }
}

/// Shows the dry run. Changes nothing.
pub(super) async fn preview(
    browser: ConsoleSession,
    ConsoleFormExtractor(fields): ConsoleFormExtractor<Fields>,
) -> HtmlResult {
    let mut selection = Selection::parse(&fields)?;
    let browser = browser.selecting(&selection.tenant);
    selection.authorize(&browser)?;
    // No operation takes this filter, so the confirmation names the devices.
    if selection.matching.as_deref().is_some_and(devices::selects_by_attention) {
        selection.list_matching(&browser).await?;
    }
    if let Some(change) = selection.as_one_change()? {
        let names = selection.devices.iter().map(|name| [parts::device(&selection.tenant, name)]);
        let selected =
            html! { @if selection.matching.is_none() { (parts::table("Selection", ["Device"], names)) } };
        return change
            .preview(&browser, |previewed| html! { (selected) (selection.confirmation(previewed)) })
            .await;
    }
    selection.list_matching(&browser).await?;
    let started = Instant::now();
    let mut rows = Vec::new();
    let mut total = Effect::default();
    for name in &selection.devices {
        let effect = if started.elapsed() > DRY_RUN_TIME {
            total.warnings.push("the dry run took too long, so its counts omit some devices".to_owned());
            Effect { text: "not checked".to_owned(), ..Effect::default() }
        } else {
            let effect = selection.change(&browser, name, true).await;
            effect.unwrap_or_else(|problem| Effect { text: problem.text, ..Effect::default() })
        };
        rows.push([parts::device(&selection.tenant, name), parts::prose(&effect.text)]);
        total.certificates.extend(effect.certificates);
        total.warnings.extend(effect.warnings);
    }
    selection.certificates = total.certificates.into_iter().collect();
    let summary = match selection.action {
        Action::Approve => format!(
            "{} will be approved.",
            parts::counted(selection.certificates.len() as u64, "certificate")
        ),
        _ => "Policies can be attached to labels, so this can affect what the devices may do.".to_owned(),
    };
    let content = html! {
        p #effect .lead { (summary) }
        (remedy::warnings(&browser, &selection.tenant, &distinct(total.warnings)))
        (parts::table("Dry run", ["Device", "Effect"], rows))
        (selection.confirmation(""))
    };
    let devices = parts::counted(selection.devices.len() as u64, "device");
    browser.page(
        MenuItem::Devices,
        &format!("{} {devices} in tenant {}?", selection.action.verb(), browser.selection()),
        content,
    )
}

/// Makes the changes, and shows their fence and the devices that failed.
pub(super) async fn apply(
    browser: ConsoleSession,
    ConsoleFormExtractor(fields): ConsoleFormExtractor<Fields>,
) -> HtmlResult {
    let mut selection = Selection::parse(&fields)?;
    let browser = browser.selecting(&selection.tenant);
    selection.authorize(&browser)?;
    // No operation takes this filter, so the confirmation names the devices.
    if selection.matching.as_deref().is_some_and(devices::selects_by_attention) {
        selection.list_matching(&browser).await?;
    }
    if let Some(change) = selection.as_one_change()? {
        return change.apply(&browser).await;
    }
    selection.list_matching(&browser).await?;
    let mut revisions = Vec::new();
    let mut warnings = Vec::new();
    let mut failures = Vec::new();
    let mut is_available = true;
    for name in &selection.devices {
        let device = parts::device(&selection.tenant, name);
        if !is_available {
            failures.push([device, parts::cell("Not attempted.")]);
            continue;
        }
        match selection.change(&browser, name, false).await {
            Ok(effect) => {
                revisions.extend((effect.revision > 0).then_some(effect.revision));
                warnings.extend(effect.warnings);
            }
            Err(problem) => {
                is_available = problem.status != StatusCode::SERVICE_UNAVAILABLE;
                failures.push([device, parts::prose(&problem.text)]);
            }
        }
    }
    let devices = parts::counted(selection.devices.len() as u64, "device");
    let notice = html! {
        p #done .lead { (selection.action.verb()) ": done for " (revisions.len()) " of " (devices) "." }
        @if !failures.is_empty() {
            p .problem role="alert" { "The change failed for these devices, so no fence covers them." }
            (parts::table("Failures", ["Device", "Cause"], failures))
        }
        (remedy::warnings(&browser, &selection.tenant, &distinct(warnings)))
        @if revisions.len() > 1 {
            p { "The fence of the last change covers all of them. It counts only the sessions that the last change cut." }
        }
    };
    match revisions.into_iter().max() {
        Some(revision) => fence::with_notice(&browser, revision, notice).await,
        None => browser.page(MenuItem::Devices, "No change was confirmed", notice),
    }
}

fn distinct(mut warnings: Vec<String>) -> Vec<String> {
    warnings.sort();
    warnings.dedup();
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_needs_a_limited_number_of_devices_and_a_valid_label() {
        let is_valid = |verb: &str, count: usize| {
            let mut fields = vec![("verb".to_owned(), verb.to_owned())];
            fields.extend((0..count).map(|number| ("device".to_owned(), number.to_string())));
            Selection::parse(&fields).is_ok()
        };
        assert!(is_valid("Suspend", DEVICES_MAX));
        for (verb, count) in [("Suspend", 0), ("Suspend", DEVICES_MAX + 1), ("Label", 1), ("Revoke", 1)] {
            assert!(!is_valid(verb, count), "{verb} {count}");
        }
    }
}

//! Shows and edits the labels of a device.

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect, Response};
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::Device;
use revoq_credentials::limits::LABELS_PER_DEVICE_MAX;
use revoq_proto::diagnostics::{DISMISS_PREFIX, SHARED_LOGIN};
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsolePathExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, device_form, fence, link, parts};

#[derive(Deserialize)]
pub(super) struct LabelsForm {
    labels: String,
    /// The labels when the form was loaded. Only the difference is saved, which preserves concurrent changes.
    before: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
) -> HtmlResult {
    let device = device_form::load(&browser, tenant.clone(), name.clone()).await?;
    let labels = texts(&device).collect::<Vec<_>>().join("\n");
    render(&browser, &tenant, &name, &LabelsForm { before: labels.clone(), labels }, None)
}

pub(super) async fn save(
    browser: ConsoleSession,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
    ConsoleFormExtractor(form): ConsoleFormExtractor<LabelsForm>,
) -> Result<Response, Problem> {
    Ok(match apply(&browser, tenant.clone(), name.clone(), &form).await {
        Ok(next) => Redirect::to(&next).into_response(),
        Err(problem) => {
            (problem.status, render(&browser, &tenant, &name, &form, Some(&problem))?).into_response()
        }
    })
}

/// Returns the URL of the change's fence, or of the device if nothing changed.
async fn apply(
    browser: &ConsoleSession,
    tenant: String,
    name: String,
    form: &LabelsForm,
) -> Result<String, Problem> {
    let before = parse(&form.before)?;
    let mut set = parse(&form.labels)?;
    let keys = before.iter().map(|label| label.key.clone());
    let remove: Vec<_> = keys.filter(|key| set.iter().all(|label| label.key != *key)).collect();
    set.retain(|label| !before.contains(label));
    if set.is_empty() && remove.is_empty() {
        return Ok(link::device(&tenant, &name));
    }
    let done = browser
        .api()
        .set_labels(browser.caller(), v1::SetLabelsRequest { tenant, name, set, remove })
        .await?;
    Ok(fence::url(browser, done.revision))
}

fn render(
    browser: &ConsoleSession,
    tenant: &str,
    name: &str,
    form: &LabelsForm,
    problem: Option<&Problem>,
) -> HtmlResult {
    browser.require(AdminAction::SetLabels)?;
    let content = html! {
        @if let Some(problem) = problem { (problem.render_fragment()) }
        p { "Policies can be attached to labels, so a change can affect what the connected device may do." }
        @if form.before.contains(DISMISS_PREFIX) || form.before.contains(SHARED_LOGIN) {
            p .hint { "To see dismissed findings again, remove " code { (DISMISS_PREFIX) "KIND" } " or " code { (SHARED_LOGIN) } "." }
        }
        form .tall method="post" {
            input type="hidden" name="before" value=(form.before);
            (field(&form.labels))
            (device_form::actions("Save labels", tenant, name))
        }
    };
    browser.page(MenuItem::Devices, &format!("Labels of {name}"), content)
}

pub(super) fn field(text: &str) -> Html {
    html! { label { "Labels, one key=value per line" textarea name="labels" rows="5" spellcheck="false" { (text) } } }
}

/// Renders each label as a link to the devices that have it.
pub(super) fn links(device: &Device) -> Html {
    html! {
        @for label in texts(device) {
            a .label href=(link::with("/devices", &[("tenant", &device.tenant), ("label", &label)])) { (readable(&label)) } " "
        }
    }
}

/// Renders a label. That of a dismissal has a Unix time, which is shown as a date.
fn readable(text: &str) -> Html {
    let dismissal = text.strip_prefix(DISMISS_PREFIX).and_then(|rest| rest.split_once('='));
    match dismissal.and_then(|(kind, until)| Some((kind, until.parse::<u32>().ok()?))) {
        Some((kind, until)) => {
            html! { (kind.replace('_', " ")) " dismissed " (parts::time((u64::from(until) * 1_000).into())) }
        }
        None => parts::cell(text),
    }
}

fn texts(device: &Device) -> impl Iterator<Item = String> {
    device.labels.iter().map(|(key, value)| format!("{key}={value}"))
}

/// Parses `key=value`. A key alone has an empty value.
pub(super) fn parse_one(text: &str) -> v1::Label {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    v1::Label { key: key.trim().to_owned(), value: value.trim().to_owned() }
}

/// Parses one label per line.
pub(super) fn parse(text: &str) -> Result<Vec<v1::Label>, Problem> {
    let mut labels: Vec<v1::Label> = Vec::new();
    let text = revoq_proto::input::normalized(text);
    let lines = (1..).zip(text.lines());
    for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
        let invalid =
            |cause: String| Problem::new(StatusCode::BAD_REQUEST, format!("Line {number}: {cause}."));
        let label = parse_one(line);
        revoq_proto::convert::values::label(&label).map_err(|error| invalid(error.to_string()))?;
        if labels.iter().any(|other| other.key == label.key) {
            return Err(invalid(format!("the key `{}` occurs twice", label.key)));
        }
        if labels.len() == LABELS_PER_DEVICE_MAX {
            return Err(invalid(format!("a device has at most {LABELS_PER_DEVICE_MAX} labels")));
        }
        labels.push(label);
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_labels_are_accepted_and_errors_name_the_line() {
        let labels = parse("\u{feff} site = Köln, Süd \r\n\r\nspare\r\n").expect("valid labels");
        assert_eq!(labels, [parse_one("site=Köln, Süd"), parse_one("spare=")]);
        for text in ["a=1\na=2", "\na=1, b=2", "a=1\nsite: north"] {
            assert!(parse(text).expect_err(text).text.starts_with("Line 2: "));
        }
        let numbered = |count| (0..count).map(|n| format!("k{n}")).collect::<Vec<_>>().join("\n");
        assert!(parse(&numbered(LABELS_PER_DEVICE_MAX)).is_ok());
        assert!(parse(&numbered(LABELS_PER_DEVICE_MAX + 1)).is_err());
    }
}

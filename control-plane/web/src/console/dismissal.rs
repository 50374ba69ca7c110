//! Dismisses a finding. A label of the device records that.

use axum::http::HeaderMap;
use axum::response::Redirect;
use maud::{Html, html};
use revoq_proto::diagnostics::{DISMISS_ALWAYS, DISMISS_PREFIX, SHARED_LOGIN};
use revoq_proto::v1;
use serde::Deserialize;

use super::response::{ConsoleFormExtractor, ConsolePathExtractor};
use super::signed_in::ConsoleSession;
use super::{Problem, link};

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Extent {
    /// The evidence so far.
    Now,
    Always,
    /// Every finding that sharing the device's login would explain.
    Shared,
}

#[derive(Deserialize)]
pub(super) struct DismissalForm {
    kind: String,
    extent: Extent,
}

/// Renders the buttons that dismiss a device's finding of some kind.
pub(super) fn buttons(tenant: &str, device: &str, kind: &str) -> Html {
    html! {
        form method="post" action=(link::about_device("dismiss", tenant, device)) {
            input type="hidden" name="kind" value=(kind);
            button name="extent" value="now" title="Hides this finding until there is new evidence" { "Dismiss" }
            @if kind == "cloned_credential" { button name="extent" value="shared" { "Mark as a shared login" } }
            @else { button name="extent" value="always" { "Always dismiss" } }
        }
    }
}

pub(super) async fn dismiss(
    browser: ConsoleSession,
    headers: HeaderMap,
    ConsolePathExtractor((tenant, name)): ConsolePathExtractor<(String, String)>,
    ConsoleFormExtractor(DismissalForm { kind, extent }): ConsoleFormExtractor<DismissalForm>,
) -> Result<Redirect, Problem> {
    let key = format!("{DISMISS_PREFIX}{kind}");
    let label = match extent {
        Extent::Now => v1::Label { key, value: (browser.api().now().0 / 1_000).to_string() },
        Extent::Always => v1::Label { key, value: DISMISS_ALWAYS.to_owned() },
        Extent::Shared => v1::Label { key: SHARED_LOGIN.to_owned(), value: "yes".to_owned() },
    };
    let back = link::back(&headers).unwrap_or_else(|| link::device(&tenant, &name));
    let request = v1::SetLabelsRequest { tenant, name, set: vec![label], remove: Vec::new() };
    browser.api().set_labels(browser.caller(), request).await?;
    Ok(Redirect::to(&back))
}

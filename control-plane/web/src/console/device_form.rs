//! The parts that the forms about one device share.

use axum::http::{HeaderMap, StatusCode};
use maud::{Html, html};
use revoq_api::view::Device;
use revoq_proto::v1;

use super::layout::MenuItem;
use super::response::{HtmlResult, html_response};
use super::signed_in::ConsoleSession;
use super::{Problem, link};

pub(super) async fn load(browser: &ConsoleSession, tenant: String, name: String) -> Result<Device, Problem> {
    let found = browser.api().show_device(browser.caller(), v1::DeviceName { tenant, name }).await?;
    found
        .device
        .map(Device::from)
        .ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "There is no such device."))
}

/// Renders the submit button and a link to the device.
pub(super) fn actions(submit: &str, tenant: &str, name: &str) -> Html {
    html! { div .actions { button .primary { (submit) } a .button href=(link::device(tenant, name)) { "Back to the device" } } }
}

/// Responds to a form. The script requests a fragment and inserts it into the form's page, so that a reload
/// does not submit the form again.
pub(super) fn result(
    browser: &ConsoleSession,
    headers: &HeaderMap,
    title: &str,
    content: Html,
) -> HtmlResult {
    result_in(browser, headers, MenuItem::Devices, title, content)
}

/// Like [`result`], for a form in another part of the menu.
pub(super) fn result_in(
    browser: &ConsoleSession,
    headers: &HeaderMap,
    place: MenuItem,
    title: &str,
    content: Html,
) -> HtmlResult {
    if headers.contains_key("x-part") {
        return html_response(content);
    }
    browser.page(place, title, content)
}

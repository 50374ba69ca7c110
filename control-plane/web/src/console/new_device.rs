//! Creates a device.

use axum::response::{IntoResponse as _, Redirect, Response};
use maud::html;
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, labels, link, tenant_switcher};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DeviceForm {
    tenant: String,
    name: String,
    labels: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(form): ConsoleQueryExtractor<DeviceForm>,
) -> HtmlResult {
    render(&browser, &form, None).await
}

pub(super) async fn create(
    browser: ConsoleSession,
    ConsoleFormExtractor(form): ConsoleFormExtractor<DeviceForm>,
) -> Result<Response, Problem> {
    Ok(match create_device(&browser, &form).await {
        Ok(device) => Redirect::to(&link::device(&device.tenant, &device.name)).into_response(),
        Err(problem) => (problem.status, render(&browser, &form, Some(&problem)).await?).into_response(),
    })
}

async fn create_device(browser: &ConsoleSession, form: &DeviceForm) -> Result<v1::Device, Problem> {
    let tenant = form.tenant.trim().to_owned();
    let name = form.name.clone();
    let message = v1::CreateDeviceRequest { tenant, name, labels: labels::parse(&form.labels)? };
    Ok(browser.api().create_device(browser.caller(), message).await?.device.unwrap_or_default())
}

async fn render(browser: &ConsoleSession, form: &DeviceForm, problem: Option<&Problem>) -> HtmlResult {
    browser.require(AdminAction::CreateDevice)?;
    let tenant = browser.tenant(&form.tenant);
    let content = html! {
        @if let Some(problem) = problem { (problem.render_fragment()) }
        p { "In the next step, you give the device an access token, a password or a certificate." }
        form .tall method="post" action=(link::in_tenant("/new-device", &tenant)) {
            (tenant_switcher::field(&tenant))
            label { "Name" input name="name" value=(form.name) required autofocus autocomplete="off"; }
            (labels::field(&form.labels))
            div .actions {
                button .primary { "Create device" }
                a .button href=(link::with("/devices", &[("tenant", &tenant)])) { "Cancel" }
            }
        }
    };
    browser.page(MenuItem::Devices, "Create a device", content)
}

//! The devices of a tenant.

use maud::{Markup, html};
use revoq_api::view::Device;
use revoq_api::{AdminAction, ApiError, OnlineDevices};
use revoq_proto::v1;
use serde::Deserialize;

use super::badge::Tone;
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{badge, labels, link, parts};

const ROWS: u32 = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DevicesPageQuery {
    tenant: String,
    label: String,
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(DevicesPageQuery { tenant, label, cursor }): ConsoleQueryExtractor<
        DevicesPageQuery,
    >,
) -> HtmlResult {
    let tenants = browser.tenants(&tenant).await?;
    let wanted = (!label.trim().is_empty()).then(|| labels::parse_one(&label));
    let is_first_page = cursor.is_empty();
    let message = v1::ListDevicesRequest {
        tenant: tenants.current.clone(),
        label: wanted,
        page_size: ROWS,
        page_token: cursor,
    };
    let found = browser.api().list_devices(browser.caller(), message).await?;
    let devices: Vec<_> = found.devices.into_iter().map(Device::from).collect();
    let online = online(&browser, &tenants.current, &devices).await?;
    let absence = match (found.next_page_token.is_empty(), is_first_page, label.is_empty()) {
        (false, ..) => "No matching devices so far. Select More to continue the search.",
        (_, false, _) => "There are no more devices.",
        (.., true) => "No devices yet. A device connects with an access token, a password or a certificate.",
        (.., false) => "No device has this label.",
    };
    let in_tenant = |path| link::with(path, &[("tenant", &tenants.current)]);
    let content = html! {
        p .actions {
            @if browser.may(AdminAction::CreateDevice) { a .button .primary href=(in_tenant("/new-device")) { "Create a device" } }
            @if browser.may(AdminAction::IssueCertificate) { a .button href=(in_tenant("/issue")) { "Issue a certificate" } }
        }
        form .filter {
            (tenants.render_field())
            label { "Label" input name="label" value=(label) placeholder="key=value" maxlength="256"; }
            button { "Show" }
        }
        @if devices.is_empty() { (parts::empty(absence, "")) } @else { (table(&devices, &online)) }
        (parts::more("/devices", &[("tenant", &tenants.current), ("label", &label)], &found.next_page_token))
    };
    browser.page(MenuItem::Devices, "Devices", content)
}

async fn online(
    browser: &ConsoleSession,
    tenant: &str,
    devices: &[Device],
) -> Result<OnlineDevices, ApiError> {
    let names = devices.iter().map(|device| device.name.parse()).collect::<Result<_, _>>()?;
    browser.api().online_devices(&browser.caller(), tenant.parse()?, names).await
}

fn table(devices: &[Device], online: &OnlineDevices) -> Markup {
    let rows = devices.iter().map(|device| {
        let connection = match (online.names.contains(&device.name), online.is_complete) {
            (true, _) => badge::word(Tone::Good, "online"),
            (false, true) => parts::cell("offline"),
            (false, false) => badge::word(Tone::Open, "unknown"),
        };
        [
            parts::device(&device.tenant, &device.name),
            connection,
            badge::state(&device.state),
            parts::cell(device.certificates),
            labels::links(device),
            parts::time(device.created),
        ]
    });
    html! {
        @if !online.is_complete { p .warning { "A broker node did not respond, so more devices may be online." } }
        (parts::table("Devices", ["Device", "Online", "State", "Certificates", "Labels", "Created"], rows))
    }
}

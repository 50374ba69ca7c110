//! The devices of a tenant.

use maud::html;
use revoq_api::view::Device;
use revoq_proto::v1;
use serde::Deserialize;

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{badge, link, parts};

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
    let wanted = label.trim();
    let wanted = (!wanted.is_empty()).then(|| {
        let (key, value) = wanted.split_once('=').unwrap_or((wanted, ""));
        v1::Label { key: key.to_owned(), value: value.to_owned() }
    });
    let message = v1::ListDevicesRequest {
        tenant: tenants.current.clone(),
        label: wanted,
        page_size: ROWS,
        page_token: cursor,
    };
    let found = browser.api().list_devices(browser.caller(), message).await?;
    let devices: Vec<_> = found.devices.into_iter().map(Device::from).collect();
    let rows = devices.iter().map(|device| {
        let labels = device.labels.iter().map(|(key, value)| format!("{key}={value}"));
        let labels = html! {
            @for label in labels {
                a .label href=(link::with("/devices", &[("tenant", &device.tenant), ("label", &label)])) { (label) } " "
            }
        };
        [
            parts::device(&device.tenant, &device.name),
            badge::state(&device.state),
            parts::cell(device.certificates),
            labels,
            parts::time(device.created),
        ]
    });
    let content = html! {
        form .filter {
            (tenants.render_field())
            label { "Label" input name="label" value=(label) placeholder="site=north" maxlength="256"; }
            button { "Show" }
        }
        @if devices.is_empty() {
            (parts::empty(
                if label.is_empty() { "No devices yet. Issuing a certificate creates its device:" }
                else { "No device has this label." },
                if label.is_empty() { "revoqctl certificate issue DEVICE" } else { "" },
            ))
        } @else {
            (parts::table("Devices", ["Device", "State", "Certificates", "Labels", "Created"], rows))
        }
        (parts::more("/devices", &[("tenant", &tenants.current), ("label", &label)], &found.next_page_token))
        p { a .button href=(link::with("/issue", &[("tenant", &tenants.current)])) { "Issue a certificate" } }
    };
    browser.page(MenuItem::Devices, "Devices", content)
}

//! Sets how the certificates of an external authority are registered.

use axum::http::StatusCode;
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::Deserialize;

use super::AuthoritiesQuery;
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleFormExtractor, ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, fence, labels, link, parts, remedy};

/// The value, name and effect of each mode.
const MODES: [[&str; 3]; 3] = [
    ["required", "Required", "Only certificates that you have imported or registered are accepted."],
    [
        "on-approval",
        "On approval",
        "A new device is listed at its first connection, and waits for your approval.",
    ],
    ["on-first-use", "On first use", "Every certificate of this CA is accepted, and creates its device."],
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::console) struct RegistrationForm {
    registration: String,
    device_name: String,
    device_labels: String,
    existing_devices: Option<String>,
    direct_only: Option<String>,
    several_keys: Option<String>,
    accepted_defects: String,
}

impl RegistrationForm {
    pub(super) fn rule(&self) -> Result<Option<v1::FirstUse>, Problem> {
        let needs_approval = match self.registration.as_str() {
            "required" => return Ok(None),
            "on-approval" => true,
            "on-first-use" => false,
            _ => return Err(Problem::invalid("Select how certificates are registered.")),
        };
        Ok(Some(v1::FirstUse {
            needs_approval,
            device: self.device_name.trim().to_owned(),
            labels: self
                .device_labels
                .lines()
                .filter(|line| !line.trim().is_empty())
                .map(labels::parse_one)
                .collect(),
            existing_devices: self.existing_devices.is_some(),
            direct_only: self.direct_only.is_some(),
            several_keys: Some(self.several_keys.is_some()),
            accepted_defects: self
                .accepted_defects
                .split([',', ' '])
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
        }))
    }

    pub(super) fn fields(current: Option<v1::FirstUse>) -> Html {
        let mode = current.as_ref().map_or(0, |rule| if rule.needs_approval { 1 } else { 2 });
        let rule = current.unwrap_or_default();
        html! {
            fieldset .modes {
                legend { "Registration" }
                @for (place, [value, name, effect]) in MODES.into_iter().enumerate() {
                    label .check {
                        input type="radio" name="registration" value=(value) checked[place == mode];
                        span { (name) br; span .hint { (effect) } }
                    }
                }
                details {
                    summary { "Names and labels of new devices" }
                    label { "Device name template" input name="device_name" value=(rule.device) placeholder="${cn}" spellcheck="false"; }
                    label {
                        "Label templates, one key=value per line"
                        textarea name="device_labels" rows="3" placeholder="site=${dn.L}" spellcheck="false" {
                            @for label in &rule.labels { (label.key) "=" (label.value) "\n" }
                        }
                    }
                    label .check {
                        input type="checkbox" name="existing_devices" checked[rule.existing_devices];
                        "Also for existing devices that have these labels"
                    }
                    label .check {
                        input type="checkbox" name="several_keys" checked[rule.several_keys()];
                        "A certificate with a new key joins the device that has its name"
                    }
                    label .check {
                        input type="checkbox" name="direct_only" checked[rule.direct_only];
                        "Only certificates that this CA signed itself"
                    }
                    label { "Accepted defects of CA certificates" input name="accepted_defects" value=(rule.accepted_defects.join(", ")) placeholder="no-key-cert-sign, policy-constraints" spellcheck="false"; }
                }
            }
        }
    }
}

pub(in crate::console) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(AuthoritiesQuery { tenant, name }): ConsoleQueryExtractor<AuthoritiesQuery>,
) -> HtmlResult {
    browser.require(AdminAction::SetFirstUse)?;
    let tenant = browser.tenant(&tenant);
    let request = v1::ListAuthoritiesRequest { tenant: tenant.clone() };
    let all = browser.api().list_authorities(browser.caller(), request).await?.authorities;
    let found = all.into_iter().find(|one| one.name == name);
    let found = found.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "There is no such authority."))?;
    let content = html! {
        p { "This applies to certificates that are not registered yet." }
        form .tall method="post" action=(link::named("/registration", &tenant, &name)) {
            (RegistrationForm::fields(found.first_use))
            (parts::submit("Save", false, &link::in_tenant("/authorities", &tenant)))
        }
    };
    browser.page(MenuItem::Authorities, &format!("Registration of {name} in tenant {tenant}"), content)
}

pub(in crate::console) async fn set(
    browser: ConsoleSession,
    ConsoleQueryExtractor(AuthoritiesQuery { tenant, name }): ConsoleQueryExtractor<AuthoritiesQuery>,
    ConsoleFormExtractor(form): ConsoleFormExtractor<RegistrationForm>,
) -> HtmlResult {
    let tenant = browser.tenant(&tenant);
    let request = v1::SetFirstUseRequest { tenant: tenant.clone(), name, first_use: form.rule()? };
    let done = browser.api().set_first_use(browser.caller(), request).await?;
    fence::with_notice(&browser, done.revision, remedy::warnings(&browser, &tenant, &done.warnings)).await
}

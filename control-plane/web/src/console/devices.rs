//! The devices of a tenant.

use std::collections::BTreeSet;

use axum::extract::Query;
use maud::{Html, html};
use revoq_api::view::Device;
use revoq_api::{AdminAction, ApiError, DeviceCriteria, Total};
use revoq_credentials::{DeviceName, State};
use revoq_proto::v1;
use serde::Deserialize;

use super::badge::Tone;
use super::device_search::{self, DeviceSearch};
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{
    Problem, badge, credentials, diagnosis, findings, labels, link, parts, selection, tenant_switcher,
};

/// The maximum number of devices in the list of those that await approval. Approving them reveals the next ones.
const PENDING_MAX: usize = 1_000; // limit: console
/// In a tenant with more devices, a search shows that it is in progress.
const SILENT_SEARCH_MAX: u64 = 100_000;
const ATTENTIONS: [(&str, &str); 3] =
    [("", "any"), ("approval", "awaiting approval"), ("finding", "has a finding")];
const ORDERS: [(&str, &str); 5] = [
    ("", "name"),
    ("descending", "name, descending"),
    ("newest", "newest"),
    ("oldest", "oldest"),
    ("state", "state"),
];
const STATES: [State; 3] = [State::Active, State::Suspended, State::Revoked];
const PRESENCES: [(&str, &str); 4] =
    [("", "any"), ("online", "online"), ("offline", "offline"), ("never", "never connected")];
const OFFLINE_MINUTES: [(&str, &str); 6] = [
    ("0", "any time"),
    ("5", "5 minutes"),
    ("60", "1 hour"),
    ("1440", "1 day"),
    ("10080", "7 days"),
    ("43200", "30 days"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DevicesPageQuery {
    tenant: String,
    text: String,
    sort: String,
    label: String,
    state: String,
    presence: String,
    offline_minutes: u32,
    attention: String,
    cursor: String,
    /// Whether the browser already shows the progress of this search.
    wait: bool,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<DevicesPageQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let minutes = query.offline_minutes.to_string();
    let filters: [(&str, &str); 8] = [
        ("tenant", &tenant),
        ("text", &query.text),
        ("sort", &query.sort),
        ("label", &query.label),
        ("state", &query.state),
        ("presence", &query.presence),
        ("offline_minutes", &minutes),
        ("attention", &query.attention),
    ];
    if let Some(progress) = query.progress(&browser, &tenant, &filters).await? {
        return browser.page(MenuItem::Devices, "Devices", progress);
    }
    let search = query.search(&browser, &tenant).await?;
    let found = search.page(&browser).await?;
    let is_whole = query.cursor.is_empty() && found.next_page_token.is_empty();
    let total = search.total(&browser, found.devices.len(), is_whole).await?;
    let shown = found.devices.iter().filter_map(|one| one.device.as_ref()?.name.parse().ok()).collect();
    let pending = awaiting_approval(&browser, &tenant, Some(shown)).await?;
    let absence = match (found.next_page_token.is_empty(), query.cursor.is_empty()) {
        (false, _) => "No matching devices so far. Select More to continue the search.",
        (_, false) => "There are no more devices.",
        _ if query.has_filters() || !query.text.is_empty() => "No device matches.",
        _ => "No devices yet. A device connects with an access token, a password or a certificate.",
    };
    let matching = (!is_whole).then(|| link::with("", &filters));
    let actions = [
        (AdminAction::CreateDevice, "/new-device", "Create a device"),
        (AdminAction::IssueCertificate, "/issue", "Issue a certificate"),
        (AdminAction::ImportCertificates, "/import", "Import certificates"),
    ];
    let content = html! {
        p .actions {
            @for (action, path, text) in actions {
                @if browser.may(action) { a .button .primary[action == AdminAction::CreateDevice] href=(link::in_tenant(path, &tenant)) { (text) } }
            }
        }
        (query.form(&tenant)?)
        (parts::missing_nodes(&found.missing))
        (parts::missing_log(found.is_log_missing, "older disconnects"))
        @if !search.is_complete { p .warning { "More devices may need this attention than the list shows." } }
        (parts::total(total, "device"))
        @if found.devices.is_empty() { (parts::empty(absence, "")) }
        @else { (selection::form(&browser, &tenant, matching, table(&browser, &found, &pending))) }
        (parts::more("/devices", &filters, &found.next_page_token))
    };
    browser.page(MenuItem::Devices, "Devices", content)
}

impl DevicesPageQuery {
    /// Parses the query of a link to the page.
    fn parse(link: &str) -> Result<DevicesPageQuery, Problem> {
        let uri = format!("/{link}").parse().ok();
        let query = uri.and_then(|uri| Query::try_from_uri(&uri).ok()).map(|Query(query)| query);
        query.ok_or_else(|| Problem::invalid("The filter is not valid. Select the devices again."))
    }

    /// Renders the page that the browser shows while it waits for a search that may read a large tenant. The search
    /// stops when the browser leaves.
    async fn progress(
        &self,
        browser: &ConsoleSession,
        tenant: &str,
        filters: &[(&str, &str)],
    ) -> Result<Option<Html>, ApiError> {
        let may_read_all = self.attention == "approval"
            || [&self.text, &self.sort, &self.state].iter().any(|value| !value.trim().is_empty());
        if self.wait || !may_read_all {
            return Ok(None);
        }
        let all = v1::ListPresenceRequest { tenant: tenant.to_owned(), ..Default::default() };
        let (Total::Exactly(devices) | Total::AtLeast(devices)) =
            browser.api().count_devices(&browser.caller(), &all, &DeviceCriteria::default()).await?;
        if devices <= SILENT_SEARCH_MAX {
            return Ok(None);
        }
        let results =
            link::with("/devices", &[filters, &[("cursor", &self.cursor), ("wait", "true")]].concat());
        Ok(Some(html! {
            meta http-equiv="refresh" content={ "0; url=" (results) };
            (self.form(tenant)?)
            p .actions role="status" {
                progress aria-label="Search" {}
                "Searching " (parts::counted(devices, "device")) "…"
                a .button href=(link::in_tenant("/devices", tenant)) { "Cancel" }
            }
        }))
    }

    fn has_filters(&self) -> bool {
        self.has_hidden_filters() || !self.attention.is_empty()
    }

    /// Whether a field in the collapsed part of the form is set.
    fn has_hidden_filters(&self) -> bool {
        !(self.label.is_empty()
            && self.state.is_empty()
            && self.presence.is_empty()
            && self.offline_minutes == 0)
    }

    fn form(&self, tenant: &str) -> Result<Html, ApiError> {
        Ok(html! {
            form .filter .search {
                (tenant_switcher::field(tenant))
                label { "Contains" input name="text" value=(self.text) maxlength="256"; }
                label { "Attention" select name="attention" { (parts::options(ATTENTIONS, &self.attention)) } }
                label { "Sort by" select name="sort" { (parts::options(ORDERS, &self.sort)) } }
                button { "Show" }
                details open[self.has_hidden_filters()] {
                    summary { "Filters" }
                    div .filter {
                        label { "Label" input name="label" value=(self.label) placeholder="key=value" maxlength="256"; }
                        (credentials::state_field(&STATES, credentials::state_filter(&self.state)?))
                        label { "Presence" select name="presence" { (parts::options(PRESENCES, &self.presence)) } }
                        label {
                            "Offline for at least"
                            select name="offline_minutes" { (parts::options(OFFLINE_MINUTES, &self.offline_minutes.to_string())) }
                        }
                    }
                }
            }
        })
    }

    fn request(&self, tenant: &str) -> Result<v1::ListPresenceRequest, ApiError> {
        Ok(v1::ListPresenceRequest {
            tenant: tenant.to_owned(),
            label: (!self.label.trim().is_empty()).then(|| labels::parse_one(&self.label)),
            state: credentials::state_filter(&self.state)?
                .map_or(v1::State::Unspecified, v1::State::from)
                .into(),
            presence: self.presence.clone(),
            offline_ms: u64::from(self.offline_minutes) * 60_000,
            page_size: device_search::ROWS,
            page_token: self.cursor.clone(),
        })
    }

    async fn search(&self, browser: &ConsoleSession, tenant: &str) -> Result<DeviceSearch, ApiError> {
        let (among, is_complete) = match self.attention.as_str() {
            "" => (None, true),
            "approval" => {
                let names = awaiting_approval(browser, tenant, None).await?;
                let is_complete = names.len() < PENDING_MAX;
                (Some(names), is_complete)
            }
            "finding" => findings::devices(browser, tenant)
                .await
                .map(|(names, is_complete)| (Some(names), is_complete))?,
            other => return Err(ApiError::invalid("attention", other, "select a value from the list")),
        };
        let criteria = DeviceCriteria { text: self.text.trim().to_owned(), order: self.sort.clone(), among };
        Ok(DeviceSearch { request: self.request(tenant)?, criteria, is_complete })
    }
}

/// Whether the list that `link` shows has only devices that need attention, which [`filter`] cannot express.
pub(super) fn selects_by_attention(link: &str) -> bool {
    DevicesPageQuery::parse(link).is_ok_and(|query| !query.attention.is_empty())
}

/// Returns the filter for all pages of the list that `link` shows.
pub(super) fn filter(link: &str) -> Result<v1::DeviceFilter, Problem> {
    let query = DevicesPageQuery::parse(link)?;
    let v1::ListPresenceRequest { label, state, presence, offline_ms, .. } = query.request("")?;
    let name_contains = query.text.trim().to_owned();
    let conditions =
        v1::DeviceFilter { label, name_contains, state, presence, offline_ms, ..Default::default() };
    Ok(v1::DeviceFilter { all: conditions == v1::DeviceFilter::default(), ..conditions })
}

/// Returns the names on all pages of the list that `link` shows. Stops once there are more than `limit`.
pub(super) async fn names(
    browser: &ConsoleSession,
    tenant: &str,
    link: &str,
    limit: usize,
) -> Result<BTreeSet<String>, Problem> {
    let query =
        DevicesPageQuery { sort: String::new(), cursor: String::new(), ..DevicesPageQuery::parse(link)? };
    Ok(query.search(browser, tenant).await?.names(browser, limit).await?)
}

/// Returns the devices that await approval: of the tenant, or `among` these.
pub(super) async fn awaiting_approval(
    browser: &ConsoleSession,
    tenant: &str,
    among: Option<Vec<DeviceName>>,
) -> Result<Vec<DeviceName>, ApiError> {
    browser.api().awaiting_approval(&browser.caller(), &tenant.parse()?, among, PENDING_MAX).await
}

/// Renders a device's state. `pending` has the devices that await approval.
pub(super) fn state(device: &Device, pending: &[DeviceName]) -> Html {
    let is_pending = pending.iter().any(|name| name.as_str() == device.name);
    if is_pending { badge::awaiting_approval() } else { badge::state(&device.state) }
}

fn table(browser: &ConsoleSession, found: &v1::ListPresenceResponse, pending: &[DeviceName]) -> Html {
    let rows = found.devices.iter().filter_map(|one| {
        let device = Device::from(one.device.clone()?);
        let presence = match one.presence.as_str() {
            "online" => badge::word(Tone::Good, "online"),
            _ if !found.missing.is_empty() => badge::word(Tone::Open, "unknown"),
            "never" => parts::cell("never connected"),
            other => parts::cell(other),
        };
        Some([
            selection::checkbox(
                browser,
                &device.name,
                pending.iter().any(|name| name.as_str() == device.name),
            ),
            parts::device(&device.tenant, &device.name),
            presence,
            parts::optional(one.last_disconnect.as_ref().map(offline_since)),
            state(&device, pending),
            parts::cell(device.certificates),
            labels::links(&device),
            parts::time(device.created),
        ])
    });
    let heads = ["Select", "Device", "Online", "Offline since", "State", "Certificates", "Labels", "Created"];
    html! { div .compact { (parts::table("Devices", heads, rows)) } }
}

fn offline_since(last: &v1::LastDisconnect) -> Html {
    html! {
        (parts::time(last.time_ms.into()))
        div .hint {
            @if last.reason == "unknown" { "last use; no disconnect is on record" }
            @else { (diagnosis::reason(&last.reason, &last.detail)) }
        }
    }
}

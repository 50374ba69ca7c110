//! The devices of a tenant.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use axum::extract::Query;
use axum::http::StatusCode;
use maud::{Markup, html};
use revoq_api::view::Device;
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::State;
use revoq_proto::current as v1;
use serde::Deserialize;

use super::badge::Tone;
use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, badge, credentials, diagnosis, labels, link, parts, selection};

const ROWS: u32 = 100;
/// The number of devices to examine after a page without matches.
const SPARSE_PAGE_SIZE: u32 = 1_000;
/// How long a request keeps searching to fill its page. The last step must still end within a second.
const SEARCH_TIME: Duration = Duration::from_millis(400);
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
    cursor: String,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<DevicesPageQuery>,
) -> HtmlResult {
    let DevicesPageQuery { tenant, text, sort, label, state, presence, offline_minutes, cursor } = query;
    let tenants = browser.tenants(&tenant).await?;
    let (wanted_state, is_first_page) = (credentials::state_filter(&state)?, cursor.is_empty());
    let request = v1::ListPresenceRequest {
        tenant: tenants.current.clone(),
        label: (!label.trim().is_empty()).then(|| labels::parse_one(&label)),
        state: wanted_state.map_or(v1::State::Unspecified, v1::State::from).into(),
        presence: presence.clone(),
        offline_ms: u64::from(offline_minutes) * 60_000,
        page_size: ROWS,
        page_token: cursor,
    };
    let found = list(&browser, request, text.trim(), &sort).await?;
    let has_filters = !(label.is_empty() && state.is_empty() && presence.is_empty() && offline_minutes == 0);
    let is_unfiltered = !has_filters && text.is_empty();
    let absence = match (found.next_page_token.is_empty(), is_first_page, is_unfiltered) {
        (false, ..) => "No matching devices so far. Select More to continue the search.",
        (_, false, _) => "There are no more devices.",
        (.., true) => "No devices yet. A device connects with an access token, a password or a certificate.",
        (.., false) => "No device matches.",
    };
    let minutes = offline_minutes.to_string();
    let filters: [(&str, &str); 7] = [
        ("tenant", &tenants.current),
        ("text", &text),
        ("sort", &sort),
        ("label", &label),
        ("state", &state),
        ("presence", &presence),
        ("offline_minutes", &minutes),
    ];
    let matching = (!is_first_page || !found.next_page_token.is_empty()).then(|| link::with("", &filters));
    let in_tenant = |path| link::with(path, &[("tenant", &tenants.current)]);
    let content = html! {
        p .actions {
            @if browser.may(AdminAction::CreateDevice) { a .button .primary href=(in_tenant("/new-device")) { "Create a device" } }
            @if browser.may(AdminAction::IssueCertificate) { a .button href=(in_tenant("/issue")) { "Issue a certificate" } }
        }
        form .filter .search {
            (tenants.render_field())
            label { "Contains" input name="text" value=(text) maxlength="256"; }
            label { "Sort by" select name="sort" { (parts::options(ORDERS, &sort)) } }
            button { "Show" }
            details open[has_filters] {
                summary { "Filters" }
                div .filter {
                    label { "Label" input name="label" value=(label) placeholder="key=value" maxlength="256"; }
                    (credentials::state_field(&STATES, wanted_state))
                    label { "Presence" select name="presence" { (parts::options(PRESENCES, &presence)) } }
                    label { "Offline for at least" select name="offline_minutes" { (parts::options(OFFLINE_MINUTES, &minutes)) } }
                }
            }
        }
        (parts::missing_nodes(&found.missing))
        (parts::missing_log(found.is_log_missing, "older disconnects"))
        @if found.devices.is_empty() { (parts::empty(absence, "")) } @else { (selection::form(&browser, &tenants.current, matching, table(&browser, &found))) }
        (parts::more("/devices", &filters, &found.next_page_token))
    };
    browser.page(MenuItem::Devices, "Devices", content)
}

impl DevicesPageQuery {
    /// Parses the query of a link to the page.
    fn parse(link: &str) -> Result<DevicesPageQuery, Problem> {
        let uri = format!("/{link}").parse().ok();
        let query = uri.and_then(|uri| Query::try_from_uri(&uri).ok()).map(|Query(query)| query);
        query.ok_or_else(|| {
            Problem::new(StatusCode::BAD_REQUEST, "The filter is not valid. Select the devices again.")
        })
    }
}

/// Returns the filter for all pages of the list that `link` shows.
pub(super) fn filter(link: &str) -> Result<v1::DeviceFilter, Problem> {
    let DevicesPageQuery { text, label, state, presence, offline_minutes, .. } =
        DevicesPageQuery::parse(link)?;
    let conditions = v1::DeviceFilter {
        label: (!label.trim().is_empty()).then(|| labels::parse_one(&label)),
        name_contains: text.trim().to_owned(),
        state: credentials::state_filter(&state)?.map_or(v1::State::Unspecified, v1::State::from).into(),
        presence,
        offline_ms: u64::from(offline_minutes) * 60_000,
        ..Default::default()
    };
    Ok(v1::DeviceFilter { all: conditions == v1::DeviceFilter::default(), ..conditions })
}

/// Returns the names of the devices that match a filter. Stops once there are more than `limit`.
pub(super) async fn names(
    browser: &ConsoleSession,
    tenant: &str,
    filter: v1::DeviceFilter,
    limit: usize,
) -> Result<BTreeSet<String>, ApiError> {
    let v1::DeviceFilter { label, name_contains, state, presence, offline_ms, .. } = filter;
    let (tenant, page_size, page_token) = (tenant.to_owned(), SPARSE_PAGE_SIZE, String::new());
    let mut request =
        v1::ListPresenceRequest { tenant, label, state, presence, offline_ms, page_size, page_token };
    let mut names = BTreeSet::new();
    loop {
        let page =
            browser.api().search_devices(&browser.caller(), request.clone(), &name_contains, "").await?;
        names.extend(page.devices.into_iter().filter_map(|one| Some(one.device?.name)));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() || names.len() > limit {
            return Ok(names);
        }
    }
}

/// Joins short pages, which the API returns if few devices match.
async fn list(
    browser: &ConsoleSession,
    mut request: v1::ListPresenceRequest,
    text: &str,
    order: &str,
) -> Result<v1::ListPresenceResponse, ApiError> {
    let (started, mut found) = (Instant::now(), v1::ListPresenceResponse::default());
    loop {
        let page = browser.api().search_devices(&browser.caller(), request.clone(), text, order).await?;
        request.page_size = if page.devices.is_empty() { SPARSE_PAGE_SIZE } else { ROWS };
        request.page_token = page.next_page_token;
        found.devices.extend(page.devices);
        found.missing.extend(page.missing);
        found.is_log_missing |= page.is_log_missing;
        if request.page_token.is_empty()
            || found.devices.len() >= ROWS as usize
            || started.elapsed() > SEARCH_TIME
        {
            found.missing.sort();
            found.missing.dedup();
            found.next_page_token = request.page_token;
            return Ok(found);
        }
    }
}

fn table(browser: &ConsoleSession, found: &v1::ListPresenceResponse) -> Markup {
    let rows = found.devices.iter().filter_map(|one| {
        let device = Device::from(one.device.clone()?);
        let presence = match one.presence.as_str() {
            "online" => badge::word(Tone::Good, "online"),
            _ if !found.missing.is_empty() => badge::word(Tone::Open, "unknown"),
            "never" => parts::cell("never connected"),
            other => parts::cell(other),
        };
        Some([
            selection::checkbox(browser, &device.name),
            parts::device(&device.tenant, &device.name),
            presence,
            parts::optional(one.last_disconnect.as_ref().map(offline_since)),
            badge::state(&device.state),
            parts::cell(device.certificates),
            labels::links(&device),
            parts::time(device.created),
        ])
    });
    let heads = ["Select", "Device", "Online", "Offline since", "State", "Certificates", "Labels", "Created"];
    html! { div .compact { (parts::table("Devices", heads, rows)) } }
}

fn offline_since(last: &v1::LastDisconnect) -> Markup {
    html! {
        (parts::time(last.time_ms.into()))
        div .hint {
            @if last.reason == "unknown" { "last use; no disconnect is on record" }
            @else { (diagnosis::reason(&last.reason, &last.detail)) }
        }
    }
}

//! The live trace of a device, a client identifier or an address.

use axum::response::Response;
use axum::response::sse::Event;
use futures_util::{StreamExt as _, stream};
use maud::{Html, html};
use revoq_api::view::{hex, printable};
use revoq_api::{AdminAction, ApiError, ResponseStream};
use revoq_credentials::Millis;
use revoq_proto::v1;
use serde::Deserialize;
use serde_json::{Value, json};

use super::layout::MenuItem;
use super::response::{ConsoleQueryExtractor, HtmlResult};
use super::signed_in::ConsoleSession;
use super::{Problem, link, live, parts, tenant_switcher};

const TARGETS: [(&str, &str); 3] =
    [("device", "Device"), ("client_id", "Client identifier"), ("address", "IP address or range")];
const MINUTES: [(&str, &str); 3] = [("5", "5 minutes"), ("15", "15 minutes"), ("60", "1 hour")];
const HEADS: [&str; 6] = ["Time", "Client", "Connection", "Kind", "Event", "Payload"];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TraceQuery {
    tenant: String,
    by: String,
    target: String,
    /// 0 selects the default duration.
    minutes: u16,
}

pub(super) async fn page(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<TraceQuery>,
) -> HtmlResult {
    browser.require(AdminAction::Trace)?;
    let TraceQuery { tenant, by, target, minutes } = query;
    let content = html! {
        p { "A trace shows handshakes, packets and decisions on all broker nodes. Starting one is audited." }
        form .filter {
            (tenant_switcher::field(&tenant))
            label { "Trace by" select name="by" { (parts::options(TARGETS, &by)) } }
            label { "Name or address" input name="target" value=(target) required; }
            label { "Duration" select name="minutes" { (parts::options(MINUTES, &minutes.to_string())) } }
            button { "Start" }
        }
        @if !target.is_empty() { (output(&format!("/live{}&minutes={minutes}", link::trace(&tenant, &by, &target)))) }
        noscript { p .problem { "Traces require JavaScript." } }
    };
    browser.page(MenuItem::Trace, "Live trace", content)
}

fn output(source: &str) -> Html {
    html! {
        p #traced .why role="status" { "Starting the trace …" }
        div #trace-notes {}
        p #trace-stop .actions { button type="button" { "Stop" } }
        div data-trace=(source) hidden {
            p .hint { "The latest 1,000 events, newest first." }
            (parts::table("Events", HEADS, []))
        }
    }
}

/// Streams `update` events, and then a `last` event that says why the trace ended. Errors are events too, because
/// a script cannot read the body of an error response to an `EventSource`.
pub(super) async fn live(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<TraceQuery>,
) -> Response {
    let started = start(&browser, query).await;
    let updates = started.unwrap_or_else(|error| ResponseStream::new(stream::iter([Err(error)])));
    let events = stream::unfold(Some(updates), next_event);
    live::forward_events(browser, Box::pin(events))
}

type Updates = ResponseStream<v1::TraceUpdate>;

async fn start(browser: &ConsoleSession, query: TraceQuery) -> Result<Updates, ApiError> {
    let tenant = query.tenant.trim().to_owned();
    let duration_ms = u64::from(query.minutes) * 60_000;
    let mut request = v1::TraceRequest { tenant, duration_ms, ..Default::default() };
    match query.by.as_str() {
        "device" => request.device = query.target,
        "client_id" => request.client_id = query.target,
        "address" => request.address = query.target.trim().to_owned(),
        other => return Err(ApiError::invalid("by", other, "select a value from the list")),
    }
    if request.tenant.is_empty() && !request.device.is_empty() {
        request.tenant = browser.caller().default_tenant().to_string();
    }
    browser.api().trace(browser.caller(), request).await
}

async fn next_event(updates: Option<Updates>) -> Option<(Event, Option<Updates>)> {
    let mut updates = updates?;
    let next = updates.next().await;
    let (name, data, rest) = match next {
        Some(Ok(update)) => ("update", render_update(&update), Some(updates)),
        Some(Err(error)) => ("last", Value::from(Problem::from(error).text), None),
        None => ("last", Value::from("The trace has ended."), None),
    };
    Some((Event::default().event(name).json_data(data).ok()?, rest))
}

/// Only `notes` is HTML. The script inserts the cells as text, and formats the time in the first.
fn render_update(update: &v1::TraceUpdate) -> Value {
    let notes = html! {
        (parts::missing_nodes(&update.missing))
        @if !update.has_payloads { p .hint { "Payloads are hidden, because " code { "message_access" } " is not " code { "allow" } "." } }
    };
    let mut rows: Vec<_> = update.events.iter().map(cells).collect();
    if update.left_out > 0 {
        let text = format!("{} exceeded the limit", parts::counted(update.left_out, "event"));
        rows.push(["", "", "", "skipped", text.as_str(), ""].map(str::to_owned));
    }
    json!({ "ends_ms": update.ends_ms, "notes": notes.into_string(), "rows": rows })
}

fn cells(event: &v1::TraceEvent) -> [String; 6] {
    let v1::TraceEvent { tenant, device, client_id, payload, .. } = event;
    let time = Millis(event.time_ms).to_string();
    let client =
        if device.is_empty() { client_id.clone() } else { format!("{client_id} ({tenant}/{device})") };
    let is_binary = std::str::from_utf8(payload).is_err_and(|error| error.error_len().is_some());
    [
        time,
        printable(&client),
        format!("{} on {}", event.address, event.node_name),
        event.kind.clone(),
        printable(&event.text),
        if is_binary { format!("0x{}", hex(payload)) } else { printable(&String::from_utf8_lossy(payload)) },
    ]
}

//! Bridges, with their backlogs and last errors.

use maud::{Markup, html};
use revoq_api::AdminAction;
use revoq_api::view::Bridge;
use revoq_proto::v1;

use super::{IntegrationQuery, backlog, last_error, name_cell, secret, state, suggestion};
use crate::console::layout::MenuItem;
use crate::console::parts;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;

pub(super) async fn list(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let (tenants, now) = (browser.tenants(&query.tenant).await?, browser.api().now());
    let request = v1::ListBridgesRequest { tenant: tenants.current.clone() };
    let all = browser.api().list_bridges(browser.caller(), request).await?.bridges;
    let rows = all.into_iter().map(Bridge::from).map(|one| {
        [
            name_cell("/bridge", &one.tenant, &one.name, &one.url),
            state(&one.state, one.reason.as_deref()),
            backlog(one.backlog, one.oldest, now),
            parts::number(one.delivered),
            parts::number(one.received),
            parts::number(one.skipped + one.dropped + one.rejected + one.inbound_skipped),
            last_error(one.last_error.as_deref(), one.last_error_time, now),
        ]
    });
    let heads = ["Bridge", "State", "Backlog", "Delivered", "Received", "Missed", "Last error"];
    let create = "bridge create NAME --url mqtts://HOST --out 'sensors/#'";
    let content = html! {
        (tenants.render_form())
        @if rows.len() == 0 { (parts::empty("No bridges.", "")) }
        @else { (parts::table("Bridges", heads, rows)) }
        (suggestion(&browser, AdminAction::CreateBridge, "To forward messages to another MQTT broker:", create, &tenants.current))
    };
    browser.page(MenuItem::Bridges, "Bridges", content)
}

pub(super) async fn show(
    browser: ConsoleSession,
    ConsoleQueryExtractor(IntegrationQuery { tenant, name }): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let one =
        Bridge::from(browser.api().show_bridge(browser.caller(), v1::BridgeName { tenant, name }).await?);
    let inspect = format!("bridge backlog {}", one.name);
    let content = html! {
        (parts::facts(&[
            ("State", state(&one.state, one.reason.as_deref())),
            ("Connected since", parts::time(one.connected_since)),
            ("Failing since", parts::time(one.failing_since)),
            ("Next attempt", parts::time(one.next_attempt)),
            ("Last error", last_error(one.last_error.as_deref(), one.last_error_time, browser.api().now())),
        ]))
        h2 { "Outbound messages" }
        (outbound(&one))
        (suggestion(&browser, AdminAction::ListBridgeBacklog, "To list the oldest queued messages:", &inspect, &one.tenant))
        @if let Some(device) = &one.device {
            h2 { "Inbound messages" }
            (parts::facts(&[
                ("Published as", parts::device(&one.tenant, device)),
                ("Received", parts::number(one.received)),
                ("Last receipt", parts::time(one.last_receipt)),
                ("Skipped", parts::number(one.inbound_skipped)),
            ]))
        }
        h2 { "Configuration" }
        (configuration(&one))
    };
    browser.page(MenuItem::Bridges, &format!("Bridge {}", one.name), content)
}

fn outbound(one: &Bridge) -> Markup {
    parts::facts(&[
        ("Backlog", parts::number(one.backlog)),
        ("Backlog in bytes", parts::number(one.backlog_bytes)),
        ("Oldest message", parts::time(one.oldest)),
        ("Delivered", parts::number(one.delivered)),
        ("Last delivery", parts::time(one.last_delivery)),
        ("Skipped", parts::number(one.skipped)),
        ("Dropped", parts::number(one.dropped)),
        ("Rejected", parts::number(one.rejected)),
    ])
}

fn configuration(one: &Bridge) -> Markup {
    let rules = one.rules.iter().map(|rule| {
        let topics = |prefix: &str| html! { code { (prefix) (rule.filter) } };
        [
            parts::cell(&rule.direction),
            topics(&rule.local_prefix),
            topics(&rule.remote_prefix),
            parts::cell(rule.qos),
        ]
    });
    html! {
        (parts::facts(&[
            ("Tenant", parts::cell(&one.tenant)),
            ("Peer", parts::cell(&one.url)),
            ("MQTT version", parts::cell(&one.protocol)),
            ("Client identifier", parts::cell(&one.client_id)),
            ("Username", parts::optional(one.username.as_ref())),
            ("Password", secret(one.has_password)),
            ("Certificate valid until", parts::time(one.certificate_expires)),
        ]))
        (parts::table("Rules", ["Direction", "Topics here", "At the peer", "QoS"], rules))
    }
}

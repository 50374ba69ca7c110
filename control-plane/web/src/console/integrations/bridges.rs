//! Bridges, with their backlogs and last errors.

use maud::{Markup, html};
use revoq_api::AdminAction;
use revoq_api::view::Bridge;
use revoq_proto::v1;

use super::{IntegrationQuery, backlog, last_error, name_cell, queues, secret, state, suggestion};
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
    let details = queues::details(&browser, &tenants.current).await?;
    let rows = all.into_iter().map(|wire| {
        let Bridge { tenant, name, url, received, inbound_skipped, queue: one, .. } =
            Bridge::new(wire, &details);
        [
            name_cell("/bridge", &tenant, &name, &url),
            state(&one.state, one.reason.as_deref()),
            backlog(one.backlog, one.oldest, now),
            parts::number(one.delivered),
            parts::number(received),
            queues::missed(&one, inbound_skipped),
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
    let found = browser.api().show_bridge(browser.caller(), v1::BridgeName { tenant, name }).await?;
    let details = queues::details(&browser, &found.tenant).await?;
    let one = Bridge::new(found, &details);
    let losses = one.possible_losses.iter().map(|loss| {
        [
            parts::cell(&loss.direction),
            parts::number(loss.count),
            parts::cell(&loss.description),
            parts::time(loss.last),
        ]
    });
    let content = html! {
        (queues::health(&browser, &one.queue, Some(one.connected_since)))
        h2 { "Outbound messages" }
        (queues::messages(&browser, &one.queue, "bridge", (&one.tenant, &one.name)))
        @if let Some(device) = &one.device {
            h2 { "Inbound messages" }
            (parts::facts(&[
                ("Published as", parts::device(&one.tenant, device)),
                ("Received", parts::number(one.received)),
                ("Last receipt", parts::time(one.last_receipt)),
                ("Skipped", parts::number(one.inbound_skipped)),
            ]))
        }
        @if losses.len() > 0 {
            h2 { "Possible losses" }
            (parts::table("Possible losses", ["Direction", "Count", "Cause", "Last"], losses))
        }
        h2 { "Configuration" }
        (configuration(&one))
    };
    browser.page(MenuItem::Bridges, &format!("Bridge {}", one.name), content)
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
            ("Session at the peer", parts::cell(if one.clean_session { "clean" } else { "persistent" })),
            ("RETAIN flag", parts::cell(if one.retain { "kept" } else { "removed" })),
            ("Queued while offline", parts::cell(&one.offline_queue)),
            ("Messages per second", parts::optional(one.rate)),
            ("ALPN", parts::optional(one.alpn.as_ref())),
            ("State topic", parts::optional(one.state_topic.as_ref())),
        ]))
        (parts::table("Rules", ["Direction", "Topics here", "At the peer", "QoS"], rules))
    }
}

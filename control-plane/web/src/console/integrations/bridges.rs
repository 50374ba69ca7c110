//! Bridges, with their backlogs and last errors.

use axum::response::{Redirect, Response};
use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::Bridge;
use revoq_proto::v1;

use super::{IntegrationQuery, backlog, last_error, name_cell, queues, secret, state};
use crate::console::layout::MenuItem;
use crate::console::response::{ConsoleQueryExtractor, HtmlResult};
use crate::console::signed_in::ConsoleSession;
use crate::console::{Problem, link, live, parts};

pub(super) async fn list(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let tenant = browser.tenant(&query.tenant);
    let now = browser.api().now();
    let request = v1::ListBridgesRequest { tenant: tenant.clone() };
    let all = browser.api().list_bridges(browser.caller(), request).await?.bridges;
    let rows = all.into_iter().map(|wire| {
        let Bridge { tenant, name, url, received, inbound_skipped, queue: one, .. } = wire.into();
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
    let content = html! {
        @if browser.may(AdminAction::CreateBridge) {
            p .actions { a .button .primary href=(link::in_tenant("/new-bridge", &tenant)) { "Create a bridge" } }
        }
        (parts::listed(rows.len(), true, "bridge"))
        @if rows.len() == 0 { (parts::empty("No bridges. A bridge exchanges messages with another MQTT broker.", "")) }
        @else { (parts::table("Bridges", heads, rows)) }
    };
    browser.page(MenuItem::Bridges, "Bridges", content)
}

async fn load(
    browser: &ConsoleSession,
    IntegrationQuery { tenant, name }: IntegrationQuery,
) -> Result<Bridge, Problem> {
    let found = browser.api().show_bridge(browser.caller(), v1::BridgeName { tenant, name }).await?;
    Ok(found.into())
}

pub(super) async fn show(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> HtmlResult {
    let one = load(&browser, query).await?;
    let content = html! {
        div data-live=(link::named("/live/bridge", &one.tenant, &one.name)) { (status(&browser, &one)) }
        h2 { "Configuration" }
        (configuration(&one))
        @if browser.may(AdminAction::DeleteBridge) { (queues::delete_button("bridge", &one.tenant, &one.name)) }
    };
    browser.page(MenuItem::Bridges, &format!("Bridge {}", one.name), content)
}

pub(super) async fn live(
    browser: ConsoleSession,
    ConsoleQueryExtractor(query): ConsoleQueryExtractor<IntegrationQuery>,
) -> Response {
    live::stream_fragment(browser, move |browser| {
        let query = query.clone();
        async move { Ok((status(&browser, &load(&browser, query).await?), true)) }
    })
}

/// Deletes a bridge with its backlog, as the confirmation has said.
pub(super) async fn delete(
    browser: ConsoleSession,
    ConsoleQueryExtractor(IntegrationQuery { tenant, name }): ConsoleQueryExtractor<IntegrationQuery>,
) -> Result<Redirect, Problem> {
    let list = link::in_tenant("/bridges", &tenant);
    browser
        .api()
        .delete_bridge(browser.caller(), v1::DeleteBridgeRequest { tenant, name, force: true })
        .await?;
    Ok(Redirect::to(&list))
}

fn status(browser: &ConsoleSession, one: &Bridge) -> Html {
    let success = one.connected_since.0.map(|_| html! { "Connected to " (one.url) "." });
    let losses = one.possible_losses.iter().map(|loss| {
        [
            parts::cell(&loss.direction),
            parts::number(loss.count),
            parts::cell(&loss.description),
            parts::time(loss.last),
        ]
    });
    html! {
        (queues::verdict(browser, &one.queue, success, "Connecting …"))
        (queues::health(browser, &one.queue, Some(one.connected_since)))
        h2 { "Outbound messages" }
        (queues::messages(browser, &one.queue, "bridge", &one.tenant, &one.name))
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
    }
}

fn configuration(one: &Bridge) -> Html {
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

//! The parts of the status that bridges and webhooks share.

use maud::{Html, html};
use revoq_api::AdminAction;
use revoq_api::view::{QueueStatus, Timestamp};

use super::{last_error, state, suggestion};
use crate::console::response::sentence;
use crate::console::signed_in::ConsoleSession;
use crate::console::{link, parts, remedy};

/// Renders the cell of a list that counts the messages that were not forwarded.
pub(super) fn missed(queue: &QueueStatus, inbound: u64) -> Html {
    html! {
        (parts::number(queue.skipped + queue.dropped + queue.rejected + inbound))
        @if queue.set_aside > 0 { div .hint { (parts::grouped(queue.set_aside)) " set aside" } }
    }
}

/// Says whether messages get through. `success` describes the latest proof of that, and `idle` its absence.
pub(super) fn verdict(
    browser: &ConsoleSession,
    queue: &QueueStatus,
    success: Option<Html>,
    idle: &str,
) -> Html {
    let is_active = queue.state == "active";
    let cause = match queue.state.as_str() {
        "failing" => queue.last_error.as_ref(),
        _ if is_active => queue.last_error.as_ref().filter(|_| success.is_none()),
        _ => queue.reason.as_ref(),
    };
    html! {
        p #verdict .why .on[is_active && success.is_some()] role="status" {
            @match (cause, success) {
                (Some(cause), _) => { "Not working. " (remedy::in_selected_tenant(browser, &sentence(cause))) },
                (None, Some(success)) => (success),
                (None, None) => (idle),
            }
        }
    }
}

/// Renders the button that deletes a `bridge` or `webhook`.
pub(super) fn delete_button(kind: &str, tenant: &str, name: &str) -> Html {
    let question = html! {
        "The " (kind) " " strong { (name) } " of tenant " (tenant) " will be deleted, and the messages that it has not "
        "delivered will be discarded. This cannot be undone."
    };
    let action = link::named(&format!("/{kind}/delete"), tenant, name);
    html! { div .actions { (parts::confirm("delete", "Delete", name, question, &action)) } }
}

pub(super) fn health(browser: &ConsoleSession, queue: &QueueStatus, connected: Option<Timestamp>) -> Html {
    let mut facts = vec![("State", state(&queue.state, None))];
    facts.extend(connected.map(|since| ("Connected since", parts::time(since))));
    facts.extend([
        ("Failing since", parts::time(queue.failing_since)),
        ("Next attempt", parts::time(queue.next_attempt)),
        ("Last error", last_error(queue.last_error.as_deref(), queue.last_error_time, browser.api().now())),
    ]);
    parts::facts(&facts)
}

/// `kind` is `bridge` or `webhook`.
pub(super) fn messages(
    browser: &ConsoleSession,
    queue: &QueueStatus,
    kind: &str,
    tenant: &str,
    name: &str,
) -> Html {
    // Listing a backlog needs the same role.
    let suggest = |purpose, command: &str| {
        suggestion(browser, AdminAction::ListSetAside, purpose, &format!("{kind} {command} {name}"), tenant)
    };
    html! {
        (parts::facts(&[
            ("Backlog", parts::number(queue.backlog)),
            ("Backlog in bytes", parts::number(queue.backlog_bytes)),
            ("Oldest message", parts::time(queue.oldest)),
            ("Delivered", parts::number(queue.delivered)),
            ("Last delivery", parts::time(queue.last_delivery)),
            ("Skipped", parts::number(queue.skipped)),
            ("Set aside", parts::number(queue.set_aside)),
            ("Set aside, then evicted", parts::number(queue.set_aside_evicted)),
            ("Dropped", parts::number(queue.dropped)),
            ("Rejected", parts::number(queue.rejected)),
        ]))
        (suggest("To list the oldest queued messages:", "backlog"))
        @if queue.set_aside > 0 {
            (suggest("To list the messages that are set aside:", "set-aside"))
            (suggest("To send them again:", "resend --all"))
        }
    }
}

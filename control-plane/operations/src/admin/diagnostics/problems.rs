//! Turns a client's history into causes and next steps.

use std::collections::HashMap;
use std::net::IpAddr;

use revoq_api::shortened;
use revoq_api::view::{plural, time_span};
use revoq_credentials::Cause;
use revoq_credentials::cause::DeniedRequest;
use revoq_message_log::query::ExpiredSession;
use revoq_proto::v1;
use revoq_replica::diagnostics::reports::ip;

use super::command;

/// Older events count as problems only if they belong to the client's last connection, in milliseconds.
const RECENT_MS: u64 = 60 * 60 * 1_000;
/// How long an expired session remains a problem for a client that has connected since, in milliseconds.
const EXPIRED_MS: u64 = 24 * RECENT_MS;
/// A connected client is behind if this many messages wait on its node, or a stored one has waited this long.
const BEHIND_MESSAGES: u64 = 100;
const BEHIND_MS: u64 = 10_000;

const CHECK_TLS: &str =
    "Check the device's TLS log. The manual's page on embedded TLS has the settings for each stack.";
const PUBLISH_LESS: &str = "Make the client publish less, or raise the `limit` in its policy, the tenant's quota or the node's \
     `publish_rate_max`.";
const SUBSCRIBE_LESS: &str =
    "Use fewer or more uniform filters and groups. The guide to sessions lists the limits on subscriptions.";
const READ_FASTER: &str = "Make the client read and acknowledge faster, or subscribe to less.";
const RECONNECT: &str =
    "Nothing is wrong with the client. If it stays offline, make it reconnect after a disconnect.";

/// Makes a sentence of `text`. Without a next step, nothing is wrong.
pub(super) fn problem(cause: impl Into<v1::Cause>, text: &str, next_step: &str) -> Option<v1::ClientProblem> {
    let (first, rest) = text.split_at_checked(1).filter(|_| !next_step.is_empty())?;
    Some(v1::ClientProblem {
        cause: format!("{}{rest}.", first.to_uppercase()),
        next_step: next_step.to_owned(),
        typed_cause: Some(cause.into()),
    })
}

/// Returns the cause of the problem that an event amounts to.
pub(super) fn cause_of(event: &v1::ClientEvent) -> v1::Cause {
    let cause = event.known_cause();
    match event.kind.as_str() {
        "denied" => DeniedRequest { cause, action: event.reason.clone(), topic: event.topic.clone() }.into(),
        "dropped" => Cause::Dropped { reason: event.reason.clone() }.into(),
        "disconnected" => cause_of_disconnect(&event.reason, &cause),
        _ => cause.into(),
    }
}

pub(super) fn cause_of_disconnect(reason: &str, detail: &Cause) -> v1::Cause {
    if *detail == Cause::Other { v1::Cause::named(reason) } else { detail.into() }
}

/// Lists the problems, beginning with the one that keeps the client `offline`. Events with the same next step are
/// represented by the latest, and those whose remedy has been applied are left out.
pub(super) fn list(
    client: &v1::ClientName,
    offline: Option<v1::ClientProblem>,
    facts: &v1::Diagnosis,
    has_own_topics: bool,
    is_remedied: &dyn Fn(&v1::ClientEvent) -> bool,
) -> Vec<v1::ClientProblem> {
    let last =
        facts.history.iter().find(|event| event.kind == "disconnected").filter(|_| !facts.is_connected);
    let offline = offline.filter(|found| !found.known_cause().is_rate() || !last.is_some_and(is_remedied));
    let mut all = Vec::from_iter(offline);
    let findings = facts.findings.iter().cloned();
    all.extend(findings.map(|finding| v1::ClientProblem {
        typed_cause: Some(v1::Cause { code: finding.kind, ..finding.typed_cause.unwrap_or_default() }),
        cause: finding.evidence,
        next_step: finding.next_step,
    }));
    let open = facts.connections.iter().filter_map(|one| Some(one.session.as_ref()?.connected_ms));
    let starts = open.chain(last.map(|last| last.last_ms.saturating_sub(last.duration_ms)));
    let since = starts.fold(facts.time_ms.saturating_sub(RECENT_MS), u64::min);
    let latest = latest_starts(facts);
    let events = facts.history.iter().filter(|event| event.last_ms >= since && !is_solved(event, &latest));
    let events = events.filter(|event| !is_remedied(event));
    for found in
        events.filter_map(|event| of_event(client, event, facts, has_own_topics)).chain(backlogs(facts))
    {
        if all.iter().all(|earlier| earlier.next_step != found.next_step) {
            all.push(found);
        }
    }
    all
}

/// Returns when the client last connected from each address.
fn latest_starts(facts: &v1::Diagnosis) -> HashMap<Option<IpAddr>, u64> {
    let open =
        facts.connections.iter().flat_map(|one| &one.session).map(|one| (one.connected_ms, &one.address));
    let ended = facts.history.iter().filter(|other| other.kind == "disconnected");
    let mut latest = HashMap::new();
    for (start, address) in
        open.chain(ended.map(|end| (end.last_ms.saturating_sub(end.duration_ms), &end.address)))
    {
        let known = latest.entry(ip(address)).or_insert(start);
        *known = start.max(*known);
    }
    latest
}

/// Returns whether a refused client has connected from the same address since.
fn is_solved(event: &v1::ClientEvent, starts: &HashMap<Option<IpAddr>, u64>) -> bool {
    (event.kind == "refused" || event.reason == "connect")
        && starts.get(&ip(&event.address)).is_some_and(|start| *start > event.last_ms)
}

pub(super) fn awaits_approval(event: &v1::ClientEvent) -> bool {
    matches!(event.known_cause(), Cause::AwaitingApproval { .. })
}

fn of_event(
    client: &v1::ClientName,
    event: &v1::ClientEvent,
    facts: &v1::Diagnosis,
    has_own_topics: bool,
) -> Option<v1::ClientProblem> {
    let v1::ClientEvent { kind, reason, detail, topic, count, .. } = event;
    let ago = time_span(facts.time_ms.saturating_sub(event.last_ms));
    let when = if *count == 1 { format!("{ago} ago") } else { format!("{count} times, last {ago} ago") };
    let dropped = |because| format!("a message for it was dropped {when}, because {because}");
    let cause = event.known_cause();
    let is_throttled = cause.is_rate();
    let problem = |text: &str, next_step: &str| problem(cause_of(event), text, next_step);
    match (kind.as_str(), reason.as_str()) {
        ("denied", _) if cause == Cause::LimitSubscriptions => problem(
            &format!("`{}` was refused {when} ({detail})", format!("{reason} {topic}").trim_end()),
            SUBSCRIBE_LESS,
        ),
        ("denied", _) => {
            let explain = if client.device.is_empty() {
                "revoqctl policy list".to_owned()
            } else {
                command("policy explain", client)
            };
            if reason == "will" {
                return problem(
                    &format!("its will on `{topic}` was denied {when} ({detail}), and is not published"),
                    &format!(
                        "Correct the will, or let the client publish it. `{explain}` lists its policies."
                    ),
                );
            }
            let text = format!("`{}` was denied {when} ({detail})", format!("{reason} {topic}").trim_end());
            let remedy = match cause {
                Cause::NoStatement => for_missing_statement(client, reason, has_own_topics),
                _ => format!("Correct the client, or let it {reason}."),
            };
            problem(&text, &format!("{remedy} `{explain}` lists its policies."))
        }
        // The status covers a credential that is still denied.
        ("refused", _) if cause.is_suspension() && !facts.is_connected => None,
        ("refused", _) => {
            problem(&format!("it was refused {when} ({reason})"), &after_refusal(client, &cause))
        }
        ("dropped", "too_large") => problem(
            &dropped("it exceeded the client's Maximum Packet Size"),
            "Raise that size in the client, or send smaller messages.",
        ),
        ("dropped", "expired") => problem(&dropped("it expired in the queue"), READ_FASTER),
        ("dropped", _) => problem(&dropped("its queue was full"), READ_FASTER),
        ("stalled", _) => Some(stall(event, facts)),
        ("throttled", _) => {
            problem(&format!("it exceeded {detail}, and was slowed down {when}"), PUBLISH_LESS)
        }
        ("disconnected", "connection_lost") if !matches!(cause, Cause::TlsAlert { .. }) && !is_throttled => {
            None
        }
        (
            "disconnected",
            "connection_lost" | "keep_alive_timeout" | "protocol_error" | "too_slow" | "taken_over",
        ) => {
            let (because, next_step) = after_disconnect(reason, detail, &cause);
            // A device that reconnects before its node has noticed the loss takes over from itself.
            let is_routine = reason == "taken_over" && *count < 3 && !is_throttled;
            problem(&format!("a connection ended {when}, because {because}"), next_step)
                .filter(|_| !is_routine)
        }
        _ => None,
    }
}

fn for_missing_statement(client: &v1::ClientName, action: &str, has_own_topics: bool) -> String {
    let v1::ClientName { tenant, device, .. } = client;
    if !has_own_topics || device.is_empty() || action == "connect" {
        return format!("Correct the client, or let it {action}.");
    }
    let own = match device.contains(['/', '+', '#']) {
        true => format!(
            "A name with `/`, `+` or `#` has no topics of its own, so let it {action} with another policy."
        ),
        false => format!("Use a topic in `devices/{device}/#`, or let it {action} with another policy."),
    };
    format!(
        "{own} To open every topic to every client, run `revoqctl policy apply allow-all --tenant {tenant}`."
    )
}

fn stall(event: &v1::ClientEvent, facts: &v1::Diagnosis) -> v1::ClientProblem {
    let id = shortened(&event.client_id);
    let waiting = plural(event.count, "message");
    let span = time_span(facts.time_ms.saturating_sub(event.first_ms));
    v1::ClientProblem {
        typed_cause: Some(Cause::Stalled { client_id: event.client_id.clone(), count: event.count }.into()),
        cause: format!("Client `{id}` has acknowledged nothing for {span}, with {waiting} in flight."),
        next_step: "Check that the client's message handler returns, and that it acknowledges every message."
            .to_owned(),
    }
}

fn backlogs(facts: &v1::Diagnosis) -> Vec<v1::ClientProblem> {
    let behind = |id: &str, count| {
        problem(
            Cause::Behind { client_id: id.to_owned(), count },
            &format!("client `{}` is behind by {}", shortened(id), plural(count, "message")),
            READ_FASTER,
        )
    };
    let mut found = Vec::new();
    for session in facts.connections.iter().filter_map(|one| one.session.as_ref()) {
        let queued = session.activity.as_ref().map_or(0, |activity| activity.queued);
        found.extend(behind(&session.client_id, queued).filter(|_| queued >= BEHIND_MESSAGES));
    }
    for session in &facts.persistent_sessions {
        if session.node != 0 && session.messages > 0 && session.oldest_ms + BEHIND_MS < facts.time_ms {
            found.extend(behind(&session.client_id, session.messages));
        }
        if let lost @ 1.. = session.evicted + session.rejected {
            let cause = format!(
                "a quota has cost the session `{}` {}",
                shortened(&session.client_id),
                plural(lost, "message")
            );
            found.extend(problem(
                Cause::QueueQuota { client_id: session.client_id.clone(), count: lost },
                &cause,
                "See `revoqctl session queues`. Keep the client online, or raise the quota.",
            ));
        }
    }
    found
}

pub(super) fn expired_session(expired: &ExpiredSession, facts: &v1::Diagnosis) -> Option<v1::ClientProblem> {
    let age = facts.time_ms.saturating_sub(expired.time);
    let is_back =
        facts.is_connected || facts.last_disconnect.as_ref().is_some_and(|last| last.time_ms > expired.time);
    let cause = format!(
        "the session `{}` expired {} ago, after {} offline, and lost {}{}",
        shortened(&expired.client_id),
        time_span(age),
        time_span(u64::from(expired.expiry_s) * 1_000),
        if expired.has_more { "at least " } else { "" },
        plural(expired.messages, "queued message"),
    );
    problem(
        Cause::SessionExpired { client_id: expired.client_id.clone(), count: expired.messages },
        &cause,
        "Make the client reconnect sooner, or give it a longer Session Expiry Interval.",
    )
    .filter(|_| !is_back || age < EXPIRED_MS)
}

/// Returns the next step for the cause of a refusal. A denial by a policy is reported with its statement instead.
pub(super) fn after_refusal(client: &v1::ClientName, cause: &Cause) -> String {
    match cause {
        Cause::PolicyDenied => String::new(),
        Cause::TlsAlert { .. } | Cause::TlsAbandoned { .. } => CHECK_TLS.to_owned(),
        Cause::WrongPassword | Cause::TooManyGuesses { .. } => {
            "Correct the password in the client, or set a new one with `revoqctl password set`.".to_owned()
        }
        Cause::Denied { .. } | Cause::Expired => {
            format!(
                "Check which credential the client uses. `{}` shows those that are valid.",
                command("device show", client)
            )
        }
        Cause::Unavailable | Cause::Overloaded | Cause::LowDisk => {
            "The cause is in the cluster. Run `revoqctl cluster status`.".to_owned()
        }
        _ => format!(
            "Correct that cause. `{}` shows the client's next attempt.",
            command("device trace", client)
        ),
    }
}

/// Returns the end of the sentence "The connection ended, because", and the next step.
pub(super) fn after_disconnect(reason: &str, detail: &str, cause: &Cause) -> (String, &'static str) {
    let violation = "it violated the protocol or a limit";
    let (because, next_step) = match reason {
        _ if cause.is_rate() => {
            return (format!("its packets, including pings, were {detail}"), PUBLISH_LESS);
        }
        "client_disconnect" => ("the client sent DISCONNECT", ""),
        "connection_lost" if matches!(cause, Cause::TlsAlert { .. }) => {
            return (format!("its TLS stack gave up ({detail})"), CHECK_TLS);
        }
        "connection_lost" => (
            "the connection closed without DISCONNECT",
            "Check the device's power, process and network, and the idle timeout of any proxy.",
        ),
        "keep_alive_timeout" => (
            "it missed its keep-alive",
            "Check the device's network, and that nothing blocks its MQTT loop. A longer keep-alive tolerates more.",
        ),
        "protocol_error" if *cause == Cause::PacketTooLarge => (
            violation,
            "Send smaller messages, or raise `packet_size_max` on the broker nodes. Its default is 1 MiB.",
        ),
        "protocol_error" if *cause == Cause::WildcardInTopic => {
            (violation, "Publish to a topic without + and #.")
        }
        "protocol_error" => (violation, "Correct the client. `revoqctl device trace` shows its packets."),
        "taken_over" => (
            "another connection took its client ID",
            "Give each client its own ID. If there should be only one, its credential may have been copied.",
        ),
        "too_slow" => ("it did not keep up with its messages", READ_FASTER),
        "memory_limit" => (
            "its unfinished packets, topic aliases or will held the most when its broker node ran out of memory for them",
            "Make it send smaller packets and shorter topics, or give the node more memory.",
        ),
        "denied" => (
            "its credential was denied at the time",
            "See `revoqctl audit list`, and make it reconnect with a valid credential.",
        ),
        "ordered" => {
            ("an administrator disconnected it", "`revoqctl audit list` shows who. The client may reconnect.")
        }
        "expired" => ("its credential expired", "Make it reconnect with a valid credential."),
        "policy" => ("a policy denied it", "Check its policies and their limits."),
        "certificate_required" => ("certificates became required", "Give it a certificate."),
        "credential_required" => ("anonymous clients became forbidden", "Give it a credential."),
        "topic_map" => ("a topic map changed its subscriptions", RECONNECT),
        "draining" | "moved" => ("its broker node was shut down, drained or rebalanced", RECONNECT),
        "node_lost" | "lapsed" => ("its broker node failed or was cut off", RECONNECT),
        "log_replaced" => ("the cluster was restored or recovered", RECONNECT),
        "aborted" => (
            "its broker node could not complete CONNECT or store a message",
            "Run `revoqctl cluster status`.",
        ),
        _ => ("of a cause that was not recorded", ""),
    };
    (if detail.is_empty() { because.to_owned() } else { format!("{because} ({detail})") }, next_step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_follows_from_the_cause_whatever_its_text() {
        let event = |kind: &str, reason: &str, cause: Cause| v1::ClientEvent {
            kind: kind.to_owned(),
            reason: reason.to_owned(),
            detail: "reworded".to_owned(),
            typed_cause: Some(cause.into()),
            ..Default::default()
        };
        for (event, next_step) in [
            (event("refused", "wrong password", Cause::TlsAlert { failure: None }), CHECK_TLS),
            (event("disconnected", "connection_lost", Cause::TlsAlert { failure: None }), CHECK_TLS),
            (event("disconnected", "connection_lost", Cause::RateQuota), PUBLISH_LESS),
            (event("denied", "subscribe", Cause::LimitSubscriptions), SUBSCRIBE_LESS),
        ] {
            let found = of_event(&Default::default(), &event, &Default::default(), false).expect("a problem");
            assert_eq!((found.next_step.as_str(), found.typed_cause), (next_step, Some(cause_of(&event))));
        }
    }

    #[test]
    fn a_refusal_is_a_problem_until_its_address_connects() {
        let event = |kind: &str, reason: &str, address: &str, last_ms| {
            let [kind, reason, address] = [kind, reason, address].map(str::to_owned);
            v1::ClientEvent { kind, reason, address, last_ms, ..Default::default() }
        };
        for (address, time, problems) in [("192.0.2.1:2", 3, 0), ("192.0.2.1:2", 1, 1), ("192.0.2.9:2", 3, 1)]
        {
            let history = vec![
                event("disconnected", "client_disconnect", address, time),
                event("denied", "connect", "192.0.2.1:1", 2),
            ];
            let facts = v1::Diagnosis { history, ..Default::default() };
            assert_eq!(
                list(&Default::default(), None, &facts, false, &|_| false).len(),
                problems,
                "{address} at {time}"
            );
        }
    }

    #[test]
    fn merging_and_explaining_a_history_is_linear_in_its_events() {
        let cost = |count: u64| {
            let event = |number| v1::ClientEvent {
                kind: "refused".to_owned(),
                address: format!("192.0.2.{number}:1"),
                count: 1,
                ..Default::default()
            };
            let report = v1::ClientReport { history: (0..count).map(event).collect(), ..Default::default() };
            let used = allocation_counter::measure(|| {
                let history = revoq_replica::diagnostics::reports::merge(report.clone(), report).history;
                assert!(history.len() as u64 == count && history.iter().all(|event| event.count == 2));
                let facts = v1::Diagnosis { history, ..Default::default() };
                assert_eq!(list(&Default::default(), None, &facts, false, &|_| false).len(), 1);
            });
            used.count_total
        };
        assert!(cost(200) <= 15 * cost(20));
    }
}

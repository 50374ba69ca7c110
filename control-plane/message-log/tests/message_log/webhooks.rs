//! The subscriptions of webhooks.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::query::MessageLimits;
use revoq_message_log::query::webhooks::{self, WebhookBacklog};
use revoq_message_log::set_aside::{
    Refusal, RefusalSource, SET_ASIDE_BATCH_MAX, SET_ASIDE_BYTES_MAX, SET_ASIDE_MESSAGES_MAX,
    SetAsideRemoval, SetAsideTotals,
};
use revoq_message_log::webhook::{WebhookCommand, WebhookId, WebhookProgress, WebhookSubscription};
use revoq_message_log::{DiscardTarget, LogCommand, Outcome, Position, QueueRef, UpgradeRule};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::quotas::quotas;

fn at_most(messages_max: usize) -> MessageLimits {
    MessageLimits { messages_max, bytes_max: usize::MAX }
}

fn id(revision: u64) -> WebhookId {
    WebhookId { tenant: "t".to_owned(), revision }
}

fn run(log: &mut TestLog, command: &WebhookCommand) {
    while log.apply_as_leader(LogCommand::Webhook(command.clone())) == Outcome::More {}
}

fn subscribe(log: &mut TestLog, webhook: u64) {
    run(log, &WebhookCommand::Subscribe(id(webhook), "#".to_owned()));
}

fn stored(log: &TestLog, webhook: u64) -> WebhookSubscription {
    webhooks::subscription(&log.store, &id(webhook)).expect("reads").expect("is subscribed")
}

fn backlog(log: &TestLog, webhook: u64) -> (u64, u64) {
    let WebhookBacklog { messages, dropped, .. } =
        webhooks::measure(&log.store, &stored(log, webhook)).expect("reads");
    (messages, dropped)
}

fn deliver(log: &mut TestLog, webhook: u64, count: usize) -> WebhookCommand {
    let WebhookSubscription { queue, progress, .. } = stored(log, webhook);
    let sent = webhooks::messages(
        &log.store,
        QueueRef { tenant: "t", number: queue },
        progress.until,
        at_most(count),
    )
    .expect("reads");
    let requests = progress.requests + 1;
    let delivered = progress.delivered + count as u64;
    let progress = WebhookProgress { requests, delivered, until: sent[count - 1].position, ..progress };
    let report = WebhookCommand::Report(vec![(id(webhook), progress)]);
    run(log, &report);
    report
}

#[test]
fn repeated_commands_change_nothing_and_a_long_report_takes_several_steps() {
    let mut log = TestLog::new();
    subscribe(&mut log, 1);
    let message = &message("a", QoS::AtLeastOnce, false, "x");
    let publish = plain_publish(message);
    log.send(A, &vec![LogCommand::Publish(publish); 1500]);
    let early = deliver(&mut log, 1, 10);
    deliver(&mut log, 1, 1400);
    run(&mut log, &early);
    subscribe(&mut log, 1);
    log.tick(1_000_000_000);
    assert_eq!((backlog(&log, 1), log.usage().queued), ((90, 0), 90));
    run(&mut log, &WebhookCommand::Unsubscribe(id(1)));
    log.sweep("t");
    assert_eq!(log.usage().queued, 0);
}

#[test]
fn subscribers_of_one_filter_have_their_own_backlogs_and_drops() {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Quotas));
    log.apply_as_leader(LogCommand::SetQuotas(quotas(QueueOverflowPolicy::DropOldest, 2000)));
    let session = log.subscriber("client", "#", QoS::AtLeastOnce);
    log.publish("a", "before");
    (1..=2).for_each(|webhook| subscribe(&mut log, webhook));
    for _ in 0..100 {
        log.publish("a", "x");
        deliver(&mut log, 1, 1);
    }
    let kept = webhooks::messages(&log.store, stored(&log, 2).queue_ref(), Position::START, at_most(100));
    let kept = kept.expect("reads").len() as u64;
    log.finish(session, Position::end_of(log.index), &[]);
    log.sweep("t");
    assert!((1..100).contains(&kept), "{kept}");
    assert_eq!([backlog(&log, 1), backlog(&log, 2)], [(0, 0), (kept, 100 - kept)]);

    let discard = LogCommand::Discard(DiscardTarget::Tenant { tenant: "t", until: Position(u64::MAX) });
    while log.apply_as_leader(discard.clone()) == Outcome::More {}
    assert_eq!((log.tables("t"), webhooks::subscribed(&log.store)), (String::new(), Ok(Vec::new())));
}

#[test]
fn only_webhooks_queue_qos_0_and_clients_cannot_reach_their_queues() {
    let mut log = TestLog::new();
    subscribe(&mut log, 1);
    run(&mut log, &WebhookCommand::Confirm(Position::START));
    let session = log.claim(A, claim("client"));
    for filter in ["#", "a/b/#"] {
        log.subscribe(session, filter, QoS::AtLeastOnce);
    }
    assert_eq!(log.subscribe(session, &stored(&log, 1).filter, QoS::AtLeastOnce), None);
    assert_eq!(log.publish("$share/webhook-1/a", "forged"), Outcome::Published(false));
    log.publish_as(&message("a", QoS::AtMostOnce, false, "zero"));
    log.publish("a", "one");
    assert_eq!((log.read(&session).as_str(), backlog(&log, 1), log.usage().queued), ("one", (2, 0), 2));

    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Quotas));
    log.apply_as_leader(LogCommand::SetQuotas(quotas(QueueOverflowPolicy::Reject, 1)));
    assert_eq!(log.publish_as(&message("a", QoS::AtMostOnce, true, "kept")), Outcome::Published(true));
    let rejected = webhooks::measure(&log.store, &stored(&log, 1)).expect("reads").rejected;
    assert_eq!((log.usage().retained, rejected), (1, 1));
}

fn subscribe_bridge(log: &mut TestLog, bridge: u64, rules: &[&str]) -> Outcome {
    let rules = rules.iter().map(|rule| rule.parse().expect("a rule")).collect();
    log.apply_as_leader(LogCommand::Webhook(WebhookCommand::SubscribeBridge(id(bridge), 7, rules)))
}

fn contents(messages: &[webhooks::WebhookMessage]) -> Vec<String> {
    messages
        .iter()
        .map(|one| format!("{}={}", one.message.topic(), one.message.payload().escape_ascii()))
        .collect()
}

#[test]
fn a_bridge_has_one_queue_for_all_its_filters_and_keeps_it_when_they_change() {
    let mut log = TestLog::new();
    log.publish_as(&message("a/old", QoS::AtLeastOnce, true, "0"));
    subscribe_bridge(&mut log, 1, &["a/#", "+/x", "b", "c in"]);
    subscribe(&mut log, 2);
    for topic in ["b", "a/x", "c"] {
        log.publish_as(&message(topic, QoS::AtLeastOnce, true, "1"));
    }
    let queue = QueueRef { tenant: "t", number: stored(&log, 1).queue };
    let filter = "a/#".parse().expect("a filter");
    let unqueued = webhooks::unqueued_retained(&log.store, queue, queue.number, &filter, None, 10);
    assert_eq!(contents(&unqueued.expect("reads").0), ["a/old=0"]);

    run(&mut log, &WebhookCommand::Confirm(Position::end_of(queue.number.index())));
    subscribe_bridge(&mut log, 1, &["a/#", "c both"]);
    assert_eq!(webhooks::is_confirmed(&log.store, &stored(&log, 1)), Ok(false));
    let topics = vec!["a/absent", "b", "c"];
    let until = Position(u64::MAX);
    log.apply_as_leader(LogCommand::Discard(DiscardTarget::Retained { tenant: "t", topics, until }));
    let queued = webhooks::messages(&log.store, queue, Position::START, at_most(10)).expect("reads");
    assert_eq!(contents(&queued), ["b=1", "a/x=1", "c="]);
    assert_eq!([backlog(&log, 1), backlog(&log, 2)], [(3, 0); 2]);

    let discard = LogCommand::Discard(DiscardTarget::Tenant { tenant: "t", until });
    while log.apply_as_leader(discard.clone()) == Outcome::More {}
    assert_eq!(log.tables("t"), "");
}

#[test]
fn a_bridge_keeps_its_rules_if_the_new_ones_have_too_many_shapes() {
    let mut log = TestLog::new();
    subscribe_bridge(&mut log, 1, &["old"]);
    let rules: Vec<String> = (1..=256).map(|levels| "/".repeat(levels)).collect();
    let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
    assert_eq!(subscribe_bridge(&mut log, 1, &rules), Outcome::Full);
    assert_eq!(["old", "/"].map(|topic| log.publish(topic, "x")), [true, false].map(Outcome::Published));
}

fn queued(log: &TestLog) -> Vec<webhooks::WebhookMessage> {
    let WebhookSubscription { queue, progress, .. } = stored(log, 1);
    webhooks::messages(
        &log.store,
        QueueRef { tenant: "t", number: queue },
        progress.until,
        at_most(SET_ASIDE_BATCH_MAX),
    )
    .expect("reads")
}

fn set_aside_totals(log: &TestLog) -> SetAsideTotals {
    webhooks::set_aside_totals(&log.store, stored(log, 1).queue_ref()).expect("reads")
}

/// Sets the whole backlog aside, with every command repeated.
fn refuse_backlog(log: &mut TestLog) -> SetAsideTotals {
    let refusal = |one: &webhooks::WebhookMessage| Refusal {
        source: RefusalSource::Queue(one.position),
        reason: "denied".to_owned(),
    };
    let refusals: Vec<_> = queued(log).iter().map(refusal).collect();
    let count = refusals.len();
    let command = WebhookCommand::SetAside(id(1), refusals);
    run(log, &command);
    deliver(log, 1, count);
    run(log, &command);
    set_aside_totals(log)
}

#[test]
fn a_resent_message_is_retained_only_if_it_is_still_current() {
    let mut log = TestLog::new();
    log.publish_as(&message("old", QoS::AtLeastOnce, true, "0"));
    subscribe_bridge(&mut log, 1, &["#"]);
    for (topic, payload) in [("a", "1"), ("a", "2"), ("b", "3")] {
        log.publish_as(&message(topic, QoS::AtLeastOnce, true, payload));
    }
    let refusal = Refusal { source: RefusalSource::Retained("old".to_owned()), reason: String::new() };
    run(&mut log, &WebhookCommand::SetAside(id(1), vec![refusal]));
    let SetAsideTotals { messages, first, last, .. } = refuse_backlog(&mut log);
    assert_eq!((messages, log.usage().queued), (4, 0));
    for (first, resends) in [(last, false), (first, true), (first, true)] {
        run(&mut log, &WebhookCommand::RemoveSetAside(id(1), SetAsideRemoval { first, last, resends }));
    }
    let resent = queued(&log);
    assert_eq!(contents(&resent), ["old=0", "a=1", "a=2"]);
    assert_eq!(resent.iter().map(|one| one.message.retain()).collect::<Vec<_>>(), [true, false, true]);
    let totals = set_aside_totals(&log);
    assert_eq!((totals.messages, totals.bytes, totals.resent, backlog(&log, 1)), (0, 0, 3, (3, 0)));
}

#[test]
fn the_messages_that_are_set_aside_are_limited_and_end_with_their_webhook() {
    let mut log = TestLog::new();
    subscribe(&mut log, 1);
    let small = &message("a", QoS::AtLeastOnce, false, "x");
    for _ in 0..=SET_ASIDE_MESSAGES_MAX / 1000 {
        log.send(A, &vec![LogCommand::Publish(plain_publish(small)); 1000]);
        refuse_backlog(&mut log);
    }
    let totals = set_aside_totals(&log);
    assert_eq!((totals.messages, totals.evicted), (SET_ASIDE_MESSAGES_MAX, 1000));
    let large = "x".repeat(6 * 1024 * 1024);
    for _ in 0..3 {
        log.publish("a", &large);
        assert!(refuse_backlog(&mut log).bytes <= SET_ASIDE_BYTES_MAX);
    }
    assert_eq!(set_aside_totals(&log).messages, 2);
    run(&mut log, &WebhookCommand::Unsubscribe(id(1)));
    assert!(!log.tables("t").contains(['J', 'N']), "{}", log.tables("t"));
}

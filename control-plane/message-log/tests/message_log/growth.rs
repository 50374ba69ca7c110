//! The row accesses of a command or query grow no faster than its input and output.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::findings::{STORED_PER_KIND_MAX, StoredFinding};
use revoq_message_log::set_aside::{Refusal, RefusalSource, SET_ASIDE_MESSAGES_MAX};
use revoq_message_log::webhook::{WebhookCommand, WebhookId};
use revoq_message_log::{
    ClaimCommand, DiscardTarget, LogCommand, Outcome, Position, PublishCommand, Session, SubscribeCommand,
    UpgradeRule, WillDecision, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::recording::{RecordingLog, names};
use crate::retained_scan::log_with;

fn log() -> RecordingLog {
    RecordingLog::new(QueueOverflowPolicy::Reject, 1 << 30)
}

/// Counts the reads, seeks, scanned rows and writes of an action.
fn cost(log: &mut RecordingLog, action: impl FnOnce(&mut RecordingLog)) -> usize {
    log.accesses.take();
    action(log);
    log.accesses.take().total()
}

#[track_caller]
fn assert_constant(n: usize, cost: impl Fn(usize) -> usize) {
    assert_eq!(cost(n), cost(10 * n));
}

#[track_caller]
fn assert_linear(n: usize, cost: impl Fn(usize) -> usize) {
    let costs = [n, 10 * n].map(cost);
    assert!(costs[1] <= 11 * costs[0], "{costs:?}");
}

fn publish(log: &mut RecordingLog, topic: &str, groups: usize) {
    let message = message(topic, QoS::AtLeastOnce, false, "x");
    let publish = PublishCommand { groups: (0..groups as u64).collect(), ..plain_publish(&message) };
    assert_eq!(log.send(&[LogCommand::Publish(publish)]), [Outcome::Published(true)]);
}

fn subscriber(log: &mut RecordingLog, filters: &[String]) -> Session<'static> {
    let session = log.connect(&names("c", 1))[0];
    log.subscribe(&vec![session; filters.len()], filters, None);
    session
}

#[test]
fn a_message_costs_the_same_for_any_number_of_offline_sessions() {
    for (filter, groups) in [("a", 0), ("$share/g/a", 1)] {
        assert_constant(50, |sessions| {
            let mut log = log();
            let sessions = log.connect(&names("c", sessions));
            log.subscribe(&sessions, &[filter.to_owned()], (groups > 0).then_some(0));
            log.complete(&LogCommand::ProcessLost(A));
            cost(&mut log, |log| publish(log, "a", groups))
        });
    }
}

#[test]
fn a_message_for_the_groups_of_an_offline_session_needs_no_scan() {
    assert_linear(100, |groups| {
        let mut log = log();
        log.complete(&LogCommand::Enable(UpgradeRule::CompleteDelivery));
        let session = log.connect(&names("c", 1));
        for group in 0..groups as u64 {
            log.subscribe(&session, &[format!("$share/{group}/a")], Some(group));
        }
        log.complete(&LogCommand::ProcessLost(A));
        log.stored.clear();
        publish(&mut log, "a", groups);
        assert_eq!(log.stored.len(), groups);
        log.accesses.take();
        publish(&mut log, "a", groups);
        let accesses = log.accesses.take();
        assert!(accesses.scans == 0 && accesses.reads + accesses.writes <= 8 * groups + 20, "{accesses:?}");
        accesses.reads + accesses.writes
    });
}

#[test]
fn a_message_costs_the_same_for_any_number_of_filters_of_one_shape() {
    assert_constant(1_000, |filters| {
        let mut log = log();
        subscriber(&mut log, &names("+", filters));
        cost(&mut log, |log| publish(log, "a/7", 0))
    });
}

/// A topic that 256 shapes of filter match.
pub(crate) const DEEP_TOPIC: &str = "a/a/a/a/a/a/a/a";

/// Returns filters of different shapes that match [`DEEP_TOPIC`].
pub(crate) fn overlapping(count: usize) -> Vec<String> {
    let level = |shape: usize, bit: usize| if (shape >> bit) & 1 == 0 { "a" } else { "+" };
    (0..count).map(|shape| (0..8).map(|bit| level(shape, bit)).collect::<Vec<_>>().join("/")).collect()
}

#[test]
fn a_message_is_linear_in_its_overlapping_filters() {
    assert_linear(25, |shapes| {
        let mut log = log();
        subscriber(&mut log, &overlapping(shapes));
        cost(&mut log, |log| publish(log, DEEP_TOPIC, 0))
    });
}

#[test]
fn the_command_that_publishes_wills_is_bounded_whatever_the_number_of_overlapping_filters() {
    for shapes in [25, 250] {
        let mut log = log();
        subscriber(&mut log, &overlapping(shapes));
        let ids = names("w", 1_000);
        let message = message(DEEP_TOPIC, QoS::AtLeastOnce, false, "gone");
        let claims =
            ids.iter().map(|id| LogCommand::Claim(ClaimCommand { will: will(&message, 0), ..claim(id) }));
        log.send(&claims.collect::<Vec<_>>());
        log.complete(&LogCommand::ProcessLost(A));
        log.accesses.take();
        let mut published = 0;
        while let wills @ 1.. = publish_wills(&mut log) {
            published += wills;
            assert!(log.accesses.take().writes <= 8_000);
        }
        assert_eq!(published, 1_001);
    }
}

#[test]
fn a_message_is_linear_in_the_webhooks_and_bridge_rules_that_match_it() {
    let id = |revision| WebhookId { tenant: "t".to_owned(), revision };
    assert_linear(2, |webhooks| {
        let mut log = log();
        for revision in 1..=webhooks as u64 {
            log.complete(&LogCommand::Webhook(WebhookCommand::Subscribe(id(revision), "#".to_owned())));
        }
        cost(&mut log, |log| publish(log, "a", 0))
    });
    assert_linear(6, |rules| {
        let mut log = log();
        let rules = overlapping(rules).into_iter().map(|rule| rule.parse().expect("a rule"));
        log.complete(&LogCommand::Webhook(WebhookCommand::SubscribeBridge(id(1), 7, rules.collect())));
        cost(&mut log, |log| publish(log, DEEP_TOPIC, 0))
    });
}

#[test]
fn a_message_is_linear_in_the_bridges_that_match_it() {
    assert_linear(1, |bridges| {
        let mut log = log();
        for revision in 1..=bridges as u64 {
            let id = WebhookId { tenant: "t".to_owned(), revision };
            let rules = overlapping(6).into_iter().map(|rule| rule.parse().expect("a rule"));
            log.complete(&LogCommand::Webhook(WebhookCommand::SubscribeBridge(id, 7, rules.collect())));
        }
        cost(&mut log, |log| publish(log, DEEP_TOPIC, 0))
    });
}

#[test]
fn setting_messages_aside_and_removing_them_are_linear_in_their_number() {
    let id = WebhookId { tenant: "t".to_owned(), revision: 1 };
    // The larger number evicts as many as it keeps.
    assert_linear(usize::try_from(SET_ASIDE_MESSAGES_MAX / 5).expect("a small number"), |count| {
        let topics = names("a", count);
        let mut log = log_with(topics.iter().cloned(), "x");
        log.complete(&LogCommand::Webhook(WebhookCommand::Subscribe(id.clone(), "#".to_owned())));
        let refusal = |topic: &String| Refusal {
            source: RefusalSource::Retained(topic.clone()),
            reason: String::new(),
        };
        cost(&mut log, |log| {
            for topics in topics.chunks(1_000) {
                let refusals = topics.iter().map(refusal).collect();
                log.complete(&LogCommand::Webhook(WebhookCommand::SetAside(id.clone(), refusals)));
            }
            log.complete(&LogCommand::Webhook(WebhookCommand::Unsubscribe(id.clone())));
        })
    });
}

#[test]
fn storing_findings_costs_the_sum_of_the_new_and_the_stored_ones() {
    assert_linear(STORED_PER_KIND_MAX / 10, |stored| {
        let mut log = log();
        log.complete(&LogCommand::Enable(UpgradeRule::DeviceOversight));
        let store = |log: &mut RecordingLog, devices: &[String]| {
            let finding = |device: &String| StoredFinding {
                tenant: "t".to_owned(),
                device: device.clone(),
                ..StoredFinding::default()
            };
            log.complete(&LogCommand::StoreFindings(devices.iter().map(finding).collect()));
        };
        names("old", stored).chunks(100).for_each(|devices| store(&mut log, devices));
        cost(&mut log, |log| store(log, &names("new", stored / 20)))
    });
}

/// Publishes one page of pending wills, and returns their number.
fn publish_wills(log: &mut RecordingLog) -> usize {
    let wills = query::pending_wills(log, Position::START).expect("the read succeeds");
    let decisions =
        wills.iter().map(|will| WillDecision { will: will.position, is_authorized: true, presented: None });
    log.complete(&LogCommand::DecideWills(decisions.collect()));
    wills.len()
}

#[test]
fn subscribing_resuming_and_expiring_are_linear_in_a_sessions_subscriptions() {
    let costs = [1_000, 10_000].map(|filters| {
        let mut log = log();
        let subscribing = cost(&mut log, |log| _ = subscriber(log, &names("a", filters)));
        log.complete(&LogCommand::ProcessLost(A));
        let resuming = cost(&mut log, |log| {
            let session = log.connect(&names("c", 1))[0];
            let state = query::resume_state(log, "t", session.number).expect("the read succeeds");
            assert_eq!(state.subscriptions.len(), filters);
        });
        log.complete(&LogCommand::ProcessLost(A));
        log.log.time += 1_000_000;
        let expiring = cost(&mut log, |log| log.complete(&LogCommand::Tick));
        assert_eq!(log.log.usage().sessions, 0);
        [subscribing, resuming, expiring]
    });
    assert!((0..3).all(|step| costs[1][step] <= 11 * costs[0][step]), "{costs:?}");
}

#[test]
fn a_subscription_costs_the_same_beside_any_number_of_retained_messages() {
    assert_constant(100, |devices| {
        let mut log = log_with((0..devices).map(|device| format!("devices/{device}/state")), "x");
        let session = log.connect(&names("c", 1))[0];
        let terms = terms(QoS::AtLeastOnce);
        let subscribe = SubscribeCommand { session, filter: "devices/+/alarm", terms: &terms, group: None };
        cost(&mut log, |log| _ = log.send(&[LogCommand::Subscribe(subscribe)]))
    });
}

#[test]
fn a_page_of_a_backlog_costs_the_sum_of_the_queues_and_its_messages() {
    for (queues, per_queue) in [(10, 300), (100, 30), (100, 300)] {
        let mut log = log();
        let topics = names("a", queues);
        let session = subscriber(&mut log, &topics);
        let messages: Vec<_> =
            topics.iter().rev().map(|topic| message(topic, QoS::AtLeastOnce, false, "x")).collect();
        let commands =
            messages.iter().flat_map(|message| vec![LogCommand::Publish(plain_publish(message)); per_queue]);
        log.send(&commands.collect::<Vec<_>>());
        let cost = cost(&mut log, |log| {
            let limits = query::MessageLimits { messages_max: 256, bytes_max: usize::MAX };
            let page = query::page(log, session.to_ref(), Position::START, log.log.index, limits);
            assert_eq!(page.expect("the read succeeds").messages.len(), 256);
        });
        assert!(cost <= 5 * (queues + 256), "{cost} for {queues} queues");
    }
}

#[test]
fn wills_and_expiry_are_linear_in_the_sessions() {
    assert_linear(90, |sessions| {
        let mut log = log();
        let ids = names("c", sessions);
        let message = will_message();
        let claims =
            ids.iter().map(|id| LogCommand::Claim(ClaimCommand { will: will(&message, 5), ..claim(id) }));
        log.send(&claims.collect::<Vec<_>>());
        cost(&mut log, |log| {
            log.complete(&LogCommand::ProcessLost(A));
            log.log.time += 1_000_000;
            log.complete(&LogCommand::Tick);
            assert_eq!(publish_wills(log), sessions);
        })
    });
}

#[test]
fn listing_and_deleting_a_page_cost_the_same_beside_any_number_of_retained_messages() {
    assert_constant(200, |count| {
        let mut log = log_with(names("a", count).into_iter(), "x");
        let topics = names("a", 100);
        cost(&mut log, |log| {
            query::retained_matching(log, "t", None, None, 100).expect("the read succeeds");
            let topics = topics.iter().map(String::as_str).collect();
            log.complete(&LogCommand::Discard(DiscardTarget::Retained {
                tenant: "t",
                topics,
                until: Position(u64::MAX),
            }));
            assert_eq!(log.log.usage().retained, count as u64 - 100);
        })
    });
}

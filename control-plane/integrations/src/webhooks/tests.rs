use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use reqwest::StatusCode;
use revoq_message_log::Position;
use revoq_message_log::set_aside::RefusalSource;
use revoq_message_log::webhook::WebhookProgress;

use super::WebhookSecret;
use super::delivery::{Delivery, RequestOutcome, SentBatch};
use crate::outbound::{PostFailure, PostFailureKind, PostResponse};

fn new() -> Delivery {
    let mut delivery = Delivery::new(WebhookProgress::default());
    delivery.may_set_aside = true;
    delivery
}

fn response(status: u16) -> PostResponse {
    PostResponse { status: StatusCode::from_u16(status).expect("a status"), retry_after: None }
}

/// Sends one request at time 0 from a queue with the messages 1 to `last`, and returns its messages.
fn send(
    delivery: &mut Delivery,
    last: u64,
    receiver: impl FnOnce(&Range<u64>) -> PostResponse,
) -> (Range<u64>, RequestOutcome) {
    send_or_time_out(delivery, last, |sent| Some(receiver(sent)))
}

/// Like [`send`]. The request times out if the receiver has no response.
fn send_or_time_out(
    delivery: &mut Delivery,
    last: u64,
    receiver: impl FnOnce(&Range<u64>) -> Option<PostResponse>,
) -> (Range<u64>, RequestOutcome) {
    let first = delivery.cursor().0 + 1;
    let sent = first..(last + 1).min(first + delivery.batch_limit().min(500) as u64);
    let batch =
        SentBatch { count: sent.clone().count(), last: Position(sent.end - 1), last_id: String::new() };
    let timeout = PostFailure { error: String::new(), kind: PostFailureKind::TimedOut };
    let outcome = delivery.handle_response(0, 0, &batch, receiver(&sent).ok_or(timeout));
    (sent, outcome)
}

#[test]
fn exactly_the_rejected_messages_are_skipped_whatever_else_fails() {
    for (poisoned, outage_period) in (0..256_u64).flat_map(|set| [5, 7, 1000].map(|period| (set, period))) {
        let is_poisoned = |message: &u64| poisoned >> (message - 1) & 1 == 1;
        let mut delivery = new();
        let mut accepted = BTreeSet::new();
        while delivery.progress().until.0 < 9 {
            let request = delivery.progress().requests;
            assert!(request < 200, "no progress: {delivery:?}");
            send(&mut delivery, 9, |sent| match sent.clone().find(is_poisoned) {
                _ if request % outage_period == 1 => response(503),
                Some(_) => response(422),
                None => {
                    accepted.extend(sent.clone());
                    response(204)
                }
            });
        }
        assert_eq!(accepted, BTreeSet::from_iter((1..=9).filter(|message| !is_poisoned(message))));
        assert_eq!(delivery.progress().skipped, u64::from(poisoned.count_ones()));
        assert_eq!(delivery.progress().delivered, accepted.len() as u64);
    }
}

#[test]
fn a_long_run_of_messages_that_fail_the_receiver_is_set_aside() {
    for status in [422, 500] {
        let mut delivery = new();
        let poisoned = 5..205;
        while delivery.progress().until.0 < 300 {
            assert!(delivery.progress().requests < 5_000, "no progress: {delivery:?}");
            let fails = |sent: &Range<u64>| sent.clone().any(|message| poisoned.contains(&message));
            send(&mut delivery, 300, |sent| response(if fails(sent) { status } else { 200 }));
        }
        let set_aside = delivery.take_refusals().into_iter().map(|refusal| refusal.source);
        assert!(set_aside.eq(poisoned.map(|message| RefusalSource::Queue(Position(message)))));
        assert_eq!(delivery.progress().delivered, 100);
    }
}

#[test]
fn a_message_that_times_out_is_set_aside_after_five_timeouts() {
    for poisoned in 1..=500 {
        let mut delivery = new();
        let mut accepted = Vec::new();
        let mut timeouts = 0;
        while delivery.progress().until.0 < 600 {
            let (sent, _) = send_or_time_out(&mut delivery, 600, |sent| {
                (!sent.contains(&poisoned)).then(|| response(200))
            });
            if sent.contains(&poisoned) {
                timeouts += 1;
            } else {
                accepted.extend(sent);
            }
            assert!(timeouts <= 5, "{poisoned}: {delivery:?}");
        }
        assert!(accepted.into_iter().eq((1..=600).filter(|message| *message != poisoned)));
        let set_aside = delivery.take_refusals().into_iter().map(|refusal| refusal.source);
        assert!(set_aside.eq([RefusalSource::Queue(Position(poisoned))]));
    }
}

/// A receiver whose database hangs may still accept an empty batch.
#[test]
fn a_receiver_that_hangs_loses_nothing_whenever_it_recovers() {
    for (recovery, accepts_empty) in (0..200).flat_map(|recovery| [(recovery, false), (recovery, true)]) {
        let mut delivery = new();
        let mut accepted = Vec::new();
        while delivery.progress().until.0 < 300 {
            let works = delivery.progress().requests >= recovery;
            let (sent, _) = send_or_time_out(&mut delivery, 300, |sent| {
                (works || (accepts_empty && sent.is_empty())).then(|| response(200))
            });
            accepted.extend(sent.filter(|_| works));
        }
        assert!(accepts_empty || accepted.is_sorted(), "recovery at request {recovery}");
        accepted.sort_unstable();
        assert_eq!(accepted, Vec::from_iter(1..=300), "recovery at request {recovery}");
        assert_eq!((delivery.progress().delivered, delivery.progress().skipped), (300, 0));
    }
}

#[test]
fn a_rejected_message_costs_few_requests() {
    for poisoned in 1..=500 {
        let mut delivery = new();
        while delivery.progress().until.0 < 5000 {
            send(&mut delivery, 5000, |sent| response(if sent.contains(&poisoned) { 400 } else { 200 }));
        }
        assert!(delivery.progress().requests <= 43, "{poisoned}: {delivery:?}");
    }
}

#[test]
fn a_receiver_that_refuses_everything_loses_nothing_whenever_it_is_fixed() {
    for status in [301, 400, 401, 403, 404, 408, 410, 413, 415, 422, 429, 500, 503] {
        for refusals in 1..12 {
            let mut delivery = new();
            while delivery.progress().until.0 < 4 {
                let status = if delivery.progress().requests < refusals { status } else { 200 };
                send(&mut delivery, 4, |_| response(status));
            }
            let WebhookProgress { delivered, skipped, failing_since, retry_at, .. } = *delivery.progress();
            assert_eq!((delivered, skipped, failing_since, retry_at), (4, 0, None, None), "{status}");
        }
    }
}

#[test]
fn a_receiver_that_accepts_only_empty_batches_loses_nothing() {
    for queued in [1, 9, 10, 3000] {
        let mut delivery = new();
        let mut failures = 0;
        while failures < 5 {
            let outcome = if delivery.cursor().0 == queued {
                delivery.handle_end(0, 0).expect("messages were passed")
            } else {
                send(&mut delivery, queued, |sent| response(if sent.is_empty() { 200 } else { 422 })).1
            };
            failures += u32::from(outcome == RequestOutcome::Failed);
        }
        delivery.handle_queued();
        assert_eq!(delivery.progress().retry_at.is_some(), queued >= 10);
        while delivery.cursor().0 < queued {
            send(&mut delivery, queued, |_| response(200));
        }
        assert_eq!((delivery.progress().delivered, delivery.progress().skipped), (queued, 0));
    }
}

#[test]
fn a_receiver_that_recovers_during_a_run_of_rejections_gets_every_message_once() {
    for recovery in 0..60 {
        let mut delivery = new();
        let mut accepted = Vec::new();
        while delivery.progress().until.0 < 30 {
            let works = delivery.progress().requests >= recovery;
            let (sent, _) =
                send(&mut delivery, 30, |sent| response(if works || sent.is_empty() { 200 } else { 422 }));
            accepted.extend(sent.filter(|_| works));
        }
        accepted.sort_unstable();
        assert_eq!(accepted, Vec::from_iter(1..=30), "recovery at request {recovery}");
        assert_eq!((delivery.progress().delivered, delivery.progress().skipped), (30, 0));
    }
}

#[test]
fn after_a_failure_the_receiver_must_accept_a_message_again_before_one_is_skipped() {
    let mut delivery = new();
    let search = [(1..3, 422), (1..2, 422), (1..1, 200), (1..2, 422), (2..3, 200)];
    for (expected, status) in search.into_iter().chain([(1..2, 503), (1..2, 422), (2..3, 200), (1..2, 422)]) {
        assert_eq!(delivery.progress().until, Position::START);
        assert_eq!(send(&mut delivery, 2, |_| response(status)).0, expected);
    }
    let WebhookProgress { until, delivered, skipped, .. } = *delivery.progress();
    assert_eq!((until, delivered, skipped), (Position(2), 1, 1));
}

#[test]
fn a_rejection_with_retry_after_is_temporary() {
    let busy = PostResponse { retry_after: Some(Duration::from_secs(9)), ..response(413) };
    assert_eq!(send(&mut new(), 3, |_| busy), (1..4, RequestOutcome::Failed));
}

#[test]
fn a_failed_batch_is_repeated_unchanged_after_the_backoff_or_retry_after() {
    let mut delivery = new();
    for (queued, delay) in (3..).zip([500, 1000, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000]) {
        assert_eq!(send(&mut delivery, queued, |_| response(503)), (1..4, RequestOutcome::Failed));
        assert!(delivery.progress().retry_at.is_some_and(|at| (delay / 2..=delay).contains(&at)));
    }
    for (seconds, delay) in [(0, 250..=500), (120, 120_000..=120_000), (u64::MAX, 3_600_000..=3_600_000)] {
        delivery.handle_change();
        assert_eq!(delivery.progress().retry_at, None);
        let retry_after = Some(Duration::from_secs(seconds));
        send(&mut delivery, 9, |_| PostResponse { retry_after, ..response(429) });
        assert!(delivery.progress().retry_at.is_some_and(|at| delay.contains(&at)));
    }
    assert_eq!(send(&mut delivery, 99, |_| response(200)).0, 1..4);
    assert_eq!(send(&mut delivery, 99, |_| response(200)).0, 4..100);
}

#[test]
fn secrets_are_read_in_their_usual_forms_and_never_repeated() {
    let text = WebhookSecret::generate().expect("random").text();
    for form in [format!(" {text}\r\n"), text.replace("whsec_", ""), text.replace('=', "")] {
        assert_eq!(WebhookSecret::parse(&form).expect("valid").text(), text);
    }
    for (length, is_valid) in [(0, false), (31, false), (32, true), (86, true), (87, false)] {
        let error = WebhookSecret::parse(&"A".repeat(length)).err();
        assert_eq!(error.is_none(), is_valid, "{length}");
        assert!(error.is_none_or(|error| !error.to_string().contains("AAAA")));
    }
}

#[test]
fn a_replaced_secret_signs_for_one_more_day() {
    let [old, new] = [(); 2].map(|()| WebhookSecret::generate().expect("random"));
    let both = format!("{} {}", new.sign("id", 86_399, b""), old.sign("id", 86_399, b""));
    let later = new.sign("id", 86_400, b"");
    let new = new.replacing(old, revoq_credentials::Millis(0));
    assert_eq!([86_399, 86_400].map(|time| new.sign("id", time, b"")), [both, later]);
}

#[test]
fn a_run_of_rejected_messages_costs_requests_in_proportion_to_its_length() {
    let requests = |length: u64| {
        let mut delivery = new();
        let poisoned = 5..5 + length;
        let last = length + 100;
        while delivery.progress().until.0 < last {
            assert!(delivery.progress().requests < 20_000, "no progress: {delivery:?}");
            let fails = |sent: &Range<u64>| sent.clone().any(|message| poisoned.contains(&message));
            send(&mut delivery, last, |sent| response(if fails(sent) { 422 } else { 200 }));
        }
        delivery.progress().requests
    };
    assert!(requests(900) <= 15 * requests(90));
}

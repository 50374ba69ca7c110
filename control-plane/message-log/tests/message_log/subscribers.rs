//! The offline subscribers of a topic.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{LogCommand, query};

use crate::harness::{A, client, detach};
use crate::recording::{RecordingLog, names};

fn log() -> RecordingLog {
    RecordingLog::new(QueueOverflowPolicy::DropOldest, 1 << 30)
}

/// Lists the matching subscriptions as `CLIENT_ID=FILTER`.
fn list(log: &RecordingLog, topic: &str, limit: usize) -> (String, bool) {
    let topic = topic.parse().expect("a topic");
    let (found, is_cut) = query::offline_subscribers(log, "t", &topic, limit).expect("the read succeeds");
    let mut items = Vec::new();
    for of in found {
        items.extend(of.subscriptions.iter().map(|one| format!("{}={}", of.client_id, one.filter)));
    }
    (items.join(" "), is_cut)
}

#[test]
fn only_the_matching_subscriptions_of_offline_sessions_are_listed() {
    let mut log = log();
    let ids = names("c", 4);
    let sessions = log.connect(&ids);
    log.subscribe(&sessions, &["a/+", "other", "#", "a/+"].map(str::to_owned), None);
    log.subscribe(&sessions[1..], &["$share/g/a/b".to_owned()], Some(1));
    for (id, session) in ids.iter().zip(&sessions).take(3) {
        log.send(&[LogCommand::Detach(detach(client(id), session))]);
    }
    assert_eq!(list(&log, "a/b", 3), ("c/0=a/+ c/1=$share/g/a/b c/2=# c/2=$share/g/a/b".to_owned(), false));
    assert_eq!(list(&log, "a/b", 1), ("c/0=a/+".to_owned(), true));
    assert_eq!(list(&log, "x", 3), ("c/2=#".to_owned(), false));
    assert_eq!(list(&log, "$x", 3), (String::new(), false));
}

#[test]
fn a_search_of_a_large_fleet_is_complete_and_reads_each_session_once() {
    let mut log = log();
    let ids = names("c", 60_000);
    let sessions = log.connect(&ids);
    log.subscribe(&sessions, &ids, None);
    log.complete(&LogCommand::ProcessLost(A));
    log.accesses.take();
    // This client ID sorts last.
    assert_eq!(list(&log, "c/9999", 10), ("c/9999=c/9999".to_owned(), false));
    let accesses = log.accesses.take();
    assert!(accesses.reads <= 3 && accesses.scanned_rows <= ids.len() + 1, "{accesses:?}");
}

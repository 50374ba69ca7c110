//! The stored counts of offline sessions equal the result of reading all sessions.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::query::{self, OfflineSessionCounts};
use revoq_message_log::{ClaimCommand, Client, LogCommand, SubscribeCommand, UpgradeRule};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::random::SeededRng;
use crate::recording::{RecordingLog, names};

const ENABLE: LogCommand<'static> = LogCommand::Enable(UpgradeRule::IncrementalMaintenance);

#[test]
fn offline_counts_follow_every_change_of_a_session() {
    let clients = [("t", "a"), ("t", "b"), ("u", "a")].map(|(tenant, id)| Client { tenant, ..client(id) });
    let connect = |client, clean_start| ClaimCommand { client, clean_start, ..claim("") };
    for seed in 0..50 {
        let mut log = TestLog::new();
        let mut random = SeededRng(seed);
        let mut sessions = clients.map(|client| log.claim(A, connect(client, false)));
        for step in 0..150 {
            let at = random.below(3);
            let terms = terms(random.pick(&[QoS::AtMostOnce, QoS::AtLeastOnce]));
            let client = clients[at];
            let session = sessions[at];
            // Until it is counted, an offline session joins a group as a connected member.
            let shared = ("$share/g/c", (step > 45).then_some(1));
            let (filter, group) = random.pick(&[("a", None), ("b/#", None), shared]);
            let subscribe = SubscribeCommand { session, filter, terms: &terms, group };
            match (step, random.below(12)) {
                (30, _) => _ = log.apply_as_leader(ENABLE),
                (45 | 100, _) => _ = log.apply_as_leader(LogCommand::CountSessions),
                (_, 0..=2) => sessions[at] = log.claim(A, connect(client, random.one_in(4))),
                (_, 3) => _ = log.request(A, LogCommand::Detach(detach(client, &session))),
                (_, 4) => _ = log.apply_as_leader(LogCommand::ProcessLost(A)),
                (_, 5) => _ = log.request(A, LogCommand::Reattach { client, claim: session.claim }),
                (_, 6) => log.tick(60),
                (_, 7) => _ = log.request(A, LogCommand::Unsubscribe { session, filter }),
                _ => _ = log.request(A, LogCommand::Subscribe(subscribe)),
            }
            assert_eq!(query::are_sessions_counted(&log.store), Ok(step >= 45));
            for tenant in ["t", "u"].into_iter().filter(|_| step >= 45) {
                let stored =
                    query::tenant_usage(&log.store, tenant).map(|usage| usage.offline.unwrap_or_default());
                assert_eq!(stored, query::offline(&log.store, tenant), "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn offline_counts_read_the_fleet_once_in_bounded_steps() {
    let mut log = RecordingLog::new(QueueOverflowPolicy::DropOldest, 1 << 30);
    let ids = names("c", 5000);
    let sessions = log.connect(&ids);
    log.subscribe(&sessions, &ids, None);
    log.complete(&LogCommand::ProcessLost(A));
    log.complete(&ENABLE);
    log.accesses.take();
    log.complete(&LogCommand::CountSessions);
    assert!(log.accesses.take().entry_writes_max < 1000);

    log.connect(&ids[..1]);
    let counts = query::tenant_usage(&log, "t").expect("the read succeeds").offline;
    assert_eq!(counts, Some(OfflineSessionCounts { sessions: 4999, subscriptions: 4999 }));
    let accesses = log.accesses.take();
    assert!(accesses.reads + accesses.scanned_rows < 30, "{accesses:?}");
}

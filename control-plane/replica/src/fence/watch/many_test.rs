//! Many watchers of one replica: each sees every event once, and slow ones do not delay the others.
use std::sync::LazyLock;
use std::time::Duration;

use revoq_credentials::NodeId;
use revoq_rows::MemoryStore;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::context::SNAPSHOTS_MAX;
use super::fixture::{TestBroker, TestReplica};
use super::snapshot::tests::state;

/// Reads until the event at revision `last`. Returns the revisions of all events, and the number of
/// snapshots.
async fn read_to(broker: &mut TestBroker, last: u64) -> (Vec<u64>, usize) {
    let mut seen = Vec::new();
    let mut snapshots = 0;
    while seen.last() != Some(&last) {
        let heard = broker.receive_summary().await;
        match heard.split_once(' ').expect("a kind and revisions") {
            ("events", revisions) => {
                seen.extend(revisions.split(' ').map(|revision| revision.parse::<u64>().expect("a number")));
            }
            ("snapshot", _) => snapshots += 1,
            ("progress", _) => {}
            other => panic!("{other:?}"),
        }
    }
    (seen, snapshots)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_sees_each_event_once_and_in_order() {
    const BROKERS: u64 = 300;
    let replica = TestReplica::new();
    let mut readers = JoinSet::new();
    for node in 0..BROKERS {
        let mut broker = replica.broker_of(NodeId(1_000 + node), 1, 10).await;
        readers.spawn(async move {
            // Some read immediately, others after their next event has left the ring.
            tokio::time::sleep(Duration::from_millis(node % 50)).await;
            read_to(&mut broker, 210).await
        });
    }
    for revision in 11..=210 {
        replica.change(revision, Vec::new());
        if revision % 20 == 0 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
    let expected: Vec<u64> = (11..=210).collect();
    let mut read = 0;
    while let Some(ended) = readers.join_next().await {
        let (seen, snapshots) = ended.expect("the reader does not panic");
        assert_eq!((&seen, snapshots), (&expected, 0));
        read += 1;
    }
    assert_eq!(read, BROKERS);
}

#[tokio::test(start_paused = true)]
async fn a_compacted_resume_point_gets_a_snapshot() {
    let replica = TestReplica::new();
    for revision in 11..=60 {
        replica.change(revision, Vec::new());
    }
    replica.backend.compacted.store(40, std::sync::atomic::Ordering::SeqCst);
    let mut old = replica.broker(1, 20).await;
    assert_eq!(old.receive_summary().await, "snapshot 60");
    let mut just = replica.broker(2, 40).await;
    let (seen, snapshots) = read_to(&mut just, 60).await;
    assert_eq!((seen, snapshots), ((41..=60).collect(), 0), "from the rows, then from the ring");
    let mut new = replica.broker(3, 0).await;
    assert_eq!(new.receive_summary().await, "snapshot 60");
    let mut foreign = replica.broker(4, 9_999).await;
    assert_eq!(foreign.receive_summary().await, "snapshot 60");
    for (reason, times) in [("compacted", 1), ("new", 1), ("foreign", 1), ("oversized", 0)] {
        assert_eq!(replica.context.counts.snapshots_of(reason), times, "{reason}");
    }
    assert_eq!(replica.context.counts.cut_off_of("replaced"), 3);
}

#[tokio::test(start_paused = true)]
async fn stalled_snapshots_do_not_block_other_brokers() {
    // More than one chunk, so that a broker that reads the first still holds its permit.
    static STATE: LazyLock<MemoryStore> = LazyLock::new(|| state(2_500));
    let replica = TestReplica::of_state(Some(|| STATE.clone()));
    replica.enforce_timeouts();
    let mut slow = Vec::new();
    for node in 0..SNAPSHOTS_MAX as u64 {
        let mut broker = replica.broker_of(NodeId(1_000 + node), 1, 0).await;
        assert_eq!(broker.receive_summary().await, "snapshot 10");
        slow.push(broker);
    }
    let begun = Instant::now();
    let mut waits = replica.broker(1, 0).await;
    let mut resumes = replica.broker_of(NodeId(2_000), 1, 10).await;
    replica.change(11, Vec::new());
    assert_eq!(resumes.receive_summary().await, "events 11", "a resuming broker is not delayed");
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert_eq!(waits.receive_summary().await, "snapshot 11");
    assert_eq!(begun.elapsed().as_secs(), 6, "the first check after the stall timeout");
    assert!(replica.context.counts.cut_off_of("stalled") >= 1);
    assert_eq!(replica.context.counts.limit_of("snapshots"), 1);
    let mut first = slow.swap_remove(0);
    assert_eq!(first.receive_summary().await, "Aborted", "the stalled broker may reconnect");
}

//! Watch streams, from the broker's hello to the fence.
use std::sync::atomic::Ordering;
use std::time::Duration;

use revoq_credentials::Change;
use revoq_proto::v1::broker_message::{Farewell, Message, SessionsReply};
use revoq_proto::v1::control_message::SessionsQuery;
use revoq_proto::v1::{FenceState, FenceUpdate};
use tokio::time::{sleep, timeout};
use tokio_stream::{Stream, StreamExt};
use tonic::{Code, Status};

use super::fixture::{NODE, TestBroker, TestReplica};

/// Returns a replica and a broker that holds a lease at revision 10.
async fn with_leased_broker() -> (TestReplica, TestBroker) {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 10).await;
    broker.renew(1, 10).await;
    assert_eq!(broker.receive_summary().await, "grant 1");
    (replica, broker)
}

async fn next_update(fence: &mut (impl Stream<Item = Result<FenceUpdate, Status>> + Unpin)) -> FenceUpdate {
    let update = timeout(Duration::from_secs(60), fence.next()).await;
    update.expect("within 60 s").expect("the fence stream is open").expect("no error")
}

#[tokio::test(start_paused = true)]
async fn a_new_broker_gets_a_snapshot_then_events_then_its_grant() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 0).await;
    assert_eq!(broker.receive_summary().await, "snapshot 10");
    // The leader has committed 11, and this replica has not applied it.
    replica.backend.commit.store(11, Ordering::SeqCst);
    let mut proofs = replica.backend.proofs.subscribe();
    broker.renew(1, 10).await;
    proofs.wait_for(|proofs| *proofs >= 1).await.expect("the replica is alive");
    replica.change(11, Vec::new());
    assert_eq!(broker.receive_summary().await, "events 11");
    assert_eq!(broker.receive_summary().await, "grant 1");
}

#[tokio::test(start_paused = true)]
async fn a_resuming_broker_gets_missed_events_and_progress() {
    let replica = TestReplica::new();
    replica.change(11, Vec::new());
    replica.change(12, Vec::new());
    replica.pass(14);
    let mut broker = replica.broker(1, 11).await;
    assert_eq!(broker.receive_summary().await, "events 12");
    broker.renew(1, 12).await;
    assert_eq!(broker.receive_summary().await, "progress 14");
    assert_eq!(broker.receive_summary().await, "grant 1");
    replica.pass(15);
    assert_eq!(broker.receive_summary().await, "progress 15", "its resume point keeps up");
}

#[tokio::test(start_paused = true)]
async fn a_lagging_broker_catches_up_from_rows_or_a_snapshot() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 10).await;
    replica.change(11, Vec::new());
    assert_eq!(broker.receive_summary().await, "events 11");
    for revision in 12..=60 {
        replica.change(revision, Vec::new());
    }
    let first = broker.receive_summary().await;
    assert!(first.starts_with("events 12 13 14"), "from the rows, all at once: {first}");
    assert!(first.ends_with(" 60"), "{first}");
    for revision in 61..=120 {
        replica.change(revision, Vec::new());
    }
    replica.backend.compacted.store(80, Ordering::SeqCst);
    assert_eq!(broker.receive_summary().await, "snapshot 120");
    replica.change(121, Vec::new());
    assert_eq!(broker.receive_summary().await, "events 121");
}

#[tokio::test(start_paused = true)]
async fn a_view_from_a_lost_history_is_replaced_by_a_snapshot() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 5_000).await;
    assert_eq!(broker.receive_summary().await, "snapshot 10");
    // A broker that is merely ahead of this replica waits.
    replica.backend.commit.store(20, Ordering::SeqCst);
    let mut ahead = replica.broker(1, 15).await;
    replica.pass(20);
    assert_eq!(ahead.receive_summary().await, "progress 20");
}

#[tokio::test(start_paused = true)]
async fn a_view_from_a_lost_history_confirms_nothing() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 5_000).await;
    assert_eq!(broker.receive_summary().await, "snapshot 10");
    broker.renew(1, 5_000).await;
    while broker.receive_summary().await != "grant 1" {}
    assert_eq!(replica.context.watchers.all()[0].acknowledged(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_second_stream_of_a_node_replaces_the_first() {
    let replica = TestReplica::new();
    let mut first = replica.broker(1, 0).await;
    assert_eq!(first.receive_summary().await, "snapshot 10");
    let mut second = replica.broker(1, 10).await;
    assert_eq!(first.receive_summary().await, "Aborted");
    replica.change(11, Vec::new());
    assert_eq!(second.receive_summary().await, "events 11");
    assert_eq!(replica.context.watchers.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stream_begins_with_hello() {
    let replica = TestReplica::new();
    let mut broker = replica.stream();
    broker.renew(1, 0).await;
    assert_eq!(broker.receive_summary().await, "InvalidArgument");
    assert_eq!(replica.context.watchers.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_is_notified_and_disconnected() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 10).await;
    replica.change(11, vec![Change::NodeRemoved(NODE)]);
    assert_eq!(broker.receive_summary().await, "events 11");
    broker.acknowledge(11, 3).await;
    assert_eq!(broker.receive_summary().await, "PermissionDenied");
}

#[tokio::test(start_paused = true)]
async fn a_query_response_may_arrive_in_parts() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 0).await;
    assert_eq!(broker.receive_summary().await, "snapshot 10");
    let watcher = replica.context.watchers.all().pop().expect("the broker");
    let answer = watcher.query_sessions(SessionsQuery::default()).expect("room");
    assert_eq!(broker.receive_summary().await, "query 1");
    for more in [true, false] {
        let reply = SessionsReply {
            query: 1,
            count: 2,
            sessions: vec![Default::default()],
            more,
            ..Default::default()
        };
        broker.send(Message::Sessions(reply)).await;
    }
    let answer = answer.await.expect("answered");
    assert_eq!((answer.count, answer.sessions.len()), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn a_fence_waits_for_the_gates() {
    let (replica, mut broker) = with_leased_broker().await;
    replica.change(11, Vec::new());
    let mut fence = Box::pin(replica.keeper.fence(11).await.expect("the replica is the leader"));
    let update = next_update(&mut fence).await;
    assert!(!update.complete);
    assert_eq!(update.nodes[0].state(), FenceState::Waiting);
    assert!(update.nodes[0].until_ms > 0);
    assert_eq!(broker.receive_summary().await, "events 11");
    sleep(Duration::from_millis(5)).await;
    broker.acknowledge(11, 3).await;
    let update = next_update(&mut fence).await;
    assert!(update.complete);
    let node = &update.nodes[0];
    assert_eq!((node.state(), node.sessions_cut, node.gate_micros), (FenceState::Confirmed, 3, 50));
    assert!(node.confirmed_micros >= 5_000);
    assert!(fence.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn concurrent_renewals_share_a_leadership_proof() {
    let replica = TestReplica::new();
    let mut broker = replica.broker(1, 10).await;
    for sequence in 1..=4 {
        broker.renew(sequence, 10).await;
        sleep(Duration::from_millis(2)).await;
    }
    for sequence in 1..=4 {
        assert_eq!(broker.receive_summary().await, format!("grant {sequence}"));
    }
    let proofs = *replica.backend.proofs.borrow();
    assert!((1..=3).contains(&proofs), "{proofs} proofs: the first at once, the others together");
}

#[tokio::test(start_paused = true)]
async fn a_fence_for_an_uncommitted_revision_is_rejected() {
    let (replica, _broker) = with_leased_broker().await;
    let refused = replica.keeper.fence(11).await.err().map(|status| status.code());
    assert_eq!(refused, Some(Code::OutOfRange));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_receives_earlier_acknowledgements() {
    let (replica, mut broker) = with_leased_broker().await;
    replica.change(11, Vec::new());
    assert_eq!(broker.receive_summary().await, "events 11");
    let mut fence = Box::pin(replica.keeper.fence(11).await.expect("the replica is the leader"));
    assert!(!next_update(&mut fence).await.complete);
    broker.acknowledge(11, 2).await;
    assert!(next_update(&mut fence).await.complete);

    replica.reelect(2);
    replica.pass(12);
    assert_eq!(broker.receive_summary().await, "progress 12");
    broker.acknowledge(12, 0).await;
    let mut fence = loop {
        // The new term is noticed slightly later. Until then, the old one responds.
        match replica.keeper.fence(11).await {
            Ok(fence) => break Box::pin(fence),
            Err(status) => assert_eq!(status.code(), Code::Unavailable),
        }
        sleep(Duration::from_millis(1)).await;
    };
    loop {
        let update = next_update(&mut fence).await;
        if update.complete {
            assert_eq!((update.nodes[0].state(), update.nodes[0].sessions_cut), (FenceState::Confirmed, 2));
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fences_are_unavailable_after_an_unnoticed_reelection() {
    let (replica, mut broker) = with_leased_broker().await;
    // The replica was deposed, another leader committed 11, and it was reelected, all unnoticed by the
    // keeper.
    replica.backend.term.store(3, Ordering::SeqCst);
    replica.change(11, Vec::new());
    let refused = replica.keeper.fence(11).await.err().map(|status| status.code());
    assert_eq!(refused, Some(Code::Unavailable), "the other leader may have granted leases");
    broker.acknowledge(11, 1).await;
    broker.renew(2, 11).await;
    assert_eq!(broker.receive_summary().await, "events 11");
    replica.reelect(3);
    let mut fence = loop {
        match replica.keeper.fence(11).await {
            Ok(fence) => break Box::pin(fence),
            Err(status) => assert_eq!(status.code(), Code::Unavailable),
        }
        sleep(Duration::from_millis(1)).await;
    };
    while !next_update(&mut fence).await.complete {}
    assert_eq!(broker.receive_summary().await, "grant 2", "the renewal was resent to the new leader");
}

#[tokio::test(start_paused = true)]
async fn a_farewell_completes_the_fence() {
    let (replica, broker) = with_leased_broker().await;
    replica.change(11, Vec::new());
    let mut fence = Box::pin(replica.keeper.fence(11).await.expect("the replica is the leader"));
    assert!(!next_update(&mut fence).await.complete);
    broker.send(Message::Farewell(Farewell {})).await;
    let update = next_update(&mut fence).await;
    assert!(update.complete);
    assert_eq!(update.nodes[0].state(), FenceState::Fenced);
}

//! The rate, the offline queue, clean sessions, and the losses that a bridge reports.

use revoq_credentials::bridge::OfflineQueue;
use revoq_message_log::bridge::LossCause;
use revoq_mqtt::{Publish, QoS};

use crate::world::{World, message};

/// Sends 600 messages, and 20 more per second, to a peer that drops all but 100 per second.
fn throttled(rate: Option<u32>, duration_ms: u64) -> World {
    let mut world = World::new(&["# out 1"]);
    world.peer.is_v3 = true;
    world.options.rate = rate;
    world.queue = vec![message("a", 1); 600];
    let mut second = u64::MAX;
    world.run_with(duration_ms, |world| {
        if std::mem::replace(&mut second, world.now / 1_000) != second {
            world.peer.allowance = Some(100);
        }
        if world.now.is_multiple_of(50) && world.now + 10_000 < duration_ms {
            world.queue.push(message("a", 1));
        }
    });
    assert!(
        world.is_active() && world.progress.delivered == world.queue.len() as u64,
        "{:?}",
        world.progress
    );
    world
}

#[test]
fn a_peer_that_drops_messages_above_its_rate_receives_the_whole_backlog() {
    let world = throttled(None, 40_000);
    world.assert_error("set --rate");
    assert_eq!(world.peer.connections, 1);
}

#[test]
fn a_rate_below_the_limit_of_the_peer_avoids_drops() {
    let world = throttled(Some(70), 25_000);
    assert_eq!((world.peer.accepted.len(), &world.progress.last_error), (world.queue.len(), &None));
}

#[test]
fn the_offline_queue_selects_the_messages_that_wait_for_a_connection() {
    for (offline_queue, expected) in [
        (OfflineQueue::All, &["zero/a", "one/a", "one/0", "zero/old", "zero/current", "zero/live"][..]),
        (OfflineQueue::Qos1, &["one/a", "zero/current", "zero/live"]),
        (OfflineQueue::None, &["zero/current", "zero/live"]),
    ] {
        let mut world = World::new(&["zero/# out 0", "one/# out 1"]);
        world.options.offline_queue = offline_queue;
        world.run(5_000);
        let [old, current] =
            ["zero/old", "zero/current"].map(|topic| Publish { retain: true, ..message(topic, 1) });
        let unacknowledged = Publish { qos: QoS::AtMostOnce, ..message("one/0", 1) };
        world.retained.push(current.clone());
        world.queue = vec![message("zero/a", 1), message("one/a", 1), unacknowledged, old, current];
        world.run_with(5_000, |world| {
            world.queue.extend((world.now == 8_000).then(|| message("zero/live", 1)));
        });
        assert_eq!(world.peer.topics(), expected);
    }
}

#[test]
fn every_possible_loss_is_counted() {
    let mut world = World::new(&["# both 0"]);
    for (has_session, clean_session) in [(false, false), (true, false), (false, false), (true, true)] {
        world.peer.has_session = has_session;
        world.options.clean_session = clean_session;
        world.run(5_000);
    }
    world.queue.push(message("out", 1));
    world.peer.enqueue(message("in", 1));
    world.run(5_000);
    let losses =
        world.bridge().possible_losses.into_iter().flatten().map(|(cause, (count, _))| (cause, count));
    let expected = [
        (LossCause::OutboundQos0, 1),
        (LossCause::InboundQos0, 1),
        (LossCause::Outage, 3),
        (LossCause::SessionLost, 1),
    ];
    assert_eq!(losses.collect::<Vec<_>>(), expected);
}

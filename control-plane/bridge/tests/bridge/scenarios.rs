//! Refusals, limits, loops and changes of the rules.

use std::num::NonZeroU32;

use revoq_mqtt::{Publish, QoS, ReasonCode};

use crate::world::{World, message, rules};

fn enqueue_inbound(world: &mut World, topics: &[&str]) {
    topics.iter().for_each(|topic| world.peer.enqueue(message(topic, 1)));
}

#[test]
fn the_limits_of_the_peer_are_respected_and_reported() {
    let mut world = World::new(&["# out 1"]);
    world.peer.limits.packet_size_max = NonZeroU32::new(200);
    world.peer.limits.retain_available = false;
    world.peer.refusals.push_back(ReasonCode::PacketTooLarge);
    world.queue = vec![
        message("a", 1),
        Publish { retain: true, ..message("b", 1) },
        message("c", 199),
        message("d", 1),
    ];
    world.run(5_000);
    assert_eq!(
        (world.peer.topics(), world.progress.skipped, world.bridge().unretained),
        (vec!["b", "d"], 2, 1)
    );
    world.assert_error("message 0-3 on c (199 bytes, QoS 1): too large for the peer");
    world.peer.limits.qos_max = QoS::AtMostOnce;
    world.queue.push(message("e", 1));
    world.run(5_000);
    world.assert_error("only QoS 0");
    assert_eq!((world.is_active(), world.progress.until.0), (false, 4));
}

#[test]
fn a_denied_mapping_loses_nothing_in_either_direction() {
    let mut world = World::new(&["a out 1 l/ bad/", "a in 1 bad/ r/", "ok in 1"]);
    world.peer.denied = Some("bad");
    world.local.denied = Some("bad");
    world.queue = vec![message("l/a", 1); 2];
    enqueue_inbound(&mut world, &["r/a", "ok", "r/a"]);
    world.run_with(60_000, |world| assert!(!world.is_active()));
    world.assert_error("message 0-1 on bad/a (1 bytes, QoS 1): the peer refused it: Not authorized");
    assert_eq!(world.local.topics(), ["ok"], "retries repeat only the denied messages");
    world.rules.current = rules(&["a both 1 l/ r/", "ok in 1"]);
    world.run(5_000);
    assert_eq!([world.peer.topics(), world.local.topics()], [vec!["r/a"; 2], vec!["ok", "l/a", "ok", "l/a"]]);
}

#[test]
fn an_inbound_message_is_skipped_only_if_it_is_denied_after_a_success() {
    let mut world = World::new(&["# in 1"]);
    world.local.refusals.push_back(ReasonCode::NotAuthorized);
    enqueue_inbound(&mut world, &["a", "b"]);
    world.run(5_000);
    assert!(world.local.topics().ends_with(&["a", "b"]), "{:?}", world.local.topics());
    world.local.accepted = Vec::new();
    world.local.denied = Some("bad");
    enqueue_inbound(&mut world, &["bad", "bad", "c"]);
    world.run(5_000);
    assert_eq!(
        (world.local.topics(), world.bridge().inbound_skipped, world.is_active()),
        (vec!["c"], 2, true)
    );
}

#[test]
fn a_full_inbound_window_neither_stops_outbound_messages_nor_loses_any() {
    let mut world = World::new(&["# both 1"]);
    (0..100).for_each(|_| world.peer.enqueue(message("in", 60_000)));
    world.local.refusals = vec![ReasonCode::QuotaExceeded; 30].into();
    world.run_with(90_000, |world| match world.now {
        10_000 => world.queue.push(message("out", 1)),
        20_000 => assert_eq!((world.progress.delivered, world.bridge().received), (1, 0)),
        _ => {}
    });
    world.assert_error("so that the peer repeats");
    assert!(world.is_active() && world.peer.queue.is_empty() && world.local.accepted.len() >= 100);
}

#[test]
fn oversized_and_invalid_inbound_messages_are_skipped() {
    let mut world = World::new(&["# in 1"]);
    world.local.limits.packet_size_max = NonZeroU32::new(1_000);
    [1_000, 500_000, 1].into_iter().for_each(|bytes| world.peer.enqueue(message("a", bytes)));
    world.run_with(9_000, |world| {
        if world.now == 8_000 {
            // The Payload Format Indicator is 2.
            world.peer.output.extend_from_slice(&[0x32, 8, 0, 1, b'b', 0, 9, 2, 1, 2]);
        }
    });
    world.assert_error("skipped an inbound message on b");
    assert_eq!((world.bridge().received, world.bridge().inbound_skipped, world.peer.queue.len()), (1, 3, 0));
}

#[test]
fn a_peer_that_only_answers_pings_is_failing() {
    let mut world = World::new(&["# out 1"]);
    world.peer.is_stalled = true;
    world.run_with(200_000, |world| match world.now {
        60_000 => {
            assert!(world.is_active() && world.progress.last_error.is_none());
            world.queue.push(message("a", 1));
        }
        71_000.. => assert!(!world.is_active()),
        _ => {}
    });
    world.assert_error("message 0-1");
}

#[test]
fn a_message_crosses_once_but_a_response_with_its_properties_crosses_too() {
    let mut world = World::new(&["# both 1"]);
    world.queue.push(message("request", 1));
    world.run(5_000);
    let sent = world.peer.accepted[0].clone();
    world.peer.enqueue(sent.clone());
    world.peer.enqueue(Publish { properties: sent.properties, ..message("response", 2) });
    world.run(5_000);
    assert_eq!(world.local.topics(), ["response"]);
}

#[test]
fn a_removed_rule_maps_its_backlog_and_stays_until_its_replacement_works() {
    let mut world = World::new(&["new/# in 1", "new/+/covered in 1"]);
    world.rules.removed = rules(&["# both 1 l/ r/"]);
    world.peer.has_session = true;
    world.peer.denied = Some("new");
    world.queue = vec![message("l", 1)];
    enqueue_inbound(&mut world, &["r/a"]);
    world.run(30_000);
    world.assert_error("refused the subscription to new/#");
    assert_eq!([world.peer.topics(), world.local.topics()], [["r"], ["l/a"]]);
    world.peer.denied = None;
    world.run(5_000);
    assert_eq!(world.peer.filters, ["+new/#", "-new/+/covered", "-r/#"]);
    world.run(15_000);
    enqueue_inbound(&mut world, &["r/late"]);
    world.run(5_000);
    world.assert_error("matches no rule");
}

#[test]
fn retained_messages_and_subscriptions_are_repeated_only_for_a_new_session() {
    let mut world = World::new(&["a out 1", "# both 1"]);
    world.peer.is_v3 = true;
    world.peer.refuses_bridge_flag = true;
    world.retained.push(Publish { retain: true, ..message("a", 1) });
    for (has_session, copies) in [(false, 1), (true, 1), (false, 2)] {
        world.peer.has_session = has_session;
        world.tracker = None;
        world.run(40_000);
        assert_eq!((world.peer.accepted.len(), world.peer.filters.len()), (copies, copies));
        world.assert_error("does not support the bridge flag");
    }
}

#[test]
fn retained_messages_are_copied_again_after_an_eviction() {
    let mut world = World::new(&["# out 1"]);
    world.retained.push(Publish { retain: true, ..message("a", 1) });
    for (lost, copies) in [(0, 1), (3, 2), (3, 2)] {
        world.lost = lost;
        world.run(5_000);
        assert_eq!(world.peer.accepted.len(), copies);
    }
}

#[test]
fn a_message_that_is_too_large_for_the_log_is_skipped() {
    let mut world = World::new(&["# in 1"]);
    world.local.refusals.push_back(ReasonCode::ImplementationSpecificError);
    enqueue_inbound(&mut world, &["a", "b"]);
    world.run(5_000);
    assert_eq!((world.local.topics(), world.bridge().inbound_skipped), (vec!["b"], 1));
}

#[test]
fn a_deletion_ends_the_session_only_if_its_messages_are_finished() {
    for (denied, filters) in [(Some("a"), vec!["+#"]), (None, vec!["+#", "-#"])] {
        let mut world = World::new(&["# in 1"]);
        world.is_deleted = true;
        world.local.denied = denied;
        enqueue_inbound(&mut world, &["a"]);
        world.run(5_000);
        assert_eq!(world.peer.filters, filters);
    }
}

#[test]
fn a_new_subscription_overwrites_no_local_retained_message() {
    let retained = |topic, bytes| Publish { retain: true, ..message(topic, bytes) };
    for (is_v3, has_session) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut world = World::new(&["# out 1"]);
        let stored = ["changed", "deleted", "theirs"].map(|topic| (topic.to_owned(), retained(topic, 1)));
        world.peer.is_v3 = is_v3;
        world.peer.retained = Some(stored.into());
        world.retained.push(retained("ours", 1));
        world.run(5_000);
        world.rules.current = rules(&["# both 1"]);
        world.peer.has_session = has_session;
        world.queue = vec![retained("changed", 2), retained("deleted", 0)];
        world.run(5_000);
        assert_eq!(world.local.topics(), ["theirs"]);
    }
}

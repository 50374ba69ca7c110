//! A refused message is set aside, and a peer that refuses everything keeps the backlog.

use revoq_mqtt::Publish;

use crate::world::{World, message};

/// A peer that denies the topics with this prefix, and one that closes the connection on them.
fn refusing(prefix: &'static str) -> [World; 2] {
    let [mut denies, mut closes] = [(); 2].map(|()| World::new(&["# out 1"]));
    (denies.peer.denied, closes.peer.fatal, closes.peer.is_v3) = (Some(prefix), Some(prefix), true);
    [denies, closes]
}

fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}/{number}")).collect()
}

fn enqueue(world: &mut World, topics: &[String]) {
    world.queue.extend(topics.iter().map(|topic| message(topic, 1)));
}

#[track_caller]
fn assert_ends_with(world: &World, topics: &[String]) {
    let accepted = world.peer.topics();
    assert_eq!(accepted[accepted.len().saturating_sub(topics.len())..], *topics, "{:?}", world.progress);
    assert!(world.is_active() && world.progress.until.0 == world.queue.len() as u64, "{:?}", world.progress);
}

#[test]
fn one_refused_message_does_not_stop_the_others() {
    for seed in 0..20 {
        for mut world in refusing("bad") {
            world.seed = seed;
            enqueue(&mut world, &[numbered("early", 5), numbered("bad", 1), numbered("good", 50)].concat());
            world.run(30_000);
            assert_ends_with(&world, &numbered("good", 50));
            assert_eq!((world.progress.delivered, world.progress.skipped), (55, 1));
            assert_eq!(world.set_aside, ["bad/0"]);
            assert!(world.peer.is_v3 || world.peer.accepted.len() == 55, "a denial causes no duplicates");
        }
    }
}

#[test]
fn a_flood_from_one_device_is_set_aside_with_few_connections() {
    for mut world in refusing("bad") {
        enqueue(&mut world, &[vec!["bad".to_owned(); 3_000], numbered("good", 5)].concat());
        world.run(200_000);
        assert_ends_with(&world, &numbered("good", 5));
        assert!(world.set_aside.len() == 3_000 && world.peer.connections < 20, "{}", world.peer.connections);
    }
}

#[test]
fn a_topic_that_was_refused_is_tried_again_after_a_resend() {
    let [_, mut world] = refusing("bad");
    enqueue(&mut world, &[vec!["bad".to_owned(); 5], numbered("good", 1)].concat());
    world.run_with(40_000, |world| {
        if world.set_aside.len() == 5 && world.resent == 0 && world.is_active() {
            (world.peer.fatal, world.resent) = (None, 1);
            world.queue.push(message("bad", 1));
        }
    });
    assert_ends_with(&world, &["good/0".to_owned(), "bad".to_owned()]);
}

#[test]
fn a_peer_that_refuses_everything_keeps_the_backlog_whenever_it_is_fixed() {
    for fixed_at in [300, 1_000, 3_000, 10_000, 100_000] {
        for (mut world, topics) in refusing("").into_iter().zip([numbered("a", 300), numbered("a", 30)]) {
            enqueue(&mut world, &topics);
            world.run_with(fixed_at + 30_000, |world| {
                if world.now >= fixed_at {
                    (world.peer.denied, world.peer.fatal) = (None, None);
                } else {
                    assert_eq!(world.progress.until.0, 0);
                }
            });
            assert_ends_with(&world, &topics);
            assert!(world.set_aside.is_empty(), "{fixed_at}: {:?}", world.set_aside);
        }
    }
}

#[test]
fn a_refused_retained_message_is_set_aside_too() {
    for mut world in refusing("bad") {
        world.retained = ["bad", "kept"].map(|topic| Publish { retain: true, ..message(topic, 1) }).into();
        enqueue(&mut world, &numbered("good", 1));
        world.run(30_000);
        assert_ends_with(&world, &["kept".to_owned(), "good/0".to_owned()]);
        assert_eq!(world.set_aside, ["bad"]);
    }
}

#[test]
fn a_refused_message_blocks_the_queue_until_the_upgrade_is_final() {
    for mut world in refusing("bad") {
        enqueue(&mut world, &[numbered("bad", 1), numbered("good", 5)].concat());
        world.is_upgrading = true;
        world.run(30_000);
        assert!(world.peer.accepted.is_empty() && world.progress.skipped == 0 && !world.is_active());
        world.is_upgrading = false;
        world.run(30_000);
        assert_ends_with(&world, &numbered("good", 5));
    }
}

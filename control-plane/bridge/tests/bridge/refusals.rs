//! A refused message is set aside, and a peer that refuses everything keeps the backlog.

use revoq_mqtt::Publish;

use crate::world::{World, message};

/// A peer that denies the topics with this prefix, and one that closes the connection on them.
fn refusing(prefix: &'static str) -> [World; 2] {
    let [mut denies, mut closes] = [(); 2].map(|()| World::new(&["# out 1"]));
    denies.peer.denied = Some(prefix);
    closes.peer.fatal = Some(prefix);
    closes.peer.is_v3 = true;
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

/// Five good messages a second, and one refused message a second for 20 topics, in turn or all at once.
#[test]
fn good_messages_keep_pace_with_refused_ones_on_many_topics() {
    for (period_ms, lag_max) in [(1_000, 20), (20_000, 100)] {
        for (seed, mut world) in (0..2).flat_map(|seed| refusing("bad").map(|world| (seed, world))) {
            let mut good = Vec::new();
            let mut bad = Vec::new();
            world.seed = seed;
            world.is_fast = true;
            world.run_with(150_000, |world| {
                let now = world.now.min(120_000);
                while (bad.len() as u64) < now / period_ms * period_ms / 1_000 {
                    bad.push(format!("bad/{}", bad.len() % 20));
                    enqueue(world, &bad[bad.len() - 1..]);
                }
                while (good.len() as u64) < (now + 200) / 200 {
                    good.push(format!("good/{}", good.len()));
                    enqueue(world, &good[good.len() - 1..]);
                }
                let lag = good.len() as u64 - world.progress.delivered;
                assert!(lag <= lag_max, "seed {seed}, period {period_ms}: {lag} behind at {now} ms");
            });
            assert_eq!((world.progress.delivered, &world.set_aside), (good.len() as u64, &bad));
            assert!(world.peer.connections <= 3 * bad.len(), "{}", world.peer.connections);
        }
    }
}

#[test]
fn a_peer_that_starts_to_close_every_connection_is_tried_about_once_a_second() {
    let [_, mut world] = refusing("bad");
    world.run_with(130_000, |world| {
        if world.now >= 10_000 {
            world.peer.fatal = Some("");
        }
        while (world.queue.len() as u64) < world.now / 200 {
            world.queue.push(message(&format!("good/{}", world.queue.len()), 1));
        }
    });
    assert!(world.peer.connections <= 2 * 120, "{}", world.peer.connections);
    world.peer.fatal = None;
    world.run(60_000);
    assert_eq!((world.progress.delivered, world.progress.skipped), (world.queue.len() as u64, 0));
}

/// Every clean session starts with the retained messages, so the refused message is never the first.
#[test]
fn a_refused_message_is_set_aside_behind_the_retained_messages_of_a_clean_session() {
    let [_, mut world] = refusing("bad");
    world.options.clean_session = true;
    world.retained = ["a", "b", "c"].map(|topic| Publish { retain: true, ..message(topic, 1) }).into();
    enqueue(&mut world, &[numbered("bad", 1), numbered("good", 9)].concat());
    world.run(30_000);
    assert_ends_with(&world, &numbered("good", 9));
    assert_eq!(world.set_aside, ["bad/0"]);
}

#[test]
fn a_topic_that_was_refused_is_tried_again_after_a_resend() {
    let [_, mut world] = refusing("bad");
    enqueue(&mut world, &[vec!["bad".to_owned(); 5], numbered("good", 1)].concat());
    world.run_with(40_000, |world| {
        if world.set_aside.len() == 5 && world.resent == 0 && world.is_active() {
            world.peer.fatal = None;
            world.resent = 1;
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
                    world.peer.denied = None;
                    world.peer.fatal = None;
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

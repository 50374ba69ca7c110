//! Random traffic in both directions, with cut connections, leader changes and refusals.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use revoq_mqtt::{Publish, ReasonCode};

use crate::world::{World, message};

/// Keeps the first copy of each topic.
fn distinct<'a>(topics: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    topics.filter(|topic| seen.insert(*topic)).collect()
}

/// Returns the topics that the peer and this cluster must have received.
fn simulate(world: &mut World, has_refusals: bool) -> [Vec<String>; 2] {
    world.retained =
        (0..10).map(|number| Publish { retain: true, ..message(&format!("here/r{number}"), 1) }).collect();
    let mut expected: [Vec<String>; 2] =
        [(0..10).map(|number| format!("there/r{number}")).collect(), Vec::new()];
    for _ in 0..12 {
        world.peer.limits.receive_max = NonZeroU16::new(world.random(8)).filter(|_| !world.peer.is_v3);
        world.local.limits.receive_max = NonZeroU16::new(world.random(8));
        let duration_ms = world.random(1_500);
        let mut committed = world.progress.clone();
        world.run_with(duration_ms.into(), |world| match world.random(40) {
            0..5 => {
                world.queue.push(message(&format!("here/{}", world.now), 20));
                expected[0].push(format!("there/{}", world.now));
            }
            5..10 => {
                world.peer.enqueue(message(&format!("there/{}", world.now), 20));
                expected[1].push(format!("here/{}", world.now));
            }
            10 if has_refusals && !world.peer.is_v3 => {
                world.peer.refusals.push_back(ReasonCode::NotAuthorized);
            }
            11 if has_refusals => world.local.refusals.push_back(ReasonCode::QuotaExceeded),
            12 => committed = world.progress.clone(),
            _ => {}
        });
        if world.random(2) == 0 {
            world.progress = committed;
            world.tracker = None;
        }
    }
    world.run(60_000);
    expected
}

#[test]
fn every_message_arrives_in_order_and_the_bridge_recovers() {
    for seed in 0..200_u64 {
        let mut world = World::new(&["# both 1 here/ there/"]);
        let has_refusals = seed.is_multiple_of(2);
        world.seed = seed;
        world.peer.is_v3 = seed.is_multiple_of(3);
        let expected = simulate(&mut world, has_refusals);
        assert!(world.is_active() && world.peer.queue.is_empty(), "seed {seed}: {:?}", world.progress);
        assert_eq!(
            world.progress.delivered + world.progress.skipped,
            expected[0].len() as u64,
            "seed {seed}"
        );
        // Chance can refuse one message twice.
        assert!(has_refusals || world.set_aside.is_empty(), "seed {seed}");
        let is_in_order = |topic: &str| !world.set_aside.contains(&topic.replace("there", "here"));
        for (server, mut expected) in [&world.peer, &world.local].into_iter().zip(expected) {
            expected.retain(|topic| is_in_order(topic));
            let mut last_copies =
                distinct(server.topics().into_iter().rev().filter(|topic| is_in_order(topic)));
            last_copies.reverse();
            assert_eq!(last_copies, expected, "seed {seed}");
            assert!(has_refusals || distinct(server.topics().into_iter()) == expected, "seed {seed}");
        }
    }
}

#[test]
fn no_bytes_from_the_peer_cause_a_panic() {
    for seed in 0..50 {
        let mut world = World::new(&["# both 1"]);
        world.seed = seed;
        world.run_with(60_000, |world| {
            if world.random(20) == 0 {
                let len = world.random(12);
                let header = [world.random(0x60), len];
                let frame: Vec<u16> = header.into_iter().chain((0..len).map(|_| world.random(3))).collect();
                world.peer.output.extend(frame.into_iter().map(|byte| byte.to_be_bytes()[1]));
            }
        });
    }
}

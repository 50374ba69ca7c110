//! Runs the simulation over many seeds.

use crate::runner;
use crate::world::{run, run_hangs, run_slow_network};

/// The number of seeds in each of the two halves.
const SEEDS: u64 = 1_000;
const SEEDS_LONG: u64 = 50_000;

fn seeds() -> u64 {
    if std::env::var_os("REVOQ_LONG").is_some() { SEEDS_LONG } else { SEEDS }
}

fn run_half(half: u64) {
    let seeds = seeds();
    runner::run_seeds(run, half * seeds..(half + 1) * seeds);
}

#[test]
fn the_first_half_of_the_seeds_violates_no_invariant() {
    run_half(0);
}

#[test]
fn the_second_half_of_the_seeds_violates_no_invariant() {
    run_half(1);
}

#[test]
fn a_replica_that_hangs_delays_no_fence_and_ends_no_lease() {
    let seeds = seeds() / 10;
    let totals = runner::totals_of(run_hangs, 0..seeds);
    // Each seed has one election without any hang.
    let counts = [totals.bypassed, totals.repeated_cuts, totals.fences, totals.elections - seeds];
    assert!(counts.iter().all(|count| *count >= seeds / 2), "{totals}");
    assert_eq!(totals.fenced + totals.unconfirmed, 0, "{totals}");
}

#[test]
fn no_node_leaves_its_replica_on_a_slow_network() {
    let totals = runner::totals_of(run_slow_network, 0..seeds() / 10);
    assert!(totals.notices > 0 && totals.fences > 0, "{totals}");
}

/// Runs the seed in `REVOQ_SEED` (1 by default) and prints its trace.
#[test]
fn one_seed() {
    runner::trace(run, runner::chosen_seed().unwrap_or(1));
}

#[test]
fn the_same_seed_takes_the_same_steps() {
    runner::assert_deterministic(run, 0..20);
}

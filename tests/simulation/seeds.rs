//! Runs the simulation over many seeds.

use crate::runner;
use crate::world::{run, run_hangs, run_slow_network};

const SEEDS: u64 = 1_000;

#[test]
fn no_seed_violates_an_invariant() {
    runner::run_seeds(run, runner::seeds(SEEDS));
}

#[test]
fn a_replica_that_hangs_delays_no_fence_and_ends_no_lease() {
    let seeds = SEEDS / 10;
    let totals = runner::totals_of(run_hangs, runner::seeds(seeds));
    // Each seed has one election without any hang.
    let counts = [totals.bypassed, totals.repeated_cuts, totals.fences, totals.elections - seeds];
    assert!(counts.iter().all(|count| *count >= seeds / 2), "{totals}");
    assert_eq!(totals.fenced + totals.unconfirmed, 0, "{totals}");
}

#[test]
fn no_node_leaves_its_replica_on_a_slow_network() {
    let totals = runner::totals_of(run_slow_network, runner::seeds(SEEDS / 10));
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

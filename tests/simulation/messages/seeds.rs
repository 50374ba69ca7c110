//! Runs the simulation over many seeds.

use super::world::run;
use crate::runner;

const SEEDS: u64 = 80;

#[test]
fn no_seed_violates_an_invariant() {
    runner::run_seeds(run, runner::seeds(SEEDS));
}

/// Runs the seed in `REVOQ_SEED` (1 by default) and prints its trace.
#[test]
fn one_seed() {
    runner::trace(run, runner::chosen_seed().unwrap_or(1));
}

#[test]
fn the_same_seed_takes_the_same_steps() {
    runner::assert_deterministic(run, 0..10);
}

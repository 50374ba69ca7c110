//! Runs the simulation over many seeds.

use crate::runner;
use crate::world::run;

/// The number of seeds in each of the two halves.
const SEEDS: u64 = 1_000;
const SEEDS_LONG: u64 = 50_000;

fn run_half(half: u64) {
    let seeds = if std::env::var_os("REVOQ_LONG").is_some() { SEEDS_LONG } else { SEEDS };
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

/// Runs the seed in `REVOQ_SEED` (1 by default) and prints its trace.
#[test]
fn one_seed() {
    runner::trace(run, runner::chosen_seed().unwrap_or(1));
}

#[test]
fn the_same_seed_takes_the_same_steps() {
    runner::assert_deterministic(run, 0..20);
}

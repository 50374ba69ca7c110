//! Runs the simulation over many seeds.

use std::collections::BTreeSet;
use std::time::Instant;

use super::totals::Totals;
use super::world::{RunReport, run};

/// The number of seeds in each of the two halves.
const SEEDS: u64 = 80;
const SEEDS_LONG: u64 = 10_000;

/// The number of trace lines to print.
const PRINTED_LINES: usize = 80;

/// Reruns a failed seed with tracing, prints the trace and panics with the violation.
fn fail(seed: u64) -> ! {
    let RunReport { totals, violation, lines, .. } = run(seed, None, true);
    print(&lines);
    let violation = violation.expect("the rerun fails like the first run");
    panic!(
        "seed {seed}, step {}: {violation}\nto reproduce it, run the test one_seed with REVOQ_SEED={seed}",
        totals.steps
    );
}

/// Prints the end of a trace, or all retained lines if `REVOQ_SEED` is set.
fn print(lines: &[String]) {
    let all = std::env::var_os("REVOQ_SEED").is_some();
    let skip = if all { 0 } else { lines.len().saturating_sub(PRINTED_LINES) };
    lines.iter().skip(skip).for_each(|line| println!("{line}"));
}

/// Runs half of the seeds. Asserts that no invariant is violated and that every counted kind of event
/// happens.
fn run_seeds(half: u64) {
    let seeds = if std::env::var_os("REVOQ_LONG").is_some() { SEEDS_LONG } else { SEEDS };
    let (begun, mut totals) = (Instant::now(), Totals::default());
    for seed in half * seeds..(half + 1) * seeds {
        let report = run(seed, None, false);
        totals += report.totals;
        if report.violation.is_some() {
            fail(seed);
        }
    }
    println!("{seeds} seeds in {:.1} s: {totals}", begun.elapsed().as_secs_f64());
    let text = totals.to_string();
    assert!(!text.split(", ").any(|part| part.starts_with("0 ")), "an event count is zero: {text}");
}

#[test]
fn the_first_half_of_the_seeds_violates_no_invariant() {
    run_seeds(0);
}

#[test]
fn the_second_half_of_the_seeds_violates_no_invariant() {
    run_seeds(1);
}

/// Runs the seed in `REVOQ_SEED` (1 by default) and prints its trace.
#[test]
fn one_seed() {
    let seed = std::env::var("REVOQ_SEED").ok().map(|seed| seed.parse().expect("REVOQ_SEED is a number"));
    let seed = seed.unwrap_or(1);
    let report = run(seed, None, true);
    if report.violation.is_some() {
        fail(seed);
    }
    print(&report.lines);
    println!("seed {seed}: {}", report.totals);
}

#[test]
fn the_same_seed_takes_the_same_steps() {
    let mut hashes = BTreeSet::new();
    for seed in 0..10 {
        let (one, other) = (run(seed, None, false), run(seed, None, true));
        assert_eq!((one.hash, one.totals), (other.hash, other.totals), "seed {seed}");
        hashes.insert(one.hash);
    }
    assert_eq!(hashes.len(), 10, "different seeds must take different steps");
}

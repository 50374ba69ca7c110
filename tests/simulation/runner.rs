//! Runs either simulation over many seeds.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::ops::{AddAssign, Range};
use std::panic::catch_unwind;
use std::time::Instant;

use crate::invariants::InvariantViolation;

/// The number of trace lines to print, unless `REVOQ_SEED` is set.
const PRINTED_LINES: usize = 80;

/// [`run_seeds`] stops after this many seeds have failed.
const FAILED_SEEDS_MAX: usize = 10;

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct RunReport<T> {
    pub(crate) hash: u64,
    pub(crate) totals: T,
    pub(crate) violation: Option<InvariantViolation>,
    /// The last lines of the trace. Empty unless the run was verbose.
    pub(crate) lines: Vec<String>,
}

/// Runs one seed, optionally with an injected fault, and optionally verbose.
type Simulation<F, T> = fn(u64, Option<F>, bool) -> RunReport<T>;

/// Asserts that no seed violates an invariant, and that every counted kind of event happens. Lists the
/// failing seeds, and traces the first.
pub(crate) fn run_seeds<F, T: AddAssign + Default + Display>(run: Simulation<F, T>, seeds: Range<u64>) {
    // Other seeds may miss a rare event.
    let is_default = seeds.start == 0;
    let text = totals_of(run, seeds).to_string();
    assert!(
        !is_default || !text.split(", ").any(|part| part.starts_with("0 ")),
        "an event count is zero: {text}"
    );
}

/// Like [`run_seeds`], but returns the counts instead of checking them.
pub(crate) fn totals_of<F, T: AddAssign + Default + Display>(run: Simulation<F, T>, seeds: Range<u64>) -> T {
    let begun = Instant::now();
    let mut totals = T::default();
    let mut failed = Vec::new();
    for seed in seeds.clone() {
        match catch_unwind(|| run(seed, None, false)) {
            Ok(report) => {
                totals += report.totals;
                let Some(violation) = report.violation else { continue };
                if failed.is_empty() && print_trace(run, seed).is_none() {
                    println!("seed {seed} failed, but its rerun did not");
                }
                println!("seed {seed}: {violation}");
            }
            Err(_) => println!("seed {seed} panicked"),
        }
        failed.push(seed);
        if failed.len() == FAILED_SEEDS_MAX {
            println!("seeds {:?} were not run", seed + 1..seeds.end);
            break;
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed; to reproduce one, run one_seed with REVOQ_SEED set");
    println!("seeds {seeds:?} in {:.1?}: {totals}", begun.elapsed());
    totals
}

/// Returns `count` seeds, which begin at `REVOQ_FIRST_SEED` or 0.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    let first = std::env::var("REVOQ_FIRST_SEED")
        .map_or(0, |seed| seed.parse().expect("REVOQ_FIRST_SEED is a number"));
    first..first + count
}

/// The seed in `REVOQ_SEED`.
pub(crate) fn chosen_seed() -> Option<u64> {
    std::env::var("REVOQ_SEED").ok().map(|seed| seed.parse().expect("REVOQ_SEED is a number"))
}

/// Runs a seed and prints its trace and totals. Panics if it violates an invariant.
pub(crate) fn trace<F, T: Display>(run: Simulation<F, T>, seed: u64) {
    if let Some(violation) = print_trace(run, seed) {
        panic!("seed {seed}: {violation}");
    }
}

fn print_trace<F, T: Display>(run: Simulation<F, T>, seed: u64) -> Option<InvariantViolation> {
    let RunReport { totals, violation, lines, .. } = run(seed, None, true);
    let skip = if chosen_seed().is_some() { 0 } else { lines.len().saturating_sub(PRINTED_LINES) };
    lines.iter().skip(skip).for_each(|line| println!("{line}"));
    println!("seed {seed}: {totals}");
    violation
}

/// Asserts that each seed always takes the same steps, and that no two seeds do.
pub(crate) fn assert_deterministic<F, T: Debug + PartialEq>(run: Simulation<F, T>, seeds: Range<u64>) {
    let mut hashes = BTreeSet::new();
    for seed in seeds {
        let one = run(seed, None, false);
        let other = run(seed, None, true);
        assert!(hashes.insert(one.hash), "seed {seed} takes the same steps as an earlier seed");
        assert_eq!((one.hash, one.totals), (other.hash, other.totals), "seed {seed}");
    }
}

/// Runs seeds until one detects the fault, which must violate one of the `expected` invariants.
pub(crate) fn detect<F: Copy + Debug, T>(
    run: Simulation<F, T>,
    fault: F,
    seeds: Range<u64>,
    expected: &[&str],
) {
    for seed in seeds.clone() {
        let Some(violation) = run(seed, Some(fault), false).violation else { continue };
        println!("{fault:?} was detected by seed {seed}: {violation}");
        assert!(expected.contains(&violation.invariant), "{fault:?} must violate one of {expected:?}");
        return;
    }
    panic!("{fault:?} was not detected by seeds {seeds:?}");
}

/// Declares a test for each `InjectedFault` of the calling module, which calls its `assert_detected`.
macro_rules! faults {
    ($($test:ident: $fault:ident,)*) => {
        $(
            #[test]
            fn $test() {
                assert_detected(InjectedFault::$fault);
            }
        )*

        #[test]
        fn every_fault_has_a_test() {
            assert_eq!([$(InjectedFault::$fault),*], InjectedFault::ALL);
        }
    };
}

pub(crate) use faults;

#[test]
#[should_panic(expected = "seeds [1, 2, 3, 5, 7, 9, 11, 13, 15, 17] failed")]
fn the_first_failing_seeds_are_listed() {
    let run: Simulation<(), u64> = |seed, _, verbose| {
        assert_ne!(seed, 2, "a panic fails only its own seed");
        assert!(!verbose || seed == 1, "only the first failure is traced");
        let violation = InvariantViolation { invariant: "even", description: String::new() };
        RunReport {
            hash: seed,
            totals: 1,
            violation: (seed % 2 == 1).then_some(violation),
            lines: Vec::new(),
        }
    };
    run_seeds(run, 0..100);
}

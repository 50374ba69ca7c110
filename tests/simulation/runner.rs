//! Runs either simulation over many seeds.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::ops::{AddAssign, Range};
use std::time::Instant;

use crate::invariants::InvariantViolation;

/// The number of trace lines to print, unless `REVOQ_SEED` is set.
const PRINTED_LINES: usize = 80;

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

/// Asserts that no seed violates an invariant, and that every counted kind of event happens.
pub(crate) fn run_seeds<F, T: AddAssign + Default + Display>(run: Simulation<F, T>, seeds: Range<u64>) {
    let (begun, mut totals) = (Instant::now(), T::default());
    for seed in seeds.clone() {
        let report = run(seed, None, false);
        totals += report.totals;
        if let Some(violation) = report.violation {
            trace(run, seed);
            panic!("seed {seed} failed, but its rerun did not: {violation}");
        }
    }
    println!("seeds {seeds:?} in {:.1?}: {totals}", begun.elapsed());
    let text = totals.to_string();
    assert!(!text.split(", ").any(|part| part.starts_with("0 ")), "an event count is zero: {text}");
}

/// The seed in `REVOQ_SEED`.
pub(crate) fn chosen_seed() -> Option<u64> {
    std::env::var("REVOQ_SEED").ok().map(|seed| seed.parse().expect("REVOQ_SEED is a number"))
}

/// Runs a seed and prints its trace and totals. Panics if it violates an invariant.
pub(crate) fn trace<F, T: Display>(run: Simulation<F, T>, seed: u64) {
    let RunReport { totals, violation, lines, .. } = run(seed, None, true);
    let skip = if chosen_seed().is_some() { 0 } else { lines.len().saturating_sub(PRINTED_LINES) };
    lines.iter().skip(skip).for_each(|line| println!("{line}"));
    println!("seed {seed}: {totals}");
    if let Some(violation) = violation {
        panic!("seed {seed}: {violation}\nto reproduce it, run the test one_seed with REVOQ_SEED={seed}");
    }
}

/// Asserts that each seed always takes the same steps, and that no two seeds do.
pub(crate) fn assert_deterministic<F, T: Debug + PartialEq>(run: Simulation<F, T>, seeds: Range<u64>) {
    let mut hashes = BTreeSet::new();
    for seed in seeds {
        let (one, other) = (run(seed, None, false), run(seed, None, true));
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

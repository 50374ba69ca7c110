//! A seeded model test of admission.
//!
//! Random operations drive the real [`apply`](crate::apply()), [`plan`](crate::plan),
//! [`replay`](crate::replay) and [`View`](crate::View), with every limit on a count shrunk to a few (see
//! [`limits`](crate::limits)). After each step, handshakes, live sessions and `explain` must agree with a
//! naive [`reference`] that knows the true hierarchy. Where a recovery or a doubtful issuer allows no exact
//! verdict, a [`history`] must still keep the [`promises`].
//!
//! `REVOQ_MODEL_SEED` selects one seed, or a range such as `0..50`.

mod broker;
mod clocks;
mod cluster;
mod fixtures;
mod history;
mod list_issuer;
mod pki;
mod promises;
mod reference;
mod reference_lifecycle;
mod stability;
mod steps;

use std::panic::{AssertUnwindSafe, catch_unwind};

use history::Script;
use revoq_credentials::KnownIntermediate;
use steps::ModelTestRun;

use crate::limits::ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX;
use crate::recovery::RecoveryStep;

const STEPS: usize = 120;

/// A fix that a run disables, to show that the model detects the resulting bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DisabledBugFix {
    /// Principals name only their nearest authority, and higher authorities deny each certificate
    /// individually.
    AuthorityPaths,
    /// Replay reads only the text of audit entries, and takes no precautions.
    Replay,
    /// Commands carry the clock of the replica that proposes them, and broker nodes do not use the pruning
    /// horizon.
    Pruning,
    /// Any tenant's administrator may register any certificate.
    Overlaps,
}

/// A `SplitMix64` random number generator.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).expect("the value is below a usize bound")
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())].clone())
    }
}

/// Runs one seed. The error holds the trace of steps and the first violation.
fn run(seed: u64, reverted: Option<DisabledBugFix>) -> Result<(), String> {
    run_steps(&mut ModelTestRun::new(seed, reverted), seed, STEPS)
}

fn run_steps(world: &mut ModelTestRun, seed: u64, steps: usize) -> Result<(), String> {
    let result = catch_unwind(AssertUnwindSafe(|| (0..steps).try_for_each(|_| world.step())));
    let result = result.unwrap_or_else(|_| Err("the step panicked".to_owned()));
    result.map_err(|violation| format!("{}\nseed {seed}: {violation}", world.trace().join("\n")))
}

#[expect(clippy::disallowed_methods, reason = "the environment chooses the seeds")]
fn chosen_seeds() -> Option<Vec<u64>> {
    let seeds = std::env::var("REVOQ_MODEL_SEED").ok()?;
    let number = |text: &str| text.parse::<u64>().expect("a seed is a number");
    Some(
        seeds
            .split_once("..")
            .map_or_else(|| vec![number(&seeds)], |(from, to)| (number(from)..number(to)).collect()),
    )
}

fn seeds() -> Vec<u64> {
    // The later seeds reach rare states after a restore, or with wrong clocks.
    chosen_seeds().unwrap_or_else(|| {
        (0..80).chain([346, 367, 379, 535, 786, 1_440, 480_335_572, 555_120_271, 860_909_085]).collect()
    })
}

#[test]
fn admission_matches_the_reference() {
    for seed in seeds() {
        run(seed, None).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

#[test]
fn admission_with_lists_and_renewals_matches_the_reference() {
    let mut unreached = vec![
        "Some(CertificateHold), changing 1",
        "Some(KeyCompromise), changing 1",
        "None, changing 1",
        "a former leader's command is committed",
        "is renewed",
        "supersedes",
    ];
    // The other seeds start on an earlier release.
    for seed in seeds().into_iter().filter(|seed| seed % 4 != 3) {
        let mut world = ModelTestRun::new(seed, None).with_lifecycle();
        run_steps(&mut world, seed, 2 * STEPS).unwrap_or_else(|violation| panic!("{violation}"));
        unreached.retain(|event| !world.trace().iter().any(|line| line.contains(event)));
    }
    assert!(unreached.is_empty() || chosen_seeds().is_some(), "no run reached {unreached:?}");
}

#[test]
fn admission_with_jwts_matches_the_reference() {
    let mut unreached = vec![
        "cut: JWT suspended",
        "cut: JWT revoked",
        "cut: JWT deleted",
        "cut: JWT issuer suspended",
        "cut: JWT issuer revoked",
        "cut: JWT issuer deleted",
        "cut: JWT signing key removed",
        "cut: tenant suspended",
    ];
    // Some odd seeds start on an earlier release.
    for seed in seeds().into_iter().filter(|seed| seed.is_multiple_of(4)) {
        let mut world = ModelTestRun::new(seed, None).with_jwts();
        run_steps(&mut world, seed, 2 * STEPS).unwrap_or_else(|violation| panic!("{violation}"));
        unreached.retain(|event| !world.trace().iter().any(|line| line.contains(event)));
    }
    assert!(unreached.is_empty() || chosen_seeds().is_some(), "no run reached {unreached:?}");
}

#[test]
fn histories_keep_the_promises() {
    let unreached = vec![
        "returns without a row, accepted: true",
        "returns without a row, accepted: false",
        "RestoreAndReplay",
        "ForceWithBrokerNode, keeps denials: true",
        "ForceAndReplay, keeps denials: true",
        "complete: false",
        "supersedes",
        "OtherEncoding",
        "Unverifiable",
        "remove JWT key",
    ];
    // The added seeds deny a device whose rows a recovery loses, a root whose intermediate it loses, and a JWT whose
    // issuer it loses.
    run_histories(Script::new, seeds().into_iter().chain([83, 101, 1_760, 414_637_449]), unreached);
}

#[test]
fn histories_around_a_recovery_keep_the_promises() {
    let unreached = vec![
        "returns without a row, accepted: true",
        "returns without a row, accepted: false",
        "ForceWithLateReport, keeps denials: true",
        "gives up a lost certificate",
    ];
    // These histories are short.
    run_histories(
        Script::around_recovery,
        seeds().into_iter().flat_map(|seed| [seed, seed + 10_000, seed + 20_000]),
        unreached,
    );
}

#[test]
fn histories_keep_the_promises_in_format_5() {
    let reached = |last| {
        vec![
            "enable format 5",
            "returns without a row, accepted: true",
            "returns without a row, accepted: false",
            last,
        ]
    };
    // Some histories begin in format 5, and the others reach it after a recovery.
    let general = |seed| Script::new(seed).with_format_5(if seed % 3 == 0 { 25 } else { 0 });
    run_histories(general, seeds().into_iter(), reached("ForceAndReplay, keeps denials: true"));
    let around = |seed| Script::around_recovery(seed).with_format_5(if seed % 3 == 0 { 18 } else { 0 });
    run_histories(around, seeds().into_iter(), reached("gives up a lost certificate"));
}

#[test]
fn a_recovery_restores_a_limited_number_of_intermediates() {
    let mut cluster = cluster::ModelCluster::initialized(None);
    while cluster.upkeep() {}
    let mut announce = |serial| {
        let tenant = Default::default();
        let der = pki::reissued(1, serial);
        cluster.commit(RecoveryStep::Announce(KnownIntermediate { tenant, der }).into())
    };
    let limit = 2 * usize::try_from(ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX).expect("is small");
    for serial in (0..limit).chain([0]) {
        announce(serial).expect("is within the limit");
    }
    let refusal = announce(limit).expect_err("exceeds the limit").to_string();
    assert!(refusal.contains("announced_intermediates_per_tenant_max"), "{refusal}");
}

fn run_histories(script: fn(u64) -> Script, chosen: impl Iterator<Item = u64>, mut unreached: Vec<&str>) {
    for seed in chosen {
        let script = script(seed);
        let trace = script.run().unwrap_or_else(|trace| panic!("seed {seed}:\n{}", script.shrink(trace)));
        unreached.retain(|event| !trace.contains(event));
    }
    assert!(unreached.is_empty() || chosen_seeds().is_some(), "no run reached {unreached:?}");
}

fn assert_found(reverted: DisabledBugFix, violation: &str) {
    let ends_in_it = |seed| run(seed, Some(reverted)).is_err_and(|trace| trace.contains(violation));
    assert!((0..1_000).any(ends_in_it), "no run without the fix {reverted:?} ends in `{violation}`");
}

#[test]
fn finds_certificates_that_outlive_a_revoked_root() {
    assert_found(DisabledBugFix::AuthorityPaths, "is accepted, although an authority above it is denied");
}

#[test]
fn finds_revocations_that_a_replay_loses() {
    assert_found(DisabledBugFix::Replay, "is accepted, although an authority above it is denied");
    assert_found(DisabledBugFix::Replay, "is accepted, although it is denied");
}

#[test]
fn finds_denials_that_a_wrong_clock_prunes() {
    assert_found(DisabledBugFix::Pruning, "is accepted, although it is denied");
}

#[test]
fn finds_certificates_taken_from_another_tenant() {
    assert_found(DisabledBugFix::Overlaps, "was taken from another tenant");
}

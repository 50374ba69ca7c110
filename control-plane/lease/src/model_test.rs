//! Runs the random walks of `model.rs`, with and without injected faults.
use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner};

use super::model::{InjectedFault, ModelAction, ModelState, actions};

fn walk(fault: InjectedFault, actions: &[ModelAction]) -> Result<ModelState, TestCaseError> {
    let mut world = ModelState::new(fault);
    for (at, action) in actions.iter().enumerate() {
        world.step(*action);
        if let Some(broker) = world.violation() {
            let message = format!("step {at}: broker {broker} serves a view older than {}", world.fenced);
            return Err(TestCaseError::fail(message));
        }
    }
    Ok(world)
}

fn runner(mut config: Config) -> TestRunner {
    config.failure_persistence = None;
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

#[test]
fn no_process_serves_a_view_older_than_a_completed_fence() {
    let completed = Cell::new(0_u32);
    let noticed = Cell::new(0);
    let spared = Cell::new(0);
    // Unlike `runner`, this uses the seed in `PROPTEST_RNG_SEED`.
    let config = Config { failure_persistence: None, ..Config::with_cases(6_000) };
    let outcome = TestRunner::new(config).run(&actions(), |actions| {
        let world = walk(InjectedFault::None, &actions)?;
        completed.set(completed.get() + u32::from(world.fenced > 0));
        noticed.set(noticed.get() + world.noticed);
        spared.set(spared.get() + world.spared);
        Ok(())
    });
    assert!(outcome.is_ok(), "{outcome:?}");
    let completed = completed.get();
    assert!(completed > 500, "too few walks completed a fence: {completed}");
    // The rarer count is about 100, and these bounds must hold for every seed.
    assert!(noticed.get().min(spared.get()) > 25, "too few checks of notices: {noticed:?}, {spared:?}");
}

#[test]
fn each_fault_is_found() {
    let faults = [
        InjectedFault::NoProof,
        InjectedFault::GrantOvertakes,
        InjectedFault::NothingPresumed,
        InjectedFault::SlowClock,
        InjectedFault::LateDeposed,
        InjectedFault::TermsForgotten,
        InjectedFault::JoinedTooLate,
    ];
    for fault in faults {
        let without_shrinking = Config { max_shrink_iters: 0, ..Config::with_cases(40_000) };
        let outcome = runner(without_shrinking).run(&actions(), |actions| walk(fault, &actions).map(|_| ()));
        assert!(matches!(outcome, Err(TestError::Fail(..))), "{fault:?} was not found: {outcome:?}");
    }
}

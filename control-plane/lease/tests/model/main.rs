//! An exhaustive model check of leases, the watch stream and fences, over every reachable state of small
//! configurations.
//!
//! It models `revoq_lease::LeaseTracker` and `LeaseFreshness`, `replica::fence::lease` (keeper, fences),
//! `replica::fence::watch` (watcher, outbound), `Group::prove_leadership`, and the broker's `watch` (stream,
//! apply). Each field and step names the code that it models. This is the abstract counterpart of
//! `src/model.rs`, which runs random walks over the real code.
//!
//! The invariant: once the fence of a revision is complete, no broker serves a client that the revision
//! denies.
//!
//! The model has 3 replicas and 2 brokers. Some features are checked with 1 broker, since a second broker can
//! only delay fences. It includes crashes, unlimited leader changes, messages that are lost, delayed,
//! duplicated or reordered, and paused processes, which take no step while time passes.
//!
//! These reductions keep the state space finite without hiding a violation:
//!
//! - Revisions and terms are only compared, so they are renumbered, and revisions before the last fence are
//!   merged. At most `window` revisions are unfenced at a time. Every log entry denies some client.
//! - A broker that could have a session of a denied client is assumed to have one.
//! - Clock drift within the margin affects only when a lease expires, so the lag is chosen when the renewal
//!   is sent. The slowest clock serves longest.
//! - Fences complete and leaders prove their leadership as early as possible, because a delay would only
//!   complete fewer fences.
//! - A message stays in the network until it can have no effect. This covers loss, delay, duplication and
//!   reordering.
//! - A deposed leader grants nothing, so state that would only make it wait longer is dropped. So is any
//!   renewal that no broker is waiting for.
//!
//! Streams are not modelled, because any message may reach any replica at any time. That covers a broker that
//! abandons its stream after a notice. A broker may acknowledge its view at any time, as it does after a progress
//! message and on a new stream, and every ack is handled like one that repeats cuts.
//!
//! A successor is an ordinary new node, so only its report of a predecessor's exit is modelled.
//!
//! Not modelled: nodes joining or being removed by an administrator, changes of settings, and the limits on
//! leases and processes.
mod config;
mod fencing;
mod normalize;
mod protocol;
mod steps;
mod tracker;
mod world;

use config::{Config, Fault, GracePeriod};
use protocol::{INVARIANT, LeaseModel, ReachabilityProperty};
use stateright::{Checker, HasDiscoveries, Model};
use world::{BrokerHistory, ModelFencing, ModelState, REPLICAS};

/// Checks every reachable state. The search has no depth or size limit.
fn check(name: &str, config: Config, reachable: &'static [ReachabilityProperty]) {
    let checker = LeaseModel { config, reachable }.checker().spawn_bfs().join();
    let states = checker.unique_state_count();
    let steps = checker.state_count();
    let depth = checker.max_depth();
    println!("{name}: {states} states, {steps} steps, depth {depth}");
    assert!(checker.is_done() && states > 1_000, "{name}: only {states} states");
    if let Some(path) = checker.discovery(INVARIANT) {
        panic!("{name}: {path}");
    }
    checker.assert_properties();
}

fn is_long() -> bool {
    std::env::var_os("REVOQ_LONG").is_some()
}

/// Asserts that the injected fault produces a counterexample.
fn assert_counterexample(config: Config) {
    let checker = LeaseModel { config, reachable: &[] }
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let states = checker.unique_state_count();
    let path = checker.discovery(INVARIANT);
    let path = path.unwrap_or_else(|| panic!("{:?} was not found in {states} states", config.fault));
    println!("{:?}: a counterexample of {} steps", config.fault, path.clone().into_actions().len());
    println!("{path}");
}

const ONE_BROKER: Config = Config { brokers: 1, ..Config::MAIN };
const LATE_PROOFS: Config = Config { proofs_late: true, ..ONE_BROKER };
const RESTARTS: Config = Config { restarts: true, ..ONE_BROKER };
const FENCING: Config = Config { fencing: true, acks_late: true, ..ONE_BROKER };
const SUCCESSORS: Config = Config { successors: true, acks_late: true, ..ONE_BROKER };

const TRACKED: &[ReachabilityProperty] = &[
    ("acks complete a fence while the broker is serving", |_, world| {
        world.fenced > 0 && world.fenced == world.log && world.brokers[0].fresh > 0
    }),
    ("expiry completes a fence while the broker is partitioned", |_, world| {
        world.brokers[0].history == BrokerHistory::Fenced
    }),
    ("a fenced broker serves again", |_, world| world.brokers[0].history == BrokerHistory::Healed),
    ("two leader changes", |_, world| world.elections == 3 && world.brokers[0].fresh > 0),
];

/// Returns whether all leases have expired but the fence of the last revision is still incomplete.
fn is_unconfirmed(protocol: &LeaseModel, world: &ModelState) -> bool {
    let leads = |replica: usize| {
        world.is_current(replica)
            && world.replicas[replica].tracker.is_some_and(|tracker| {
                !tracker.completes(world.log, &protocol.config) && tracker.nodes[0].presumed == 0
            })
    };
    world.brokers[0].fresh == 1 && world.brokers[0].swept < world.log && (0..REPLICAS).any(leads)
}

#[test]
fn the_invariant_holds_with_two_brokers() {
    check("two brokers", Config::MAIN, &[]);
}

#[test]
fn the_invariant_holds_with_a_grace_period() {
    check("two brokers with grace", Config { grace: GracePeriod::Bounded(1), ..Config::MAIN }, &[]);
}

#[test]
fn with_unbounded_grace_a_fence_stays_unconfirmed() {
    let unconfirmed: &[ReachabilityProperty] = &[("a fence stays unconfirmed", is_unconfirmed)];
    check(
        "unbounded grace",
        Config { grace: GracePeriod::Never, acks_late: true, ..ONE_BROKER },
        unconfirmed,
    );
}

#[test]
fn expected_states_are_reachable() {
    check("tracked", Config { track: true, acks_late: true, lag_min: 0, ..ONE_BROKER }, TRACKED);
}

#[test]
fn the_invariant_holds_if_a_replica_misses_an_election() {
    check("votes", Config { votes: true, acks_late: true, ..ONE_BROKER }, &[]);
}

#[test]
fn the_invariant_holds_with_two_renewals_in_flight() {
    check("two renewals", Config { renewals: 2, ..ONE_BROKER }, &[]);
}

#[test]
fn the_invariant_holds_with_slow_and_failing_proofs() {
    check("late proofs", LATE_PROOFS, &[]);
}

#[test]
fn the_invariant_holds_across_crashes_and_shutdowns() {
    check("restarts", RESTARTS, &[]);
}

#[test]
fn successors_report_exited_processes() {
    check("successors", SUCCESSORS, &[]);
    // With an unbounded grace period, only an exit proof can complete a fence that the broker has not
    // confirmed.
    let proved: &[ReachabilityProperty] = &[("an exit proof completes a fence", |_, world| {
        world.brokers[0].removed && world.brokers[0].swept < world.fenced
    })];
    check("successors, unbounded grace", Config { grace: GracePeriod::Never, ..SUCCESSORS }, proved);
}

#[test]
fn the_invariant_holds_if_nodes_are_committed_as_fenced() {
    let fenced: &[ReachabilityProperty] =
        &[("a node that lacks a fenced revision is committed as fenced", |_, world| {
            world.brokers[0].fencing == ModelFencing::Fenced && world.brokers[0].swept < world.fenced
        })];
    check("fencing", FENCING, fenced);
}

#[test]
fn the_invariant_holds_in_larger_configurations() {
    if is_long() {
        check("two brokers, late acks", Config { acks_late: true, ..Config::MAIN }, &[]);
        check("restarts, late acks", Config { acks_late: true, ..RESTARTS }, &[]);
        check("late proofs of two renewals", Config { renewals: 2, ..LATE_PROOFS }, &[]);
    }
}

macro_rules! faults {
    ($($name:ident: $fault:ident in $config:expr;)*) => { $(
        #[test]
        fn $name() {
            assert_counterexample(Config { fault: Fault::$fault, ..$config });
        }
    )* };
}

faults! {
    fault_no_quorum: NoQuorum in ONE_BROKER;
    fault_grant_overtakes_its_events: GrantOvertakes in ONE_BROKER;
    fault_old_leases_forgotten: OldLeasesForgotten in ONE_BROKER;
    fault_clock_beyond_the_margin: ClockBeyondMargin in ONE_BROKER;
    fault_deposed_leader_answers: DeposedAnswers in ONE_BROKER;
    fault_ack_before_the_sweep: AckBeforeSweep in ONE_BROKER;
    fault_fresh_from_receipt: FreshFromReceipt in ONE_BROKER;
    fault_expiry_checked_only_by_a_timer: TimerOnly in ONE_BROKER;
    fault_grace_forgotten: GraceForgotten in Config { grace: GracePeriod::Bounded(1), ..ONE_BROKER };
    fault_unproven_forgotten: UnprovenForgotten in LATE_PROOFS;
    fault_ack_ends_any_other: AckEndsAnyOther in RESTARTS;
    fault_processes_overlap: ProcessesOverlap in RESTARTS;
    fault_grant_of_another_process: GrantOfAnotherProcess in RESTARTS;
    fault_sequence_of_the_stream: SequenceOfStream in ONE_BROKER;
    fault_duplicate_queued: DuplicateQueued in LATE_PROOFS;
    fault_earlier_proof_counts: EarlierProofCounts in RESTARTS;
    fault_later_proof_counts: LaterProofCounts in ONE_BROKER;
    fault_trusts_names: TrustsNames in SUCCESSORS;
    fault_trusts_copies: TrustsCopies in SUCCESSORS;
    fault_lock_released_early: LockReleasedEarly in SUCCESSORS;
    fault_fenced_node_gets_a_lease: FencedNodeGetsLease in FENCING;
    fault_outdated_completion: OutdatedCompletion in FENCING;
    fault_uncovered_completion: UncoveredCompletion in FENCING;
}

//! Verifies that each invariant can fail: every injected fault must be detected within a bounded number of
//! seeds, and by an invariant that it is expected to violate.

use crate::fault::Fault;
use crate::world::run;

/// The number of seeds to try for each fault.
const SEEDS_MAX: u64 = 2_000;

/// Returns the names of the invariants that a fault may violate.
fn breaks(fault: Fault) -> &'static [&'static str] {
    match fault {
        Fault::GrantOvertakesEvents
        | Fault::NothingPresumed
        | Fault::GrantWithoutProof
        | Fault::LeaseFromArrival
        | Fault::SilentNodesLeftOut => &["fence_enforced", "no_stale_view", "fence_report", "lease_expiry"],
        // The broker may never be granted a lease again.
        Fault::NumbersRepeat => &["fence_enforced", "no_stale_view", "fence_report", "lease_expiry", "recovered", "fence_deadline"],
        Fault::AckBeforeSweep | Fault::DecideBeforeRegister => &["fence_enforced", "fence_report"],
        Fault::FencedIsConfirmed => &["fence_report", "no_stale_view"],
        Fault::AgeBeforeRegister | Fault::FreshnessByTimer => &["lease_expiry", "fence_enforced"],
        Fault::TrustsNames => &["fence_enforced", "no_stale_view", "fence_report"],
        Fault::SkippedWrite => &["same_state"],
        Fault::UnknownIsDone | Fault::CommitAlone => &["acknowledged", "same_state"],
        // The leader may wait forever for entries that a follower acknowledged and then lost.
        Fault::ConfirmBeforeFlush => &["acknowledged", "same_state", "recovered"],
        Fault::CompactionPassedOver => &["watch_order"],
        // A broker node that misses an event may also serve with an outdated view.
        Fault::ResumeSkips => &["watch_order", "no_stale_view"],
        Fault::FenceSleeps => &["fence_deadline"],
        Fault::AuditGap => &["audit_chain"],
        Fault::RenewsByOldView | Fault::StreamGivenUp => &["recovered"],
    }
}

/// The first seed to try. A fault that needs a rare race starts near a seed that is known to find it.
fn first_seed(fault: Fault) -> u64 {
    if fault == Fault::NumbersRepeat { 2_300 } else { 0 }
}

/// Runs seeds until one detects the fault.
fn find(fault: Fault) {
    for seed in first_seed(fault)..first_seed(fault) + SEEDS_MAX {
        let Some(broken) = run(seed, Some(fault), false).broken else { continue };
        println!("{fault:?} was detected by seed {seed}: {broken}");
        assert!(
            breaks(fault).contains(&broken.invariant),
            "{fault:?} violates an unexpected invariant at seed {seed}: {broken}"
        );
        return;
    }
    panic!("{fault:?} was not detected within {SEEDS_MAX} seeds");
}

macro_rules! faults {
    ($($test:ident: $fault:ident,)*) => {
        $(
            #[test]
            fn $test() {
                find(Fault::$fault);
            }
        )*

        #[test]
        fn every_fault_has_a_test() {
            assert_eq!([$(Fault::$fault),*], Fault::ALL);
        }
    };
}

faults! {
    detects_a_grant_sent_before_its_events: GrantOvertakesEvents,
    detects_an_ack_before_the_sweep: AckBeforeSweep,
    detects_authorization_before_registration: DecideBeforeRegister,
    detects_a_lease_checked_only_before_registration: AgeBeforeRegister,
    detects_a_leader_that_ignores_earlier_leases: NothingPresumed,
    detects_a_grant_without_a_leadership_proof: GrantWithoutProof,
    detects_a_lease_checked_only_by_a_timer: FreshnessByTimer,
    detects_a_lease_measured_from_the_grant: LeaseFromArrival,
    detects_reused_renewal_sequence_numbers: NumbersRepeat,
    detects_a_late_second_renewal: RenewsByOldView,
    detects_a_skipped_write: SkippedWrite,
    detects_an_unknown_outcome_reported_as_success: UnknownIsDone,
    detects_a_commit_without_a_quorum: CommitAlone,
    detects_entries_acknowledged_before_the_flush: ConfirmBeforeFlush,
    detects_skipped_compacted_events: CompactionPassedOver,
    detects_a_stream_that_resumes_too_late: ResumeSkips,
    detects_a_fenced_node_reported_as_confirmed: FencedIsConfirmed,
    detects_silent_nodes_omitted_from_a_fence: SilentNodesLeftOut,
    detects_a_fence_without_a_timer: FenceSleeps,
    detects_a_gap_in_the_audit_log: AuditGap,
    detects_a_broker_that_does_not_reconnect: StreamGivenUp,
    detects_a_successor_that_trusts_names: TrustsNames,
}

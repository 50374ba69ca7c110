//! Verifies that each invariant can fail: every injected fault must be detected within a bounded number of
//! seeds, and by an invariant that it is expected to violate.

use crate::fault::InjectedFault;
use crate::runner::{detect, faults};
use crate::world::{run, run_hangs, run_slow_network};

/// The number of seeds to try for each fault.
const SEEDS_MAX: u64 = 2_000;

/// Returns the names of the invariants that a fault may violate.
fn expected_violations(fault: InjectedFault) -> &'static [&'static str] {
    match fault {
        InjectedFault::GrantOvertakesEvents
        | InjectedFault::EarlierLeasesIgnored
        | InjectedFault::GrantWithoutProof
        | InjectedFault::LeaseFromArrival
        | InjectedFault::SilentNodesOmitted => {
            &["fence_enforced", "no_stale_view", "fence_report", "lease_expiry"]
        }
        // The broker may never be granted a lease again.
        InjectedFault::RenewalSequenceReused => &[
            "fence_enforced",
            "no_stale_view",
            "fence_report",
            "lease_expiry",
            "recovered",
            "fence_deadline",
        ],
        InjectedFault::AckBeforeSweep | InjectedFault::DecideBeforeRegister => {
            &["fence_enforced", "fence_report"]
        }
        InjectedFault::FencedIsConfirmed => &["fence_report", "no_stale_view"],
        InjectedFault::LeaseCheckBeforeRegister | InjectedFault::FreshnessByTimer => {
            &["lease_expiry", "fence_enforced"]
        }
        InjectedFault::TrustsNames => &["fence_enforced", "no_stale_view", "fence_report"],
        InjectedFault::SkippedWrite => &["same_state"],
        InjectedFault::UnknownIsDone | InjectedFault::CommitWithoutQuorum => &["acknowledged", "same_state"],
        // The leader may wait forever for entries that a follower acknowledged and then lost.
        InjectedFault::ConfirmBeforeFlush => &["acknowledged", "same_state", "recovered"],
        InjectedFault::CompactedEventsSkipped => &["watch_order"],
        // A broker node that misses an event may also serve with an outdated view.
        InjectedFault::ResumeSkips => &["watch_order", "no_stale_view"],
        InjectedFault::FenceWithoutTimer => &["fence_deadline"],
        InjectedFault::AuditGap => &["audit_chain"],
        InjectedFault::LateSecondRenewal | InjectedFault::NoReconnect => &["recovered"],
        InjectedFault::NoNotices => &["undelayed"],
        InjectedFault::ProgressUnacknowledged | InjectedFault::LateProgress => &["undelayed", "streams_kept"],
        InjectedFault::NoticeWithoutRecheck => &["streams_kept"],
    }
}

/// The first seed to try. A fault that needs a rare race starts near a seed that is known to find it.
fn first_seed(fault: InjectedFault) -> u64 {
    if fault == InjectedFault::RenewalSequenceReused { 3_800 } else { 0 }
}

/// Runs seeds until one detects the fault.
fn assert_detected(fault: InjectedFault) {
    let run = match expected_violations(fault) {
        ["undelayed", ..] => run_hangs,
        ["streams_kept"] => run_slow_network,
        _ => run,
    };
    detect(run, fault, first_seed(fault)..first_seed(fault) + SEEDS_MAX, expected_violations(fault));
}

faults! {
    detects_a_grant_sent_before_its_events: GrantOvertakesEvents,
    detects_an_ack_before_the_sweep: AckBeforeSweep,
    detects_authorization_before_registration: DecideBeforeRegister,
    detects_a_lease_checked_only_before_registration: LeaseCheckBeforeRegister,
    detects_a_leader_that_ignores_earlier_leases: EarlierLeasesIgnored,
    detects_a_grant_without_a_leadership_proof: GrantWithoutProof,
    detects_a_lease_checked_only_by_a_timer: FreshnessByTimer,
    detects_a_lease_measured_from_the_grant: LeaseFromArrival,
    detects_reused_renewal_sequence_numbers: RenewalSequenceReused,
    detects_a_late_second_renewal: LateSecondRenewal,
    detects_a_skipped_write: SkippedWrite,
    detects_an_unknown_outcome_reported_as_success: UnknownIsDone,
    detects_a_commit_without_a_quorum: CommitWithoutQuorum,
    detects_entries_acknowledged_before_the_flush: ConfirmBeforeFlush,
    detects_skipped_compacted_events: CompactedEventsSkipped,
    detects_a_stream_that_resumes_too_late: ResumeSkips,
    detects_a_fenced_node_reported_as_confirmed: FencedIsConfirmed,
    detects_silent_nodes_omitted_from_a_fence: SilentNodesOmitted,
    detects_a_fence_without_a_timer: FenceWithoutTimer,
    detects_a_gap_in_the_audit_log: AuditGap,
    detects_a_broker_that_does_not_reconnect: NoReconnect,
    detects_a_successor_that_trusts_names: TrustsNames,
    detects_a_broker_without_notices: NoNotices,
    detects_a_notice_without_a_second_check: NoticeWithoutRecheck,
    detects_unacknowledged_progress: ProgressUnacknowledged,
    detects_late_progress_after_an_election: LateProgress,
}

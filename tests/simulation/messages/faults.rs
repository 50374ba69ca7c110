//! Each invariant can fail: what is deliberately wrong is found within so many seeds, and by the promise that it breaks.

use super::fault::Fault;
use super::world::run;

/// Seeds that are tried.
const SEEDS_MAX: u64 = 2_000;

/// The promises that a fault breaks.
fn breaks(fault: Fault) -> &'static [&'static str] {
    match fault {
        Fault::TableWithoutLease | Fault::LeadsTooEarly => &["trusted", "acknowledged"],
        Fault::AcknowledgedBeforeCommit | Fault::ReleasedBeforeForgotten => &["acknowledged"],
        Fault::ReleasedBeforeNoted | Fault::SentBeforeBound => &["exactly_once"],
        Fault::ReadTooEarly => &["exactly_once", "acknowledged", "counted"],
        // What never comes is never finished either.
        Fault::SubscribedWithoutReading | Fault::FollowedTooSoon | Fault::LeftWhileSubscribing => {
            &["acknowledged", "ordered", "counted"]
        }
        Fault::PageBackwards => &["ordered"],
        Fault::TakeoversMissed => &["fenced"],
        Fault::AskedAnew => &["applied_once"],
        Fault::JudgedTooLate => &["purged"],
        Fault::TenantsMixedUp => &["apart"],
        Fault::WriteSkipped => &["same_rows"],
        // What a session has finished is known by its deletion.
        Fault::DeletionForgotten => &["counted", "exactly_once"],
        Fault::ClockAhead => &["present"],
        Fault::LostTooSoon | Fault::WillsUnchecked => &["wills"],
    }
}

/// Seeds that are passed over: few find these faults.
fn skipped(fault: Fault) -> u64 {
    match fault {
        Fault::LeadsTooEarly => 785,
        Fault::TableWithoutLease => 200,
        Fault::SubscribedWithoutReading => 60,
        Fault::FollowedTooSoon => 35,
        _ => 0,
    }
}

/// The first seed that finds a fault.
fn find(fault: Fault) {
    for seed in skipped(fault)..SEEDS_MAX {
        let Some(broken) = run(seed, Some(fault), false).broken else { continue };
        println!("{fault:?} is found by seed {seed}: {broken}");
        assert!(
            breaks(fault).contains(&broken.invariant),
            "{fault:?} breaks another promise at seed {seed}: {broken}"
        );
        return;
    }
    panic!("{fault:?} is not found by {SEEDS_MAX} seeds");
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
        fn every_fault_has_its_test() {
            assert_eq!([$(Fault::$fault),*], Fault::ALL);
        }
    };
}

faults! {
    a_table_that_is_trusted_without_a_lease: TableWithoutLease,
    an_ack_before_the_commit: AcknowledgedBeforeCommit,
    a_pubcomp_before_the_identifier_is_forgotten: ReleasedBeforeForgotten,
    a_pubrel_before_the_pubrec_is_committed: ReleasedBeforeNoted,
    a_publish_before_its_identifier_is_committed: SentBeforeBound,
    a_subscription_that_does_not_read_what_came_before: SubscribedWithoutReading,
    a_session_that_follows_too_soon: FollowedTooSoon,
    a_page_that_is_handed_over_backwards: PageBackwards,
    a_filter_that_is_left_while_somebody_subscribes: LeftWhileSubscribing,
    takeovers_that_nobody_asks_about: TakeoversMissed,
    commands_that_get_new_numbers: AskedAnew,
    a_claim_by_a_revision_that_is_not_known: JudgedTooLate,
    tenants_that_are_mixed_up: TenantsMixedUp,
    a_replica_that_reads_too_early: ReadTooEarly,
    a_write_that_is_skipped: WriteSkipped,
    a_deletion_that_is_forgotten: DeletionForgotten,
    a_leader_whose_clock_is_ahead: ClockAhead,
    a_leader_that_begins_too_early: LeadsTooEarly,
    nodes_that_are_lost_too_soon: LostTooSoon,
    wills_that_are_not_checked: WillsUnchecked,
}

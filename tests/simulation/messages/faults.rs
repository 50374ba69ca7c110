//! Verifies that each invariant can fail: every injected fault must be detected within a bounded number of
//! seeds, and by an invariant that it is expected to violate.

use super::fault::Fault;
use super::world::run;

/// Only seeds below this limit are tried.
const SEEDS_MAX: u64 = 2_000;

/// Returns the names of the invariants that a fault may violate.
fn breaks(fault: Fault) -> &'static [&'static str] {
    match fault {
        Fault::TableWithoutLease | Fault::LeadsTooEarly => &["interest_table", "acknowledged"],
        Fault::AcknowledgedBeforeCommit | Fault::ReleasedBeforeForgotten => &["acknowledged"],
        Fault::ReleasedBeforeNoted | Fault::SentBeforeBound => &["exactly_once"],
        Fault::ReadTooEarly => &["exactly_once", "acknowledged", "queue_accounting"],
        // A message that is never delivered is never removed from its queue either.
        Fault::SubscribedWithoutReading | Fault::FollowedTooSoon | Fault::LeftWhileSubscribing => {
            &["acknowledged", "ordered", "queue_accounting"]
        }
        Fault::PageBackwards => &["ordered"],
        Fault::TakeoversMissed => &["takeover"],
        Fault::AskedAnew => &["applied_once"],
        Fault::JudgedTooLate => &["purged"],
        Fault::TenantsMixedUp => &["tenant_isolation"],
        Fault::WriteSkipped => &["same_rows"],
        // Deletion is the only record that a session has finished with a message.
        Fault::DeletionForgotten => &["queue_accounting", "exactly_once"],
        Fault::ClockAhead => &["session_persistence"],
        Fault::LostTooSoon | Fault::WillsUnchecked => &["wills"],
    }
}

/// Returns the first seed to try. Few seeds detect these faults, so the search starts near one that does.
fn skipped(fault: Fault) -> u64 {
    match fault {
        Fault::LeadsTooEarly => 785,
        Fault::TableWithoutLease => 200,
        Fault::SubscribedWithoutReading => 60,
        Fault::FollowedTooSoon => 35,
        _ => 0,
    }
}

/// Runs seeds until one detects the fault.
fn find(fault: Fault) {
    for seed in skipped(fault)..SEEDS_MAX {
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
    detects_an_interest_table_trusted_without_a_lease: TableWithoutLease,
    detects_an_ack_before_the_commit: AcknowledgedBeforeCommit,
    detects_pubcomp_before_the_packet_id_is_released: ReleasedBeforeForgotten,
    detects_pubrel_before_pubrec_is_committed: ReleasedBeforeNoted,
    detects_publish_before_its_packet_id_is_committed: SentBeforeBound,
    detects_a_subscription_that_skips_queued_messages: SubscribedWithoutReading,
    detects_pushed_messages_delivered_too_soon: FollowedTooSoon,
    detects_a_page_delivered_in_reverse: PageBackwards,
    detects_delivery_stopped_during_a_subscribe: LeftWhileSubscribing,
    detects_missed_takeovers: TakeoversMissed,
    detects_commands_resent_with_new_numbers: AskedAnew,
    detects_a_claim_with_an_unseen_revision: JudgedTooLate,
    detects_a_publish_in_the_wrong_tenant: TenantsMixedUp,
    detects_a_stale_read: ReadTooEarly,
    detects_a_skipped_write: WriteSkipped,
    detects_a_skipped_deletion: DeletionForgotten,
    detects_a_leader_whose_clock_is_ahead: ClockAhead,
    detects_a_leader_that_starts_before_catching_up: LeadsTooEarly,
    detects_nodes_declared_lost_too_soon: LostTooSoon,
    detects_unauthorized_wills: WillsUnchecked,
}

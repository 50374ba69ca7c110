//! Leases and fences. A lease bounds how long a broker may use its view; a fence proves that a revision is in
//! effect on every broker.
//!
//! A broker's view is *fresh* for the granted lease duration, measured from when the broker sent the `Renew`.
//! Once the lease expires, the broker admits no new clients. Once the stale grace period has also expired, it
//! has closed every session. The leader measures the same period from when it received the `Renew`, which is
//! later, and adds a margin for clock drift. So by the time a lease has expired on the leader, it has also
//! expired on the broker.
//!
//! [`LeaseTracker`] is the leader's side and [`LeaseFreshness`] is the broker's. [`PauseDetector`] detects a
//! broker machine that was paused with its clocks stopped, and [`NoticeSchedule`] and [`StreamNotices`] a replica
//! that hangs. None of them does I/O: the time is an argument, and grants are returned as data.
mod freshness;
mod incarnation;
mod leases;
mod messages;
mod notices;
mod pauses;
mod terms;

#[cfg(test)]
mod leases_test;
#[cfg(test)]
mod model;
#[cfg(test)]
mod model_test;

use std::time::Duration;

pub use freshness::{ClockReading, LeaseFreshness, LeaseState};
pub use incarnation::{IncarnationId, SessionCutReport};
pub use leases::fence::{FencePendingNodes, FenceStatus, NodeFenceStatus};
pub use leases::status::{NodeLeaseState, NodeLeaseStatus};
pub use leases::{LeaseTracker, RenewalBatch, RenewalError};
pub use messages::{BrokerNodeRow, LeadershipProof, LeaseGrant, LeaseRenewal, RevisionAck};
pub use notices::{DueNotices, NOTICE_DELAY_MAX, NOTICE_DELAY_MIN, NoticeSchedule, StreamNotices};
pub use pauses::PauseDetector;
pub use terms::LeaseTerms;

/// A point in time on the lease clock: the time since boot, including time spent suspended.
pub type MonotonicTime = Duration;

/// The fixed safety margin added to any duration that another machine measures, on top of the drift
/// allowance.
pub const MARGIN: Duration = Duration::from_millis(100);

/// Two clocks are assumed to drift apart by at most one part in this many.
pub const DRIFT_DIVISOR: u32 = 100;

/// Returns an upper bound, on the local clock, for a duration `time` measured on another machine.
#[must_use]
pub fn with_margin(time: Duration) -> Duration {
    time.saturating_add(time / DRIFT_DIVISOR).saturating_add(MARGIN)
}

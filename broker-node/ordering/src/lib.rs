//! The order in which a client's packets take effect and its messages are delivered.
//!
//! Applications rely on the order of a single broker, which handles one packet at a time. On a broker node,
//! a packet may have to wait for the message log or for other nodes. This crate restores that order, for
//! local and replicated storage alike. It performs no I/O.
//!
//! - [`EffectQueue`] runs a connection's PUBLISH, SUBSCRIBE and UNSUBSCRIBE packets in the order sent.
//! - [`SnapshotMerger`] delivers a new subscription's retained messages before its live messages.
//! - [`SnapshotProgress`] tracks which of those retained messages a persistent session has received.
//!
//! The order between two connections of one client is decided by the message log. See
//! `revoq_message_log::leader`.

mod effects;
mod merger;
mod progress;
mod snapshot;
mod subscription;
#[cfg(test)]
mod tests;

pub use effects::{EffectKind, EffectQueue};
pub use merger::{DeliverySink, SnapshotMerger};
pub use progress::{Checkpoint, SnapshotProgress};
pub use snapshot::{FilterPage, RequestId, RetainedSource, SnapshotPage, SnapshotRead};
pub use subscription::{Subscription, SubscriptionList, retained_position, retained_position_guard};
#[cfg(test)]
use tests::count_steps;

/// Counts the subscriptions and cursors that an operation visits, for the tests of its cost.
#[cfg(not(test))]
fn count_steps(_: usize) {}

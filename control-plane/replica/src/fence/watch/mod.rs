//! The watch: streams the credential state to brokers.
//!
//! Each replica serves its brokers from its own applied state. `EventFeed` is a bounded ring of events,
//! encoded once and shared; a watcher is a cursor into it, not a queue. A watcher whose cursor has left the
//! ring reads the stored change rows. If those are compacted, or an event is too large for a message, it gets
//! a fresh snapshot. A slow broker therefore never costs more than a cursor and one message.
//!
//! ```text
//!   Machine::publish ──▶ EventFeed ──▶ outbound (per broker) ──▶ broker
//!                                         ▲ grants, queries         │ renewals, acks, usage, replies
//!                                   BrokerWatcher ◀── inbound ◀─────┘
//! ```
mod context;
mod events;
mod history;
mod inbound;
mod outbound;
mod queries;
mod reports;
mod snapshot;
mod source;
mod taps;
mod timeouts;
mod usage;
mod watcher;
mod watchers;

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod many_test;
#[cfg(test)]
mod stream_test;

pub(crate) use context::{AppliedState, WatchContext};
pub use events::events;
pub(crate) use inbound::inbound;
pub(crate) use outbound::outbound;
pub(crate) use snapshot::ViewSnapshotReader;
pub(crate) use source::{ChangeRowSource, ChangeRows};
pub use taps::FOLLOWERS_MAX;
pub(crate) use taps::{MessageTap, MessageTaps};
pub(crate) use timeouts::enforce_timeouts;
pub(crate) use usage::UsageReportBatcher;
pub(crate) use watcher::BrokerWatcher;
pub(crate) use watchers::WatcherRegistry;

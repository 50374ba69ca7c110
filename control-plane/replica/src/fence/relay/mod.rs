//! Replica-to-replica communication about brokers.
//!
//! The leader tracks the leases. The [`LeaderRelay`] of every other replica holds one stream to it, which
//! carries the brokers' messages and their grants. After a leader change, the replica opens a new stream and
//! resends everything that the previous leader may have known.
mod grants;
mod leader;
mod outbox;

pub(crate) use grants::LeaseGrantQueue;
pub(crate) use leader::LeaderRelay;

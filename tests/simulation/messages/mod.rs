//! A separate simulation of the message log, whose messages must survive the loss of every broker node.
//!
//! It runs the real `revoq_message_log` (`apply`, `query`, `LogLeader`, `CommandQueue`, `DeliveryCursor`),
//! `revoq_ordering` (`EffectQueue`, `SnapshotMerger`, `SnapshotProgress`) and `revoq_lease`.
//! The [`log`] with its changing leader, the [`replica`]s, the minimal broker [`node`]s and
//! the [`client`]s are simulated. Broker nodes are killed and partitioned, streams and connections break,
//! replicas lag and certificates are revoked. [`invariants`] checks everything that happens, with one
//! invariant per file. At the end of a run the disruptions stop, and each persistent session must receive its
//! queued messages.
//!
//! ```text
//! REVOQ_SEED=1234 cargo nextest run -p revoq-simulation messages::seeds::one_seed --no-capture
//! ```

mod client;
mod engine;
mod fault;
mod faults;
mod identities;
mod invariants;
mod log;
mod nemesis;
mod node;
mod observation;
mod packet;
mod plan;
mod recovery;
mod replica;
mod seeds;
mod test_message;
mod totals;
mod world;

//! Raft groups: openraft over gRPC, with the log and the state machine in RocksDB.
//!
//! A [`Store`] is a RocksDB instance. A [`Group`] is one Raft group in a store: an ordered log of commands
//! that a [`Machine`] applies identically on every replica. A command's log index is its revision.
//! [`service`] exposes the groups of a process to their peers.
//!
//! ```text
//!   propose ─▶ leader: log append ─┬─▶ flusher thread (one fdatasync for all groups) ─┐
//!                                  └─▶ Raft.Append ──────▶ followers: append, flush ──┴─▶ commit
//!                                                                                          │
//!       response ◀── publish ◀── one batch: rows, change rows, applied, digest ◀── Machine::apply
//! ```
//!
//! The state is written without RocksDB's write-ahead log. After a crash it reverts to its last flush, and
//! the Raft log is replayed from there. The Raft log is therefore never purged beyond the flushed state.
//! With [`Budget::write_back`], rows are also held back in memory before they are written to RocksDB.

mod blocking;
mod config;
mod digest;
mod error;
mod features;
mod force_recover;
mod format;
#[cfg(test)]
mod format_test;
mod group;
mod journal;
mod log;
mod machine;
mod network;
mod opaque;
mod reader;
mod seed;
mod service;
mod snapshot;
mod state;
#[cfg(test)]
mod storage_suite;
mod store;
mod types;

pub use config::{COMMAND_SIZE_MAX, COMMAND_SIZE_PORTABLE, Config, MESSAGE_SIZE_MAX};
pub use error::{Error, replacement};
pub use features::Features;
pub use force_recover::{Survivor, force_single_member};
pub use group::{BulkTurn, Group, Leadership, Member, Progress, Proof, Proposed, Status};
pub use journal::JournalPage;
pub use machine::{Applied, Machine};
pub use network::channels::{Dial, tune_endpoint};
pub use opaque::Opaque;
pub use reader::StateReader;
pub use seed::{Beginning, Seed};
pub use service::{CallerCheck, RaftService, service};
pub use snapshot::TransferCounts;
pub use store::disk_stall::DiskStall;
pub use store::{Budget, DiskUsage, Store, WriteBackUsage};

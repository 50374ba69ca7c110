//! Reads the data of earlier releases: their rows, the commands in their Raft logs, and their audit entries.
//!
//! One migration at startup cannot replace this code. After a crash, an acknowledged change may exist only as an old command,
//! and applying it must write the same bytes, because digests, the audit chain and archives depend on them.
//! Format `N` is the data of release 0.`N`.0.

pub(crate) mod apply;
pub(crate) mod audit_text;
pub mod format_4;
pub(crate) mod keys;
mod node_removal;
pub(crate) mod query;
mod unknown_brokers;
mod unrecorded_recovery;

pub use node_removal::{NodeRemoval, RemovedBy};

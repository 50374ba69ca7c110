//! Older formats, the migrations and repairs that replace them, and the replay of audit logs.

pub(crate) mod apply;
pub(crate) mod audit_text;
pub mod format_4;
pub(crate) mod keys;
mod node_removal;
pub(crate) mod query;
pub mod replay;
mod unknown_brokers;
mod unrecorded_recovery;

pub use node_removal::{NodeRemoval, RemovedBy};

//! The credential state machine, which only replicas run.
//!
//! This crate does no I/O: no clock, randomness, sockets or files. A replica passes [`Command`]s in log order to
//! [`apply()`], which reads through a [`Reader`](revoq_rows::Reader) and returns the rows to write, the outcome or
//! refusal, and the [`Event`](revoq_credentials::Event) for broker nodes.
//!
//! ```text
//!  request ── plan::* ── Command ──▶ apply(reader) ──▶ AppliedCommand { writes, result, event }
//!                ▲                                                        │               │
//!             query::* ◀────────────── rows, audit entries ◀──────────────┘          broker nodes
//! ```
//!
//! Each subject has a directory with its commands, rows, keys and queries. The README gives their order.
//!
//! A dry run calls [`apply()`] on the current state and discards the writes, so it reports the same counts as
//! the real command.

// The tests of `revoq-replica` include some files of the model.
#[cfg(test)]
extern crate self as revoq_state;

pub mod admission;
pub mod apply;
mod audit;
pub mod authorities;
pub mod bridges;
pub mod certificates;
pub mod cluster;
pub mod command;
mod counts;
pub mod crl_import;
mod error;
mod format;
pub mod formats;
mod keys;
mod lifecycle;
mod limits;
pub mod logins;
pub mod low_disk;
#[cfg(test)]
mod model;
pub mod origin;
pub mod plan;
mod policies;
pub mod query;
mod read;
pub mod recovery;
pub mod revocation;
mod signature_cache;
pub mod sso;
pub mod tenants;
mod transaction;
pub mod webhooks;

pub use admission::select::SELECTOR_LIMIT;
pub use apply::{AppliedCommand, apply};
pub use certificates::query::SELECTOR_MATCH_MAX;
pub use certificates::{Companion, NewCertificate, Registration};
pub use cluster::{
    Cluster, FenceEnd, IdempotentRequest, JoinToken, KeptFence, KeptFenceNode, NewNode, Seat, SignInStep,
    StoredFenceRange,
};
pub use command::{Command, ExternalKeyStep, Operation};
pub use counts::ClusterRowCounts;
pub use error::Error;
pub use logins::{BridgeDevice, NewPassword, NewToken};
pub use policies::command::PolicyAttachment;
pub use policies::runs::{ConfigurationRun, OVERTAKEN_RUN};
pub use recovery::{RecalledCertificate, ReplayProgress, RestoreState};
pub use transaction::RevisionTime;

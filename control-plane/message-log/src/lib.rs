//! The message log: persistent sessions and their queues, retained messages, wills and client ID ownership.
//! This state outlives any broker node.
//!
//! This crate holds the domain logic and does no I/O. Broker nodes send [`LogCommand`]s, and the leader packs
//! each batch into a [`MessageLogEntry`] of one ordered log. Every replica passes the entries to [`apply()`],
//! which returns the rows to write and the [`Effect`]s. Reads that need not go through the log use
//! [`query`].
//!
//! ```text
//!  broker node ── LogCommand ──▶ leader: entry ──▶ log ──▶ apply(reader) ──▶ { writes, effects }
//!       ▲                                                                         │        │
//!       │                                                                 rows ◀──┘        │
//!       └──── responses, messages, interest, cuts ◀───── leader ◀──────────────────────────┘
//! ```
//!
//! **A message is stored once**, and referenced once for each distinct topic filter that matches it,
//! regardless of the number of sessions. A session is a cursor: starting at its floor, it reads the queues of
//! its filters, merged by [`Position`]. An offline session therefore has no per-message cost.

mod apply;
mod backlog;
mod command;
mod cursor;
mod effect;
mod entry;
mod keys;
pub mod leader;
mod line;
mod position;
pub mod query;
pub mod quota;
mod records;
mod topics;
mod transaction;
mod wire;

pub use apply::{Applied, apply};
pub use command::{
    Claim, Client, Command, Detach, Discard, EVICTED_QUEUES_MAX, Evict, Exchange, FETCHED_MAX, Fetch,
    Fingerprint, GROUPS_MAX, Publish, Purge, QueueId, Rule, Session, Share, Stands, Subscribe, Sweep,
    WILLS_MAX, Will, WillCheck, WillDecision,
};
pub use cursor::Cursor;
pub use effect::{Effect, Outcome};
pub use entry::{Batch, Entry, Limits, Process};
pub use line::{COMMAND_BYTES_MAX, COMMAND_BYTES_PORTABLE, Heard, Line, NOTHING};
pub use position::{PLACES, Position};
pub use quota::{Quota, Quotas};
pub use wire::{Down, Items, Up};

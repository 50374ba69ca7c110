//! Messages that outlive every broker node: kept sessions and their queues, retained messages, wills, and who holds a client id.
//!
//! This crate is the domain and does no I/O. Broker nodes send [`Command`]s; the leader packs them into [`Entry`]s of one ordered
//! log, and each replica feeds those to [`apply()`], which answers with the rows to write and the [`Effect`]s. What nobody has to
//! wait for the log to know is read by [`query`].
//!
//! ```text
//!  broker node ── Command ──▶ leader: Entry ──▶ log ──▶ apply(reader) ──▶ Applied { writes, effects }
//!       ▲                                                                      │         │
//!       │                                                              rows ◀──┘         │
//!       └──── answers, messages, interest, who is cut ◀── leader ◀───────────────────────┘
//! ```
//!
//! **A message is stored once**, and named once for each distinct topic filter that matches it, however many sessions there are. A
//! session is a cursor: it reads the queues of its filters, merged by [`Position`], from its floor on. So a session whose client
//! is away costs nothing for each message.

mod apply;
mod command;
mod cursor;
mod effect;
mod entry;
mod keys;
pub mod leader;
mod line;
mod position;
pub mod query;
mod records;
mod topics;
mod transaction;
mod wire;

pub use apply::{Applied, apply};
pub use command::{
    Claim, Client, Command, Detach, Discard, Exchange, FETCHED_MAX, Fetch, Fingerprint, GROUPS_MAX, Publish,
    Purge, Rule, Session, Share, Stands, Subscribe, Sweep, WILLS_MAX, Will, WillCheck, WillDecision,
};
pub use cursor::Cursor;
pub use effect::{Effect, Outcome};
pub use entry::{Batch, Entry, Limits, Process};
pub use line::{COMMAND_BYTES_MAX, Heard, Line, NOTHING};
pub use position::{PLACES, Position};
pub use wire::{Down, Items, Up};

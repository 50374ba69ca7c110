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
pub mod bridge;
mod command;
mod command_queue;
mod cursor;
mod effect;
mod entry;
pub mod events;
pub mod findings;
mod keys;
mod lanes;
pub mod leader;
mod pacing;
mod position;
mod process;
pub mod query;
pub mod quota;
mod records;
mod refs;
mod resumption;
pub mod set_aside;
mod stored_text;
mod topics;
mod transaction;
pub mod webhook;
mod wire;

pub use apply::{AppliedEntry, apply, check_commands, is_worth_caching, is_written_once, prefetch};
pub use command::{
    ClaimCommand, Client, ClientKey, CopyInFlightCommand, DETAIL_BYTES_MAX, DetachCommand, DiscardTarget,
    EVICTED_QUEUES_MAX, EvictCommand, FETCHED_MAX, FetchRetainedCommand, Fingerprint, GROUPS_MAX,
    InFlightCopy, InFlightMessage, LogCommand, MAINTENANCE_BATCH_MAX, PublishCommand, PurgeCredentialCommand,
    PurgeCursor, QueueId, RemoveSharedCommand, ReplaceCredentialsCommand, RetainedCursor, RetainedRef,
    Session, SharedPublishCommand, SubscribeCommand, SweepQueueCommand, TAKEOVERS_MAX, Takeover, UpgradeRule,
    WILLS_MAX, Will, WillAuthorization, WillDecision,
};
pub use command_queue::{
    COMMAND_BYTES_MAX, COMMAND_BYTES_PORTABLE, CommandQueue, FirstOrDuplicate, PLACEHOLDER_COMMAND,
};
pub use cursor::DeliveryCursor;
pub use effect::{Effect, Outcome};
pub use entry::{CommandBatch, MessageLogEntry, TenantLimits};
pub use events::ConnectionOrigin;
pub use lanes::{WORK_MAX, WorkLanes, session_work};
pub use pacing::{DEFAULT_SHARE, PacedCommands, Pacing};
pub use position::{POSITIONS_PER_ENTRY, Position};
pub use process::Process;
pub use quota::{ClusterQuotas, TenantQuota};
pub use refs::{QueueRef, SessionRef};
pub use resumption::{ChangeHistory, HISTORY_BYTES_MAX, StreamResumption};
pub use revoq_message::Publisher;
pub use wire::{FrameDecoder, LeaderToNode, NodeToLeader, ResumePoint};

//! The control plane: administrative operations, certificate issuance, watch streams, leases and fences.
//!
//! ```text
//!   listener ─▶ server ─▶ access ─┬─▶ api (gRPC) ─▶ operations ─▶ ControlPlane: propose, read
//!   (TLS)                 (auth)  ├─▶ Node.Watch ──────────────▶ ControlPlane: feed, leases, queries
//!                                 └─▶ Raft, Peer: replica to replica
//! ```
//!
//! [`Replica`] is the composition root. The `signer` module is never exposed to devices.

mod access;
mod api;
mod backup;
mod blocking;
mod bootstrap;
mod catch_up;
mod clock;
mod cluster_clock;
mod config;
mod console;
mod counts;
mod data;
mod dial;
mod error;
mod features;
mod fences;
mod health;
mod http;
mod join;
mod lease;
mod leaving_brokers;
mod listener;
mod machine;
mod maintenance;
mod membership;
mod memory;
mod mesh;
mod messages;
mod metrics;
mod node_fencing;
mod operations;
mod peer;
mod plane;
mod removal;
mod replica;
mod rest;
mod seal;
mod server;
mod sessions;
mod signer;
mod status;
mod storage_metrics;
mod stored;
mod stored_fences;
mod survey;
mod tickets;
mod tls;
mod topics;
mod watch;
mod web;

pub use bootstrap::Roster;
pub use clock::Clock;
pub use config::{Args, Config, ENVIRONMENT_PREFIX, Join, Limits, ServerFiles, Timings};
pub use error::Error;
pub use messages::MessageLog;
pub use replica::Replica;
pub use revoq_consensus::Status;
pub use revoq_credentials::NodeKind;
pub use seal::{KEY_ENCRYPTION_KEY_LEN, KeyEncryptionKey, Seal};
pub use tickets::{fresh_ticket_keys, open_ticket_keys};

//! The `revoq-control` process: configuration, listeners and the gRPC services.
//!
//! ```text
//!   listener ─┬─▶ grpc ───────┬─▶ revoq-api ─▶ revoq-operations ─▶ revoq-replica
//!   (TLS)     └─▶ revoq-web ──┘
//! ```
//!
//! [`Replica`] is the composition root.

mod archive_metrics;
mod catch_up;
mod check;
mod config;
mod connections;
mod discovery;
mod expiry_metrics;
mod grpc;
mod health;
mod http;
mod key_metrics;
mod listener;
mod metrics;
mod replica;
mod restore;
mod revocation;
mod storage_metrics;
mod tenant_metrics;
mod tls;
mod web;

pub use config::{Args, Config, ENVIRONMENT_PREFIX, Limits, ServerFiles, SignerConfig, Timings};
pub use replica::Replica;
pub use restore::verify_archive;
pub use revoq_consensus::Status;
pub use revoq_credentials::NodeKind;
pub use revoq_pki::Error as SealError;
pub use revoq_pki::{KEY_ENCRYPTION_KEY_LEN, KeyEncryptionKey, Seal, fresh_ticket_keys, open_ticket_keys};
pub use revoq_replica::Error;
pub use revoq_replica::clock::Clock;
pub use revoq_replica::cluster::backup::Verification;
pub use revoq_replica::cluster::bootstrap::Roster;
pub use revoq_replica::cluster::join::Join;
pub use revoq_replica::message_log::MessageLog;

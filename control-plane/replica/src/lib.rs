//! One replica of the control plane: its Raft groups, the watch streams, leases and fences.
//!
//! Each module has one handle, and uses only the handles above it:
//!
//! | Module | Handle | Responsibility |
//! |---|---|---|
//! | [`state`] | `CredentialState` | The state machine, reads, cluster time and the data directory |
//! | [`fence`] | `Fencing` | Watch streams, leases and fences |
//! | [`brokers`] | `BrokerNodes` | Queries and orders to broker nodes |
//! | [`signer`] | `AuthoritySigner` | Signatures of device authorities, with sealed or external keys |
//! | [`cluster`] | `Cluster` | Proposals, features, membership, bootstrap and backups |
//! | [`archiver`] | `Archiver` | The continuous archive |
//! | [`expiry`] | `ExpiryMonitor` | Certificate expiry, and the renewal of the replica's own certificate |
//! | [`crl_sources`] | `CrlLoader` | Downloads CRLs with the client of [`revoq_integrations::outbound`], and verifies them |
//! | [`jwks`] | `JwksFetcher` | Fetches the keys of JWT issuers |
//! | [`message_log`] | `MessageLogHost` | The second Raft group and its leader |
//!
//! [`plane`] creates the handles and starts their tasks.

#![expect(missing_docs, reason = "internal to the control plane, so self-explanatory items have no comment")]

pub mod archiver;
pub mod blocking;
pub mod brokers;
pub mod clock;
pub mod cluster;
pub mod counts;
pub mod crl_sources;
pub mod diagnostics;
mod error;
pub mod expiry;
pub mod fence;
pub mod jwks;
pub mod kept_responses;
pub mod locks;
pub mod memory;
pub mod message_log;
pub mod notice_service;
pub mod peer_service;
pub mod peers;
pub mod plane;
#[cfg(test)]
mod recovery_test;
pub mod request_threads;
pub mod signer;
pub mod slots;
pub mod state;
pub mod tasks;
pub mod usage;

pub use error::Error;

//! Rotates the key-encryption key, and keeps each replica's keyring in step with the state.
//!
//! [`revoq_state::cluster::key_rotation`] describes the steps. Keys travel only between replicas, never through the
//! log. A replica that lacks a key still votes, authenticates tokens and revokes credentials.

mod peers;
mod rotation;
mod synchronization;

pub use peers::PeerKeysService;
pub(crate) use synchronization::run;

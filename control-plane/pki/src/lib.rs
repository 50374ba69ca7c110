//! The keys of the control plane: certificate issuance, sealing of stored secrets, and TLS ticket keys.
//!
//! Broker nodes, which face devices, must not depend on this crate.

#![expect(missing_docs, reason = "internal to the control plane, so self-explanatory items have no comment")]

mod accepted_secrets;
pub mod crl;
mod error;
pub mod jwks;
mod keyring;
mod peer;
mod seal;
pub mod signer;
mod tickets;

pub use accepted_secrets::{AcceptedSecrets, SecretServerKey};
pub use error::Error;
pub use keyring::{Keyring, KeysById, SealingKey};
pub use peer::PeerCertificate;
pub use seal::{KEY_ENCRYPTION_KEY_LEN, KeyEncryptionKey, Seal};
pub use tickets::{fresh_ticket_keys, open_ticket_keys};

//! The control plane's clients of other systems: HTTP servers, identity providers, webhook receivers, MQTT brokers
//! and signers.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`outbound`] | The allow list, the verification of TLS servers, and the HTTP client |
//! | [`sso`] | The OIDC relying party |
//! | [`webhooks`] | The requests, signatures, retries and status of webhooks |
//! | [`bridges`] | The configuration, sockets and status of bridges |
//! | [`signer`] | Vault Transit and the signer command, which hold the keys of authorities |

#![expect(missing_docs, reason = "internal to the control plane, so self-explanatory items have no comment")]

pub mod bridges;
mod error;
pub mod outbound;
pub mod signer;
pub mod sso;
pub mod webhooks;

pub use error::Error;

/// The restrictions of a drill, and the step that ends it.
pub const DRILL: &str = "this cluster is a drill: it writes no archive, uses no bridge, webhook or signer, \
     and issues no certificate from a restored authority; for production, restore into empty data directories without `drill`";

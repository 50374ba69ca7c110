//! Transitions, the denied set, and the revocation lists that the cluster imports and publishes.

pub(crate) mod apply;
pub mod crl;
pub mod crl_import;
pub(crate) mod keys;
pub(crate) mod plan;
pub mod publication;
pub(crate) mod query;
mod rows;

pub use rows::{CRL_VALIDITY_MS, CrlEdition, NewCrlEdition, Revocation};

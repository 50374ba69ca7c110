//! Transitions, the denied set, and the revocation lists that the cluster imports and publishes.

pub mod crl;
pub(crate) mod keys;
pub(crate) mod query;
pub(crate) mod rows;
pub mod suspension;

pub use rows::{CRL_VALIDITY_MS, CrlAge, CrlEdition, NewCrlEdition, Revocation};

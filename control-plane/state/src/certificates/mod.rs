//! Device certificates: issuance, registration, use, renewal and expiry.

pub(crate) mod command;
pub(crate) mod keys;
pub(crate) mod query;
pub mod renewal;
pub(crate) mod rows;

pub(crate) use command::certificate_subject;
pub use command::{ExpiryCommand, NewCertificate, RENEW_REPLICA_ACTION};
pub use rows::{Companion, Registration};

//! Device certificates: issuance, registration, use, renewal and expiry.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod keys;
pub(crate) mod plan;
pub(crate) mod query;
pub mod renewal;
pub(crate) mod rows;

pub use apply::lost_certificates::pending::PENDING_BY_TIME_MAX;
pub(crate) use command::certificate_subject;
pub use command::{ExpiryCommand, NewCertificate, RENEW_REPLICA_ACTION};
pub use rows::{Companion, Registration};

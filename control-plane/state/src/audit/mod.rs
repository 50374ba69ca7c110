//! The stored audit log. [`revoq_credentials::audit`] defines its hash chain.

pub(crate) mod apply;
pub(crate) mod keys;
pub(crate) mod query;

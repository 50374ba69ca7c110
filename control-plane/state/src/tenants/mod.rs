//! Tenants, their devices, and device labels.

pub(crate) mod apply;
pub(crate) mod keys;
pub(crate) mod query;
mod rows;

pub use rows::TenantRowCounts;

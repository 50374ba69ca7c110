//! The credential lifecycle: revocation lists, JWTs, renewal, bulk changes, expiry and rotation.

mod audit_retention;
mod bulk;
mod cluster_authority;
pub(crate) mod crls;
mod expiry;
mod jwts;
mod leak;
mod publish;
pub(crate) mod renew;
mod rotate;

//! The certificate lifecycle: revocation lists, renewal, bulk changes, expiry and rotation.

mod audit_retention;
mod bulk;
mod crls;
mod expiry;
mod publish;
mod renew;
mod rotate;

//! The certificate lifecycle: revocation lists, renewal, bulk changes, expiry and rotation.

mod bulk;
mod rotate;

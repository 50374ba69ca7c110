//! The commands that add, change and deny credentials.
//!
//! Each changes several subjects: a new certificate is matched against CRLs, and a CRL denies certificates.

pub(crate) mod administrators;
pub(crate) mod authorities;
pub(crate) mod bridges;
pub(crate) mod certificates;
pub(crate) mod defaults;
pub(crate) mod logins;
pub(crate) mod revocation;

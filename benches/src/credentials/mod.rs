//! Benchmarks of admitting, denying and storing credentials.

pub(crate) mod admission;
pub(crate) mod lifecycle;
pub(crate) mod revoke;
pub(crate) mod start;
pub(crate) mod successors;

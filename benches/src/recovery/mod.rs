//! Benchmarks of the time until service resumes after a fault.

pub(crate) mod archive;
pub(crate) mod failover;
pub(crate) mod fleet;
pub(crate) mod partition;
pub(crate) mod storm;

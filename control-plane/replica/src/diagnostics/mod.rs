//! Combines the broker nodes' knowledge of clients: reports, traces, and the census that raises findings.

pub(crate) mod census;
mod findings;
pub mod reports;
#[cfg(test)]
mod simulated_day_test;
pub mod stored;
pub mod trace;
pub mod unrecorded;

pub use findings::is_suppressed;

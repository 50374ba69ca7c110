//! Combines the broker nodes' knowledge of clients: reports, traces, and the census that raises findings.

pub(crate) mod census;
mod findings;
pub mod reports;
pub mod trace;

pub use findings::is_suppressed;

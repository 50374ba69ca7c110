//! The output of a benchmark: tables, JSON and thresholds.

pub(crate) mod statistics;

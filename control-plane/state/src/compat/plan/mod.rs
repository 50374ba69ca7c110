//! The reads that prepare commands about migrations and older formats.

mod precautions;
mod unmigrated;

pub use precautions::{incomplete_certificates, precautions};
pub use unmigrated::{denied_only_in_format_4, unindexed_links};

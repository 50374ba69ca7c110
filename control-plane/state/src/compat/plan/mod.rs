//! The reads that prepare commands about migrations and older formats.

mod precautions;
mod successors;
mod unmigrated;

pub use precautions::{incomplete_certificates, precautions};
pub(crate) use successors::misses_successors;
pub use successors::needs_format_4;
pub use unmigrated::{denied_only_in_format_4, unindexed_links};

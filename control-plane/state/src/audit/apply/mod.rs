//! Applies the commands about the audit log.

pub(crate) mod entries;
pub(crate) mod retention;

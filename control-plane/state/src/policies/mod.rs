//! Policies, their attachments, and topic maps.

pub(crate) mod allow_all;
pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod keys;
pub(crate) mod label_limit;
pub(crate) mod query;
pub(crate) mod runs;

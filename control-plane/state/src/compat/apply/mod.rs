//! Applies the commands about migrations and older formats.

pub(crate) mod format_3_successors;
pub(crate) mod format_4;
mod format_4_crls;
mod format_4_history;
mod format_4_jwts;
pub(crate) mod incomplete;
pub(crate) mod repair;

//! Applies the commands about migrations and older formats.

pub(crate) mod format_2_links;
mod format_3_keys;
pub(crate) mod format_3_successors;
pub(crate) mod format_4;
mod format_4_crls;
mod format_4_history;
mod format_4_jwts;
pub(crate) mod incomplete;
pub(crate) mod recall;
pub(crate) mod repair;
pub(crate) mod settings;

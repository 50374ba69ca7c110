//! Commands for the backups of earlier releases.

pub(super) mod replay;

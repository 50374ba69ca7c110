//! Support for the nodes, backups and audit logs of earlier releases.

mod links;
mod precautions;
mod removal;
mod replay;

pub(super) use links::is_linking;
pub(super) use removal::check_declarable;

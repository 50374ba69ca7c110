//! Support for the backups and audit logs of earlier releases.

mod precautions;
mod replay;

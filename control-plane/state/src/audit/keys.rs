//! [Row keys](crate::keys) for the audit log.
//!
//! | table | key | row |
//! |---|---|---|
//! | `ah` | | number and hash of the last audit entry |
//! | `ap` | | number and hash of the last audit entry that was pruned |
//! | `an` | number | [`AuditEntry`](revoq_credentials::AuditEntry) |

use crate::keys::{RowKeyBuilder, table};

pub(crate) fn audit_head() -> Vec<u8> {
    table(*b"ah")
}

pub(crate) fn audit_pruned() -> Vec<u8> {
    table(*b"ap")
}

pub(crate) const AUDIT: [u8; 2] = *b"an";

pub(crate) fn audit(number: u64) -> Vec<u8> {
    RowKeyBuilder::of(&AUDIT).number(number).end()
}

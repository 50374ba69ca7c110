//! Queries over the rows. All queries through one reader see the same consistent state.
//!
//! Lists are returned in pages of at most [`PAGE_SIZE_MAX`](revoq_credentials::limits::PAGE_SIZE_MAX) rows. A
//! page token is the key after which the next page begins, so concurrent insertions and deletions do not
//! cause other rows to be repeated or skipped.
//!
//! This module collects the queries of all subjects for other crates. This crate imports them from their subjects.

pub use crate::admission::select::{
    SelectorMatches, select, select_range, selection_digest, selector_ranges,
};
pub use crate::admission::snapshot::{SnapshotCursor, snapshot};
pub use crate::admission::{
    AdmissionEvaluator, authority_denial, bridge_denial, dependents, future_dates, search,
};
pub use crate::audit::query::*;
pub use crate::authorities::query::*;
pub use crate::bridges::query::*;
pub use crate::certificates::query::*;
pub use crate::cluster::query::*;
pub use crate::counts::counts;
pub use crate::format::*;
pub use crate::formats::audit_text::{AuditedConflict, audit_target, audited_conflict, is_bootstrap_by};
pub use crate::formats::query::*;
pub use crate::logins::query::*;
pub use crate::policies::label_limit::LabelAttachments;
pub use crate::policies::query::*;
pub use crate::read::Page;
pub use crate::recovery::query::*;
pub use crate::revocation::query::*;
pub use crate::sso::query::*;
pub use crate::tenants::query::*;
pub use crate::webhooks::query::*;

/// Expiring certificates.
pub mod expiry {
    pub use crate::admission::expiry::*;
    pub use crate::certificates::query::expiry::*;
}

/// JWTs and their issuers.
pub mod jwt {
    pub use crate::admission::jwt::*;
    pub use crate::logins::query::jwt::*;
}

/// The authority paths of predecessors.
pub mod lineages {
    pub use crate::admission::lineages::*;
}

/// Renewal and enrolment.
pub mod renewals {
    pub use crate::admission::renewals::*;
    pub use crate::certificates::query::renewals::*;
}

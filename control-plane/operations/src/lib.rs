//! Everything that administrators and nodes can ask of the control plane.
//!
//! ```text
//!   admin, nodes ─▶ access ─▶ revoq-replica
//! ```
//!
//! [`AdminOperations`] implements the [table of operations](revoq_api::for_each_operation) for every transport.

#![expect(missing_docs, reason = "internal to the control plane, so self-explanatory items have no comment")]

mod access;
mod admin;
mod metrics;
mod nodes;
mod publication;

pub use access::{AccessControl, check_proof, check_tenant_active};
pub use admin::AdminOperations;
pub use metrics::OperationMetrics;
pub use nodes::NodeOperations;
pub use publication::{AuthorityId, SignedCrl, StatusPublisher};

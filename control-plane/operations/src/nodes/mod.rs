//! The operations that nodes call: joining, credential lookups and leaving.

mod admission;
mod brokers;
mod enrolment;
mod join;
mod jwts;
mod lookups;
mod recovery;

use crate::admin::AdminOperations;

/// The operations for nodes. The transport must have authenticated the caller. Clones share their state.
#[derive(Clone)]
pub struct NodeOperations {
    operations: AdminOperations,
}

impl NodeOperations {
    pub fn new(operations: AdminOperations) -> NodeOperations {
        NodeOperations { operations }
    }
}

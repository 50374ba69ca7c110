//! The operations that nodes call: joining, credential lookups and leaving.

mod admission;
mod brokers;
mod enrolment;
mod first_use;
mod join;
mod jwts;
mod lookups;
mod recovery;
mod registrations;
mod workers;

use std::sync::Arc;

use revoq_consensus::Opaque;
use tokio::sync::{Mutex, Semaphore};

use crate::admin::AdminOperations;

/// The operations for nodes. The transport must have authenticated the caller. Clones share their state.
#[derive(Clone)]
pub struct NodeOperations {
    operations: Arc<Opaque<AdminOperations>>,
    /// One permit for each thread that may work on lookups.
    workers: Arc<Semaphore>,
    /// Held while a usage report commits, so that reports do not queue up ahead of a suspension.
    usage_turn: Arc<Mutex<()>>,
}

impl NodeOperations {
    pub fn new(operations: AdminOperations) -> NodeOperations {
        NodeOperations {
            operations: Arc::new(Opaque::new(operations)),
            workers: Arc::new(Semaphore::new(workers::count())),
            usage_turn: Arc::default(),
        }
    }
}

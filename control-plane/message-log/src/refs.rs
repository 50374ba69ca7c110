//! References to the sessions and queues of a tenant.

use crate::Position;

/// Identifies a persistent session, whichever connection owns it.
#[derive(Debug, Clone, Copy)]
pub struct SessionRef<'a> {
    /// The name of the tenant.
    pub tenant: &'a str,
    /// The number of the session.
    pub number: Position,
}

/// Identifies a queue.
#[derive(Debug, Clone, Copy)]
pub struct QueueRef<'a> {
    /// The name of the tenant.
    pub tenant: &'a str,
    /// The number of the queue.
    pub number: Position,
}

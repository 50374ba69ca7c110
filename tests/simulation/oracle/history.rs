//! The operations that administrators requested, and the outcomes that they observed. An unknown outcome
//! stays unknown: no invariant may treat it as a success or as a failure.

use std::collections::BTreeMap;
use std::rc::Rc;

use revoq_credentials::Outcome;
use revoq_state::Operation;

use super::ObservedClusterEvent;

/// The outcome of an operation, as observed by the administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ObservedOutcome {
    /// The operation succeeded.
    Done(Outcome),
    /// The state machine rejected the operation at this index. It changed nothing but has an audit entry.
    Refused { index: u64 },
    /// The operation had no effect and never will.
    NotDone,
    /// The operation may have taken effect, or may still do so.
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct RequestedOperation {
    pub(crate) what: Rc<Operation>,
    /// `None` while the operation is in flight.
    pub(crate) known: Option<ObservedOutcome>,
}

/// All requested operations, by operation ID.
#[derive(Debug, Default)]
pub(crate) struct OperationHistory {
    requested: BTreeMap<u64, RequestedOperation>,
}

impl OperationHistory {
    pub(crate) fn record(&mut self, observation: &ObservedClusterEvent) {
        match observation {
            ObservedClusterEvent::Invoked { operation, what } => {
                self.requested.insert(*operation, RequestedOperation { what: Rc::clone(what), known: None });
            }
            ObservedClusterEvent::Answered { operation, outcome: known } => {
                if let Some(requested) = self.requested.get_mut(operation) {
                    requested.known.get_or_insert(*known);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &RequestedOperation)> {
        self.requested.iter().map(|(number, requested)| (*number, requested))
    }
}

/// Returns the actor name for an operation. It includes the operation ID, so that the operation can be found
/// in the log.
pub(crate) fn actor(of: &str, operation: u64) -> Rc<str> {
    format!("{of}/{operation}").into()
}

/// Extracts the operation ID from an actor name.
pub(super) fn operation_id(actor: &str) -> Option<u64> {
    actor.rsplit_once('/')?.1.parse().ok()
}

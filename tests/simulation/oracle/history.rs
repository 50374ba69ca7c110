//! The operations that administrators requested, and the outcomes that they observed. An unknown outcome
//! stays unknown: no invariant may treat it as a success or as a failure.

use std::collections::BTreeMap;
use std::rc::Rc;

use revoq_credentials::{Operation, Outcome};

use super::Fact;

/// The outcome of an operation, as observed by the administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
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
pub(crate) struct Asked {
    pub(crate) what: Rc<Operation>,
    /// `None` while the operation is in flight.
    pub(crate) known: Option<Known>,
}

/// All requested operations, by operation ID.
#[derive(Debug, Default)]
pub(crate) struct History {
    asked: BTreeMap<u64, Asked>,
}

impl History {
    pub(crate) fn note(&mut self, fact: &Fact) {
        match fact {
            Fact::Invoked { operation, what } => {
                self.asked.insert(*operation, Asked { what: Rc::clone(what), known: None });
            }
            Fact::Answered { operation, known } => {
                if let Some(asked) = self.asked.get_mut(operation) {
                    asked.known.get_or_insert(*known);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Asked)> {
        self.asked.iter().map(|(number, asked)| (*number, asked))
    }
}

/// Returns the actor name for an operation. It includes the operation ID, so that the operation can be found
/// in the log.
pub(crate) fn actor(of: &str, operation: u64) -> Rc<str> {
    format!("{of}/{operation}").into()
}

/// Extracts the operation ID from an actor name.
pub(super) fn number(actor: &str) -> Option<u64> {
    actor.rsplit_once('/')?.1.parse().ok()
}

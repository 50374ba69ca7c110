//! An acknowledged change is in every later state. A change that was reported as not applied is in no state.
//! A change with an unknown outcome is applied either once and completely, or not at all.

use std::collections::BTreeMap;

use super::Invariant;
use crate::oracle::{InvariantContext, ObservedClusterEvent, ObservedOutcome, ReferenceModel};

#[derive(Debug, Default)]
pub(super) struct AcknowledgedChangesInvariant {
    /// The log index of each committed operation, by operation ID.
    indices: BTreeMap<u64, u64>,
    /// The index of the last entry that was scanned.
    read: u64,
}

impl AcknowledgedChangesInvariant {
    fn read(&mut self, reference: &ReferenceModel) -> Result<(), String> {
        for index in self.read.max(reference.first()) + 1..=reference.last() {
            self.read = index;
            let Some(operation) = reference.at(index).and_then(|change| change.operation) else { continue };
            if let Some(before) = self.indices.insert(operation, index) {
                return Err(format!("change {operation} is in the log twice, at {before} and at {index}"));
            }
        }
        Ok(())
    }

    fn check_outcome(
        &self,
        operation: u64,
        known: ObservedOutcome,
        reference: &ReferenceModel,
    ) -> Result<(), String> {
        let log_index = self.indices.get(&operation).copied();
        let answer = log_index.and_then(|index| reference.at(index)?.answer.as_ref());
        match known {
            ObservedOutcome::Done(outcome) => match answer {
                Some(Ok(real)) if *real == outcome => Ok(()),
                _ => Err(format!(
                    "change {operation} was acknowledged as {outcome:?}, but the log has {answer:?} at {log_index:?}"
                )),
            },
            ObservedOutcome::Refused { index } => match answer {
                Some(Err(_)) if log_index == Some(index) => Ok(()),
                _ => Err(format!(
                    "change {operation} was refused at {index}, but the log has {answer:?} at {log_index:?}"
                )),
            },
            ObservedOutcome::NotDone if log_index.is_some() => {
                Err(format!("change {operation} was reported as not applied, but is at {log_index:?}"))
            }
            ObservedOutcome::NotDone | ObservedOutcome::Unknown => Ok(()),
        }
    }
}

impl Invariant for AcknowledgedChangesInvariant {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        match observation {
            ObservedClusterEvent::Committed { .. } => self.read(context.reference),
            ObservedClusterEvent::Answered { operation, outcome: known } => {
                self.check_outcome(*operation, *known, context.reference)
            }
            _ => Ok(()),
        }
    }

    fn check_final(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        let answered =
            context.history.iter().filter_map(|(operation, asked)| Some((operation, asked.known?)));
        for (operation, known) in answered {
            self.check_outcome(operation, known, context.reference)?;
        }
        Ok(())
    }
}

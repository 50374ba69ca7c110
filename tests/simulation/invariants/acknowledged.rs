//! An acknowledged change is in every later state. A change that was reported as not applied is in none. A
//! change with an unknown outcome is applied either once and completely, or not at all.

use std::collections::BTreeMap;

use super::Invariant;
use crate::oracle::{Fact, Known, Scene, Truth};

#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// The log index of each committed operation, by operation ID.
    places: BTreeMap<u64, u64>,
    /// The index of the last entry that was scanned.
    read: u64,
}

impl Acknowledged {
    fn read(&mut self, truth: &Truth) -> Result<(), String> {
        for index in self.read.max(truth.first()) + 1..=truth.last() {
            self.read = index;
            let Some(operation) = truth.at(index).and_then(|change| change.operation) else { continue };
            if let Some(before) = self.places.insert(operation, index) {
                return Err(format!("change {operation} is in the log twice, at {before} and at {index}"));
            }
        }
        Ok(())
    }

    fn judge(&self, operation: u64, known: Known, truth: &Truth) -> Result<(), String> {
        let place = self.places.get(&operation).copied();
        let answer = place.and_then(|index| truth.at(index)?.answer.as_ref());
        match known {
            Known::Done(outcome) => match answer {
                Some(Ok(real)) if *real == outcome => Ok(()),
                _ => Err(format!(
                    "change {operation} was acknowledged as {outcome:?}, but the log has {answer:?} at {place:?}"
                )),
            },
            Known::Refused { index } => match answer {
                Some(Err(_)) if place == Some(index) => Ok(()),
                _ => Err(format!(
                    "change {operation} was refused at {index}, but the log has {answer:?} at {place:?}"
                )),
            },
            Known::NotDone if place.is_some() => {
                Err(format!("change {operation} was reported as not applied, but is at {place:?}"))
            }
            Known::NotDone | Known::Unknown => Ok(()),
        }
    }
}

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        match fact {
            Fact::Committed { .. } => self.read(scene.truth),
            Fact::Answered { operation, known } => self.judge(*operation, *known, scene.truth),
            _ => Ok(()),
        }
    }

    fn end(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        let answered = scene.history.iter().filter_map(|(operation, asked)| Some((operation, asked.known?)));
        for (operation, known) in answered {
            self.judge(operation, known, scene.truth)?;
        }
        Ok(())
    }
}

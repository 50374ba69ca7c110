//! The invariants of the message log simulation, one per file.

mod acknowledged;
mod apart;
mod applied_once;
mod counted;
mod exactly_once;
mod fenced;
mod ordered;
mod present;
mod purged;
mod same_rows;
mod subscriptions;
mod trusted;
mod wills;

use std::fmt;

use super::client::Client;
use super::fact::Fact;
use super::log::Log;
use super::node::Node;
use super::replica::Replica;
use super::stage::Stage;
use crate::invariants::Broken;

/// The state of the whole simulation, as the invariants see it.
#[derive(Clone, Copy)]
pub(super) struct Scene<'a> {
    pub(super) stage: &'a Stage,
    pub(super) log: &'a Log,
    pub(super) replicas: &'a [Replica],
    pub(super) nodes: &'a [Node],
    pub(super) clients: &'a [Client],
}

/// A property that must hold throughout every run.
pub(super) trait Invariant: fmt::Debug {
    /// Returns the invariant's name, which matches its file name.
    fn name(&self) -> &'static str;

    /// Checks an observation.
    fn check(&mut self, _fact: &Fact, _scene: &Scene<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Checks the whole cluster periodically.
    fn survey(&mut self, _scene: &Scene<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Describes something that must still happen before the run can end, if there is anything.
    fn lacks(&self, _scene: &Scene<'_>) -> Option<String> {
        None
    }

    /// Checks the final state of the run.
    fn end(&mut self, _scene: &Scene<'_>) -> Result<(), String> {
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Invariants(Vec<Box<dyn Invariant>>);

impl Invariants {
    pub(super) fn new() -> Invariants {
        Invariants(vec![
            Box::<acknowledged::Acknowledged>::default(),
            Box::<apart::Apart>::default(),
            Box::<applied_once::AppliedOnce>::default(),
            Box::<counted::Counted>::default(),
            Box::<exactly_once::ExactlyOnce>::default(),
            Box::<fenced::Fenced>::default(),
            Box::<ordered::Ordered>::default(),
            Box::<present::Present>::default(),
            Box::<purged::Purged>::default(),
            Box::<same_rows::SameRows>::default(),
            Box::<trusted::Trusted>::default(),
            Box::<wills::Wills>::default(),
        ])
    }

    pub(super) fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), Broken> {
        self.each(|invariant| invariant.check(fact, scene))
    }

    pub(super) fn survey(&mut self, scene: &Scene<'_>) -> Result<(), Broken> {
        self.each(|invariant| invariant.survey(scene))
    }

    pub(super) fn end(&mut self, scene: &Scene<'_>) -> Result<(), Broken> {
        self.each(|invariant| invariant.end(scene))
    }

    /// Returns the first condition for ending the run that is not met yet.
    pub(super) fn lacks(&self, scene: &Scene<'_>) -> Option<Broken> {
        let mut lacks = self.0.iter().map(|invariant| (invariant.name(), invariant.lacks(scene)));
        lacks.find_map(|(invariant, how)| Some(Broken { invariant, how: how? }))
    }

    fn each(
        &mut self,
        mut check: impl FnMut(&mut dyn Invariant) -> Result<(), String>,
    ) -> Result<(), Broken> {
        for invariant in &mut self.0 {
            let name = invariant.name();
            check(invariant.as_mut()).map_err(|how| Broken { invariant: name, how })?;
        }
        Ok(())
    }
}

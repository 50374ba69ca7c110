//! The invariants of the simulation, one per file.

mod acknowledged;
mod audit_chain;
mod fence_deadline;
mod fence_enforced;
mod fence_report;
mod lease_expiry;
mod no_stale_view;
mod recovered;
mod same_state;
mod undelayed;
mod watch_order;

use std::fmt;

pub(crate) use recovered::unrecovered;
pub(crate) use undelayed::UndelayedInvariant;

use crate::oracle::{InvariantContext, ObservedClusterEvent};

/// A property that must hold throughout every run.
pub(crate) trait Invariant: fmt::Debug {
    /// Returns the invariant's name, which matches its file name.
    fn name(&self) -> &'static str;

    /// Checks an observation. The reference model and the operation history already include it.
    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String>;

    /// Checks the whole cluster periodically.
    fn check_periodically(&mut self, _context: &InvariantContext<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Checks the final state of the run.
    fn check_final(&mut self, _context: &InvariantContext<'_>) -> Result<(), String> {
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct InvariantViolation {
    /// The name of the violated invariant.
    pub(crate) invariant: &'static str,
    /// A description of the violation.
    pub(crate) description: String,
}

impl fmt::Display for InvariantViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.description)
    }
}

#[derive(Debug)]
pub(crate) struct InvariantSet(Vec<Box<dyn Invariant>>);

impl InvariantSet {
    pub(crate) fn new() -> InvariantSet {
        InvariantSet(vec![
            Box::<fence_enforced::FenceEnforcedInvariant>::default(),
            Box::<acknowledged::AcknowledgedChangesInvariant>::default(),
            Box::<same_state::SameStateInvariant>::default(),
            Box::<watch_order::WatchOrderInvariant>::default(),
            Box::<lease_expiry::LeaseExpiryInvariant>::default(),
            Box::<fence_report::FenceReportInvariant>::default(),
            Box::<no_stale_view::NoStaleViewInvariant>::default(),
            Box::<fence_deadline::FenceDeadlineInvariant>::default(),
            Box::<audit_chain::AuditChainInvariant>::default(),
        ])
    }

    /// Adds an invariant that holds only in some scenarios.
    pub(crate) fn add(&mut self, invariant: Box<dyn Invariant>) {
        self.0.push(invariant);
    }

    /// Returns an empty set, as a placeholder while the real set is moved out to be checked.
    pub(crate) fn none() -> InvariantSet {
        InvariantSet(Vec::new())
    }

    pub(crate) fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), InvariantViolation> {
        self.each(|invariant| invariant.check(observation, context))
    }

    pub(crate) fn check_periodically(
        &mut self,
        context: &InvariantContext<'_>,
    ) -> Result<(), InvariantViolation> {
        self.each(|invariant| invariant.check_periodically(context))
    }

    pub(crate) fn check_final(&mut self, context: &InvariantContext<'_>) -> Result<(), InvariantViolation> {
        self.each(|invariant| invariant.check_final(context))
    }

    fn each(
        &mut self,
        mut check: impl FnMut(&mut dyn Invariant) -> Result<(), String>,
    ) -> Result<(), InvariantViolation> {
        for invariant in &mut self.0 {
            let name = invariant.name();
            check(invariant.as_mut())
                .map_err(|description| InvariantViolation { invariant: name, description })?;
        }
        Ok(())
    }
}

//! The invariants of the message log simulation, one per file.

mod acknowledged;
mod applied_once;
mod exactly_once;
mod handover;
mod in_flight;
mod interest_table;
mod ordered;
mod program_order;
mod publishes;
mod purged;
mod queue_accounting;
mod retained;
mod same_rows;
mod session_persistence;
mod subscriptions;
mod takeover;
mod tenant_isolation;
mod wills;

use std::fmt;

use super::client::SimulatedClient;
use super::engine::SimulationEngine;
use super::log::SimulatedLog;
use super::node::SimulatedBroker;
use super::observation::ObservedMessagingEvent;
use super::replica::SimulatedReplica;
use crate::invariants::InvariantViolation;

/// The state of the whole simulation, as the invariants see it.
#[derive(Clone, Copy)]
pub(super) struct InvariantContext<'a> {
    pub(super) engine: &'a SimulationEngine,
    pub(super) log: &'a SimulatedLog,
    pub(super) replicas: &'a [SimulatedReplica],
    pub(super) nodes: &'a [SimulatedBroker],
    pub(super) clients: &'a [SimulatedClient],
}

/// A property that must hold throughout every run.
pub(super) trait Invariant: fmt::Debug {
    /// Returns the invariant's name, which matches its file name.
    fn name(&self) -> &'static str;

    /// Checks an observation.
    fn check(
        &mut self,
        _observation: &ObservedMessagingEvent,
        _context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Checks the whole cluster periodically.
    fn check_periodically(&mut self, _context: &InvariantContext<'_>) -> Result<(), String> {
        Ok(())
    }

    /// Describes something that must still happen before the run can end, if there is anything.
    fn unmet_condition(&self, _context: &InvariantContext<'_>) -> Option<String> {
        None
    }

    /// Checks the final state of the run.
    fn check_final(&mut self, _context: &InvariantContext<'_>) -> Result<(), String> {
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct InvariantSet(Vec<Box<dyn Invariant>>);

impl InvariantSet {
    pub(super) fn new() -> InvariantSet {
        InvariantSet(vec![
            Box::<acknowledged::AcknowledgedDeliveryInvariant>::default(),
            Box::<tenant_isolation::TenantIsolationInvariant>::default(),
            Box::<applied_once::AppliedOnceInvariant>::default(),
            Box::<queue_accounting::QueueAccountingInvariant>::default(),
            Box::<exactly_once::ExactlyOnceInvariant>::default(),
            Box::<takeover::TakeoverInvariant>::default(),
            Box::<ordered::DeliveryOrderInvariant>::default(),
            Box::<session_persistence::SessionPersistenceInvariant>::default(),
            Box::<purged::CredentialPurgeInvariant>::default(),
            Box::<same_rows::SameRowsInvariant>::default(),
            Box::<interest_table::InterestTableInvariant>::default(),
            Box::<wills::WillInvariant>::default(),
            Box::<program_order::ProgramOrderInvariant>::default(),
            Box::<handover::HandoverInvariant>::default(),
            Box::<retained::RetainedInvariant>::default(),
            Box::<in_flight::InFlightInvariant>::default(),
        ])
    }

    pub(super) fn check(
        &mut self,
        observation: &ObservedMessagingEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), InvariantViolation> {
        self.each(|invariant| invariant.check(observation, context))
    }

    pub(super) fn check_periodically(
        &mut self,
        context: &InvariantContext<'_>,
    ) -> Result<(), InvariantViolation> {
        self.each(|invariant| invariant.check_periodically(context))
    }

    pub(super) fn check_final(&mut self, context: &InvariantContext<'_>) -> Result<(), InvariantViolation> {
        self.each(|invariant| invariant.check_final(context))
    }

    /// Returns the first condition for ending the run that is not met yet.
    pub(super) fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<InvariantViolation> {
        let mut unmet_condition =
            self.0.iter().map(|invariant| (invariant.name(), invariant.unmet_condition(context)));
        unmet_condition.find_map(|(invariant, how)| Some(InvariantViolation { invariant, description: how? }))
    }

    fn each(
        &mut self,
        mut check: impl FnMut(&mut dyn Invariant) -> Result<(), String>,
    ) -> Result<(), InvariantViolation> {
        for invariant in &mut self.0 {
            let name = invariant.name();
            check(invariant.as_mut())
                .map_err(|how| InvariantViolation { invariant: name, description: how })?;
        }
        Ok(())
    }
}

//! The `stateright` model: the steps enabled in each state, and the properties to check.
use stateright::{Model, Property};

use crate::config::{Config, Fault};
use crate::steps::{ExitEvidence, ModelStep};
use crate::tracker::RenewalId;
use crate::world::{ModelState, REPLICAS};

/// The name of the safety invariant.
pub(crate) const INVARIANT: &str = "no broker serves a denied client after the fence";

/// The model for one configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseModel {
    pub(crate) config: Config,
    /// States that must be reachable.
    pub(crate) reachable: &'static [ReachabilityProperty],
}

pub(crate) type ReachabilityProperty = (&'static str, fn(&LeaseModel, &ModelState) -> bool);

impl LeaseModel {
    fn actions_of_replica(&self, world: &ModelState, replica: usize, steps: &mut Vec<ModelStep>) {
        let config = &self.config;
        let others = (0..REPLICAS).filter(|voter| *voter != replica);
        steps.extend(others.map(|voter| ModelStep::Elect { replica, voter }));
        steps.extend([ModelStep::NotifyKeeper(replica), ModelStep::Crash(replica)]);
        if config.votes {
            steps.push(ModelStep::LearnTerm(replica));
        }
        if config.proofs_late {
            steps.extend(
                [ModelStep::Begin, ModelStep::Confirm, ModelStep::Finish, ModelStep::Fail]
                    .map(|step| step(replica)),
            );
        }
        if config.has(Fault::EarlierProofCounts) {
            steps.extend([ModelStep::Settle(replica), ModelStep::RecordProof(replica)]);
        }
        let Some(tracker) = world.replicas[replica].tracker else { return };
        for id in RenewalId::all().filter(|id| id.broker < config.brokers) {
            if world.brokers[id.broker].renewals[id.process][id.slot].is_some() {
                steps.push(ModelStep::Receive { replica, id });
            }
            if tracker.nodes[id.broker].processes[id.process].pending[id.slot] > 0 {
                steps.push(ModelStep::Prove { replica, id });
            }
        }
        for broker in 0..config.brokers {
            if config.acks_late {
                steps.push(ModelStep::Ack { broker, replica });
            }
            if config.restarts {
                steps.push(ModelStep::LastAck { broker, replica });
            }
        }
    }

    fn actions_of_broker(&self, world: &ModelState, broker: usize, steps: &mut Vec<ModelStep>) {
        let config = &self.config;
        if config.successors {
            let evidence = [ExitEvidence::Name, ExitEvidence::Copy, ExitEvidence::Original];
            steps.extend(evidence.map(|evidence| ModelStep::ReportExit { broker, evidence }));
            steps.push(ModelStep::Exit(broker));
        }
        if config.fencing {
            steps.extend(
                [ModelStep::BeginFence, ModelStep::CompleteFence, ModelStep::ReverseFence]
                    .map(|step| step(broker)),
            );
            steps.extend((0..REPLICAS).map(|replica| ModelStep::ProposeCompletion { broker, replica }));
        }
        if world.brokers[broker].exited {
            return;
        }
        steps.push(ModelStep::Event(broker));
        let lags = config.lag_min..=config.lag_worst();
        steps.extend(lags.map(|lag| ModelStep::Renew { broker, lag }));
        steps.extend((0..config.renewals).map(|slot| ModelStep::Grant { broker, slot }));
        if config.restarts {
            steps.extend([false, true].map(|farewell| ModelStep::Restart { broker, farewell }));
        }
        match config.fault {
            Fault::AckBeforeSweep => steps.push(ModelStep::Sweep(broker)),
            Fault::TimerOnly => steps.push(ModelStep::Lapse(broker)),
            _ => {}
        }
    }
}

impl Model for LeaseModel {
    type State = ModelState;
    type Action = ModelStep;

    fn init_states(&self) -> Vec<ModelState> {
        vec![ModelState::default()]
    }

    fn actions(&self, world: &ModelState, steps: &mut Vec<ModelStep>) {
        steps.extend([ModelStep::Tick, ModelStep::Deny]);
        (0..REPLICAS).for_each(|replica| self.actions_of_replica(world, replica, steps));
        (0..self.config.brokers).for_each(|broker| self.actions_of_broker(world, broker, steps));
    }

    fn next_state(&self, world: &ModelState, step: ModelStep) -> Option<ModelState> {
        let mut next = world.step(step, &self.config)?;
        next.settle(&self.config);
        let next = next.normalized(&self.config);
        (next != *world).then_some(next)
    }

    fn properties(&self) -> Vec<Property<LeaseModel>> {
        let reachable = self.reachable.iter().map(|(name, holds)| Property::sometimes(name, *holds));
        std::iter::once(Property::always(INVARIANT, |_, world: &ModelState| !world.is_violated()))
            .chain(reachable)
            .collect()
    }
}

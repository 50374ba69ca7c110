//! The steps that commit and reverse a node's fence: `apply::node_fences`, `lease::fencing`.
use crate::config::{Config, Fault};
use crate::world::{ModelFencing, ModelState};

impl ModelState {
    pub(crate) fn begin_fence(&mut self, broker: usize, config: &Config) -> Option<()> {
        (self.brokers[broker].fencing == ModelFencing::Unfenced).then_some(())?;
        self.deny(config)?;
        self.brokers[broker].fencing = ModelFencing::Pending(self.log);
        Some(())
    }

    pub(crate) fn propose_completion(
        &mut self,
        broker: usize,
        replica: usize,
        config: &Config,
    ) -> Option<()> {
        let ModelFencing::Pending(revision) = self.brokers[broker].fencing else { return None };
        let tracker = self.replicas[replica].tracker?;
        let covers = tracker.proven >= revision || config.has(Fault::UncoveredCompletion);
        (covers && tracker.nodes[broker].has_expired())
            .then(|| self.brokers[broker].is_completion_proposed = true)
    }

    pub(crate) fn complete_fence(&mut self, broker: usize) -> Option<()> {
        let broker = &mut self.brokers[broker];
        let applies = matches!(broker.fencing, ModelFencing::Pending(_)) && broker.is_completion_proposed;
        applies.then(|| {
            broker.fencing = ModelFencing::Fenced;
            broker.is_completion_proposed = false;
        })
    }

    /// A completion that was proposed earlier names the revision of the deleted row, so it can never apply.
    pub(crate) fn reverse_fence(&mut self, broker: usize, config: &Config) {
        let broker = &mut self.brokers[broker];
        broker.fencing = ModelFencing::Unfenced;
        broker.is_completion_proposed &= config.has(Fault::OutdatedCompletion);
    }
}

//! All replicas converge on the same rows, as does a replay of the whole log. Every broker node learns the
//! filters of the persistent sessions.

use revoq_message_log::apply;
use revoq_rows::MemoryStore;

use super::{Invariant, InvariantContext};
use crate::messages::node::SimulatedBroker;
use crate::messages::replica::{SimulatedReplica, filters};

#[derive(Debug, Default)]
pub(super) struct SameRowsInvariant;

impl Invariant for SameRowsInvariant {
    fn name(&self) -> &'static str {
        "same_rows"
    }

    fn unmet_condition(&self, context: &InvariantContext<'_>) -> Option<String> {
        let wanted = filters(&context.log.rows).into_iter().collect();
        let is_other = |node: &&SimulatedBroker| node.table.known != wanted;
        context
            .nodes
            .iter()
            .find(is_other)
            .map(|node| format!("node {} has outdated filters: {:?}", node.slot, node.table.known))
    }

    fn check_final(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        let is_behind = |replica: &&SimulatedReplica| replica.rows != context.log.rows;
        if let Some(replica) = context.replicas.iter().find(is_behind) {
            return Err(format!("the rows of replica {} differ from the log's", replica.slot));
        }
        // A replay takes as long as the run itself, so only do it in about one run in four.
        if !context.log.committed().is_multiple_of(4) {
            return Ok(());
        }
        let mut replayed = MemoryStore::new();
        for (index, committed) in
            (1..).zip(&context.log.entries).filter(|(_, committed)| !committed.entry.is_empty())
        {
            let applied = apply(&replayed, index, &committed.entry).expect("in-memory reads cannot fail");
            if applied != *committed.applied {
                return Err(format!("entry {index} has a different result when it is replayed"));
            }
            replayed.commit(&applied.writes);
        }
        Ok(())
    }
}

//! All replicas converge on the same rows, as does a replay of the whole log. Every broker node learns the
//! filters of the persistent sessions.

use revoq_message_log::apply;
use revoq_rows::MemoryStore;

use super::{Invariant, Scene};
use crate::messages::node::Node;
use crate::messages::replica::{Replica, filters};

#[derive(Debug, Default)]
pub(super) struct SameRows;

impl Invariant for SameRows {
    fn name(&self) -> &'static str {
        "same_rows"
    }

    fn lacks(&self, scene: &Scene<'_>) -> Option<String> {
        let wanted = filters(&scene.log.rows).into_iter().collect();
        let is_other = |node: &&Node| node.table.known != wanted;
        scene
            .nodes
            .iter()
            .find(is_other)
            .map(|node| format!("node {} has outdated filters: {:?}", node.seat, node.table.known))
    }

    fn end(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        let is_behind = |replica: &&Replica| replica.rows != scene.log.rows;
        if let Some(replica) = scene.replicas.iter().find(is_behind) {
            return Err(format!("the rows of replica {} differ from the log's", replica.seat));
        }
        // A replay takes as long as the run itself, so only do it in about one run in four.
        if !scene.log.committed().is_multiple_of(4) {
            return Ok(());
        }
        let mut anew = MemoryStore::new();
        for (index, committed) in (1..).zip(&scene.log.entries) {
            let applied = apply(&anew, index, &committed.entry).expect("in-memory reads cannot fail");
            if applied != *committed.applied {
                return Err(format!("entry {index} has a different result when it is replayed"));
            }
            anew.commit(&applied.writes);
        }
        Ok(())
    }
}

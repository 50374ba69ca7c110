//! All replicas come to the same rows, also one that begins anew; and each broker node knows what kept sessions want.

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
            .map(|node| format!("node {} knows {:?}", node.seat, node.table.known))
    }

    fn end(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        let is_behind = |replica: &&Replica| replica.rows != scene.log.rows;
        if let Some(replica) = scene.replicas.iter().find(is_behind) {
            return Err(format!("replica {} has other rows", replica.seat));
        }
        // That takes as long as the run has: not each time.
        if !scene.log.committed().is_multiple_of(4) {
            return Ok(());
        }
        let mut anew = MemoryStore::new();
        for (index, committed) in (1..).zip(&scene.log.entries) {
            let applied = apply(&anew, index, &committed.entry).expect("rows in memory are read");
            if applied != *committed.applied {
                return Err(format!("entry {index} comes to something else when it is applied again"));
            }
            anew.commit(&applied.writes);
        }
        Ok(())
    }
}

//! The links between broker nodes. Every message is sent to every node, and is lost if its link is down.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::{LogCommand, Position};

use super::responses::PendingCommand;
use super::{EndedConnection, SimulatedBroker};
use crate::clock::{MILLISECOND, SimulatedTime};
use crate::messages::engine::SimulationEngine;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::{ConnectionPayload, MeshFrame, SimAddress};

/// How long a flush waits for the other nodes.
const FLUSH_TIMEOUT: SimulatedTime = 250 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct Mesh {
    /// The connection to each other node.
    links: BTreeMap<u8, u64>,
    flushes: BTreeMap<u64, PendingFlush>,
    last_flush: u64,
}

#[derive(Debug)]
struct PendingFlush {
    /// The connections that have not confirmed it.
    waiting: BTreeSet<u64>,
    deadline: SimulatedTime,
    action: AfterFlush,
}

/// The command to submit when a flush completes.
#[derive(Clone, Copy, Debug)]
pub(super) enum AfterFlush {
    Detach(EndedConnection),
    ConfirmWill(Position),
}

impl Mesh {
    pub(super) fn close(&mut self, connection: u64) {
        self.links.retain(|_, link| *link != connection);
    }

    fn broadcast(&self, engine: &mut SimulationEngine, frame: MeshFrame) {
        self.links.values().for_each(|link| engine.send(*link, 0, ConnectionPayload::Mesh(frame)));
    }
}

impl SimulatedBroker {
    /// Opens the missing links, and ends the flushes that have timed out.
    pub(super) fn maintain_mesh(&mut self, engine: &mut SimulationEngine) {
        let address = self.address();
        for peer in (0..engine.plan.nodes).filter(|peer| *peer != self.slot) {
            self.mesh.links.entry(peer).or_insert_with(|| engine.open(address, SimAddress::Node(peer), None));
        }
        self.complete_flushes(engine);
    }

    /// Sends a message to the clean sessions of every node. `position` is set if it is retained.
    pub(super) fn route(
        &mut self,
        engine: &mut SimulationEngine,
        message_id: u64,
        position: Option<Position>,
    ) {
        self.mesh.broadcast(engine, MeshFrame::Message { message_id, position });
        self.deliver_live(engine, message_id, position);
    }

    pub(super) fn flush(&mut self, engine: &mut SimulationEngine, action: AfterFlush) {
        self.mesh.last_flush += 1;
        self.mesh.broadcast(engine, MeshFrame::Flush(self.mesh.last_flush));
        let waiting = self.mesh.links.values().copied().collect();
        let deadline = engine.now + FLUSH_TIMEOUT;
        self.mesh.flushes.insert(self.mesh.last_flush, PendingFlush { waiting, deadline, action });
        self.complete_flushes(engine);
    }

    pub(in super::super) fn handle_mesh_frame(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        frame: MeshFrame,
    ) {
        match frame {
            MeshFrame::Message { message_id, position } => self.deliver_live(engine, message_id, position),
            MeshFrame::Flush(number) => {
                engine.send(link, 1, ConnectionPayload::Mesh(MeshFrame::Flushed(number)));
            }
            MeshFrame::Flushed(number) => {
                self.mesh.flushes.entry(number).and_modify(|flush| _ = flush.waiting.remove(&link));
                self.complete_flushes(engine);
            }
        }
    }

    fn complete_flushes(&mut self, engine: &mut SimulationEngine) {
        let now = engine.now;
        let over =
            self.mesh.flushes.extract_if(.., |_, flush| flush.waiting.is_empty() || flush.deadline <= now);
        for (_, flush) in over.collect::<Vec<_>>() {
            if !flush.waiting.is_empty() {
                engine.observe(ObservedMessagingEvent::FlushTimedOut);
            }
            match flush.action {
                AfterFlush::Detach(ended) => self.detach(&ended),
                AfterFlush::ConfirmWill(will) => {
                    _ = self.command(&LogCommand::ConfirmWill(will), PendingCommand::Nothing);
                }
            }
        }
    }
}

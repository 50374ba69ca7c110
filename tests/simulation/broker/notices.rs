//! Keeps a request for a notice open at every replica. Models `watch/notices.rs` of broker-node/broker. All
//! requests to one replica share a stream, which stands for their connection.

use super::SimulatedBroker;
use super::watch::WatchJob;
use crate::clock::{MILLISECOND, SECOND};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::packet::{SimAddress, StreamHeader, StreamMessage, TimerEvent};

impl SimulatedBroker {
    /// Sends the first requests, once the process has had a lease.
    pub(super) fn start_notices(&mut self, engine: &mut SimulationEngine) {
        // Notices would conceal a late renewal, because a new stream renews at once.
        let is_off =
            matches!(engine.fault, Some(InjectedFault::NoNotices | InjectedFault::LateSecondRenewal));
        if !std::mem::replace(&mut self.has_had_lease, true) && !is_off {
            (0..engine.plan.replicas).for_each(|replica| self.open_notices(engine, replica));
        }
    }

    pub(super) fn open_notices(&mut self, engine: &mut SimulationEngine, replica: u8) {
        let stream = engine.open(self.address(), SimAddress::Replica(replica), StreamHeader::Notices);
        self.notice_streams.insert(stream, replica);
        self.request_notice(engine, stream);
    }

    pub(super) fn request_notice(&self, engine: &mut SimulationEngine, stream: u64) {
        engine.send_on_stream(self.address(), stream, StreamMessage::NoticeRequest { node: self.node });
    }

    /// Handles the end of any stream.
    pub(super) fn closed(&mut self, engine: &mut SimulationEngine, stream: u64) {
        let Some(replica) = self.notice_streams.remove(&stream) else {
            return self.enqueue(engine, WatchJob::Closed(stream));
        };
        let delay = engine.rng.between(50 * MILLISECOND, 2 * SECOND);
        engine.after(delay, self.address(), TimerEvent::OpenNotices { replica });
    }
}

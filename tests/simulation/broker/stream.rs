//! The broker's watch stream, including reconnection and lease renewal. Models `watch/stream.rs` and
//! `watch/mod.rs` of broker-node/broker.

use std::collections::VecDeque;
use std::time::Duration;

use revoq_credentials::Change;
use revoq_lease::{ClockReading, StreamNotices};

use super::{BACKOFF_MAX, BACKOFF_MIN, SimulatedBroker};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::oracle::ObservedClusterEvent;
use crate::packet::{BrokerMessage, RenewalRequest, SimAddress, StreamHeader, StreamMessage, TimerEvent};

/// The broker gives up on a replica that does not accept the stream within this time.
const OPEN_TIMEOUT: SimulatedTime = 5 * SECOND;

/// The number of renewals per lease duration.
const RENEWALS_PER_LEASE: SimulatedTime = 3;

#[derive(Debug)]
pub(super) struct WatchStream {
    name: u64,
    /// Unanswered renewals, each with the time just before it was sent. That time is recorded both by the
    /// broker's clocks and in true time.
    renewals: VecDeque<(u64, ClockReading, SimulatedTime)>,
    /// The parts of an incomplete snapshot.
    snapshot: Option<Vec<Change>>,
    last_heard: SimulatedTime,
    /// When the last renewal was sent, and when the next is due.
    renewed: SimulatedTime,
    renew_at: SimulatedTime,
    /// Whether the replica has accepted the stream. No renewal is sent before that.
    accepted: bool,
    served: bool,
    notices: StreamNotices,
}

impl SimulatedBroker {
    pub(super) fn open_stream(&mut self, engine: &mut SimulationEngine) {
        if self.stream.is_some() || self.draining || self.removed {
            return;
        }
        let node = self.node;
        let incarnation = self.incarnation;
        let revision = self.view.revision().0;
        let header = StreamHeader::Watch { node, incarnation, revision };
        let name = engine.open(self.address(), SimAddress::Replica(self.preferred), header);
        if engine.has_fault(InjectedFault::RenewalSequenceReused) {
            self.sequence = 0;
        }
        self.stream = Some(WatchStream {
            name,
            renewals: VecDeque::new(),
            snapshot: None,
            last_heard: engine.now,
            renewed: engine.now,
            renew_at: engine.now,
            accepted: false,
            served: false,
            notices: StreamNotices::default(),
        });
        engine.after(OPEN_TIMEOUT, self.address(), TimerEvent::OpenTimeout { stream: name });
    }

    pub(super) fn accepted(&mut self, engine: &mut SimulationEngine, stream: u64) {
        if self.record_activity(engine.now, stream) {
            if let Some(current) = &mut self.stream {
                current.accepted = true;
            }
            if !self.recent_cuts.is_empty() {
                engine.totals.repeated_cuts += 1;
                let revision = self.view.revision().0;
                self.send_message(engine, BrokerMessage::Ack { revision, cuts: self.recent_cuts.clone() });
            }
            self.renew_due(engine, stream);
        }
    }

    /// Watches the next replica if the stream has been silent since the previous notice. Unlike in production, that
    /// replica need not be responsive.
    pub(super) fn handle_notice(&mut self, engine: &mut SimulationEngine) {
        let Some(current) = &mut self.stream else { return };
        let silence = Duration::from_micros(engine.now - current.last_heard);
        if current.notices.handle_notice(Duration::from_micros(engine.now), silence) {
            engine.totals.bypassed += 1;
            engine.totals.bypassed_running +=
                u64::from(!engine.is_paused(SimAddress::Replica(self.preferred)));
            self.end_stream(engine);
            self.preferred = (self.preferred + 1) % engine.plan.replicas;
            self.open_stream(engine);
        }
    }

    /// Abandons the stream if the replica has not accepted it yet.
    pub(super) fn handle_open_timeout(&mut self, engine: &mut SimulationEngine, stream: u64) {
        if self.stream.as_ref().is_some_and(|current| current.name == stream && !current.accepted) {
            engine.close_stream(self.address(), stream);
            self.handle_stream_end(engine, stream);
        }
    }

    /// Records that a message arrived on `stream`. Returns false if that is not the current stream.
    pub(super) fn record_activity(&mut self, now: SimulatedTime, stream: u64) -> bool {
        let Some(current) = self.stream.as_mut().filter(|current| current.name == stream) else {
            return false;
        };
        current.last_heard = now;
        true
    }

    pub(super) fn send_message(&mut self, engine: &mut SimulationEngine, message: BrokerMessage) {
        if let Some(stream) = &self.stream {
            engine.send_on_stream(self.address(), stream.name, StreamMessage::Broker(message));
        }
    }

    fn lease(&self) -> SimulatedTime {
        SimulatedTime::try_from(self.view.settings().lease.as_micros()).expect("a lease is short")
    }

    pub(super) fn renew_due(&mut self, engine: &mut SimulationEngine, stream: u64) {
        let lease = self.lease();
        let now = engine.now;
        let clocks = self.now(engine);
        let Some(current) = self.stream.as_mut().filter(|current| current.name == stream) else { return };
        if now < current.renew_at {
            return;
        }
        let silent = now > current.last_heard + lease;
        let oldest =
            current.renewals.front().map(|(_, sent, _)| clocks.boot.saturating_sub(sent.boot) * 1_000);
        if silent || (current.snapshot.is_none() && oldest.is_some_and(|waited| waited > lease)) {
            engine.close_stream(self.address(), stream);
            return self.handle_stream_end(engine, stream);
        }
        self.sequence += 1;
        let sequence = self.sequence;
        // The lease is measured from before the request is sent.
        current.renewals.push_back((sequence, clocks, now));
        current.renewed = now;
        let revision = self.view.revision().0;
        let sessions = self.registry.len();
        self.send_message(engine, BrokerMessage::Renew(RenewalRequest { sequence, revision, sessions }));
        if !self.used.is_empty() {
            let used = std::mem::take(&mut self.used).into_iter().collect();
            self.send_message(engine, BrokerMessage::Usage(used));
        }
        self.renew_within(engine, stream, lease / RENEWALS_PER_LEASE, true);
    }

    /// Schedules the next renewal after `delay`. An earlier deadline is kept unless `postpone` is set.
    fn renew_within(
        &mut self,
        engine: &mut SimulationEngine,
        stream: u64,
        delay: SimulatedTime,
        postpone: bool,
    ) {
        let Some(current) = self.stream.as_mut().filter(|current| current.name == stream) else { return };
        let at = engine.now + delay;
        if postpone || at < current.renew_at {
            current.renew_at = at;
            engine.at(at, self.address(), TimerEvent::Renew { stream });
        }
    }

    pub(super) fn handle_grant(&mut self, engine: &mut SimulationEngine, sequence: u64, lease_ms: u64) {
        let arrived = self.now(engine);
        let Some(stream) = &mut self.stream else { return };
        while let Some((asked, sent, at)) = stream.renewals.front().copied() {
            if asked > sequence {
                return;
            }
            stream.renewals.pop_front();
            if asked == sequence {
                let sent = if engine.has_fault(InjectedFault::LeaseFromArrival) { arrived } else { sent };
                self.freshness.grant(sent, lease_ms);
                stream.served = true;
                let name = stream.name;
                let renewed = stream.renewed;
                engine.observe(ObservedClusterEvent::Granted { broker: self.slot, asked: at, lease_ms });
                self.start_notices(engine);
                if !engine.has_fault(InjectedFault::LateSecondRenewal) {
                    // The granted lease may be shorter than the broker expected when it sent the request.
                    let next = renewed + lease_ms * MILLISECOND / RENEWALS_PER_LEASE;
                    self.renew_within(engine, name, next.saturating_sub(engine.now), false);
                }
                return;
            }
        }
    }

    /// Adds a part of a snapshot, and returns the whole snapshot after the last part.
    pub(super) fn collect(&mut self, part: Vec<Change>, first: bool, last: bool) -> Option<Vec<Change>> {
        let stream = self.stream.as_mut()?;
        if first {
            stream.snapshot = Some(Vec::new());
        }
        stream.snapshot.as_mut()?.extend(part);
        if last { stream.snapshot.take() } else { None }
    }

    /// Handles the end of the stream by scheduling a reconnection to the next replica.
    pub(super) fn handle_stream_end(&mut self, engine: &mut SimulationEngine, stream: u64) {
        let Some(current) = self.stream.take_if(|current| current.name == stream) else { return };
        let lease = u64::try_from(self.view.settings().lease.as_micros()).expect("a lease is short");
        self.backoff =
            if current.served { BACKOFF_MIN } else { (self.backoff * 2).min(BACKOFF_MAX).min(lease / 2) };
        self.preferred = (self.preferred + 1) % engine.plan.replicas;
        let pause = engine.rng.between(self.backoff / 2, self.backoff * 3 / 2);
        if !engine.has_fault(InjectedFault::NoReconnect) {
            engine.after(pause, self.address(), TimerEvent::Watch);
        }
    }

    /// Closes the stream without reconnecting.
    pub(super) fn end_stream(&mut self, engine: &mut SimulationEngine) {
        if let Some(stream) = self.stream.take() {
            engine.close_stream(self.address(), stream.name);
        }
    }
}

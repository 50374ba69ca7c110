//! The watch thread. For each update it publishes the view, then sweeps the connections, then acknowledges.
//! Models `watch/apply.rs` and `watch/lease.rs` of broker-node/broker.

use std::collections::VecDeque;
use std::rc::Rc;

use revoq_credentials::{AffectedPrincipals, Change, Event, NodeId, Revision, View};

use super::registry::DisconnectCause;
use super::{LEASE_CHECK_INTERVAL, SimulatedBroker};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::oracle::{ObservedClusterEvent, ViewUpdate};
use crate::packet::{BrokerMessage, ControlMessage, TimerEvent};

/// The number of recent cuts that are reported again on a new stream.
const CUTS_MAX: usize = 64;

/// A unit of work for the watch thread, which runs one job at a time.
#[derive(Debug)]
pub(super) enum WatchJob {
    Open,
    Accepted(u64),
    /// The deadline for the replica to accept the stream has passed.
    OpenTimeout(u64),
    Message(u64, ControlMessage),
    Closed(u64),
    Renew(u64),
    Notice,
    LeaseTick,
}

/// An atomic step of a job.
#[derive(Debug)]
enum WatchStep {
    /// Publishes a view, which all later authorization decisions use.
    Publish(Box<View>, ViewUpdate),
    Sweep(Revision, Vec<AffectedPrincipals>),
    Acknowledge,
    /// Cleanup that can wait until after the acknowledgement.
    Finish(Vec<AffectedPrincipals>),
    /// This node was removed from the cluster.
    Removed,
    EndStream,
}

#[derive(Debug, Default)]
pub(super) struct WatchThread {
    jobs: VecDeque<WatchJob>,
    steps: VecDeque<WatchStep>,
    /// Whether the thread's next step is already scheduled.
    awake: bool,
    /// The sessions that the current job's sweeps have cut, as pairs of revision and count.
    cuts: Vec<(u64, u64)>,
}

impl SimulatedBroker {
    pub(super) fn enqueue(&mut self, engine: &mut SimulationEngine, job: WatchJob) {
        self.watch.jobs.push_back(job);
        if !self.watch.awake {
            self.watch.awake = true;
            self.work(engine);
        }
    }

    /// Runs the thread's next step.
    pub(super) fn work(&mut self, engine: &mut SimulationEngine) {
        if let Some(step) = self.watch.steps.pop_front() {
            self.take_step(engine, step);
        } else if let Some(job) = self.watch.jobs.pop_front() {
            self.begin_job(engine, job);
        }
        if self.watch.steps.is_empty() && self.watch.jobs.is_empty() {
            self.watch.awake = false;
            return;
        }
        let delay = engine.step_delay();
        engine.after(delay, self.address(), TimerEvent::Work);
    }

    fn begin_job(&mut self, engine: &mut SimulationEngine, job: WatchJob) {
        match job {
            WatchJob::Open => self.open_stream(engine),
            WatchJob::Accepted(stream) => self.accepted(engine, stream),
            WatchJob::OpenTimeout(stream) => self.handle_open_timeout(engine, stream),
            WatchJob::Message(stream, message) => self.handle_message(engine, stream, message),
            WatchJob::Closed(stream) => self.handle_stream_end(engine, stream),
            WatchJob::Renew(stream) => self.renew_due(engine, stream),
            WatchJob::Notice => self.handle_notice(engine),
            WatchJob::LeaseTick => self.lease_tick(engine),
        }
    }

    fn handle_message(&mut self, engine: &mut SimulationEngine, stream: u64, message: ControlMessage) {
        if !self.record_activity(engine.now, stream) {
            return;
        }
        match message {
            ControlMessage::Events(mut events) => {
                let batch = events.chunk_by(|_, next| !next.lifts_denial()).next().map_or(0, <[_]>::len);
                let later = events.split_off(batch);
                if !later.is_empty() {
                    self.watch.jobs.push_front(WatchJob::Message(stream, ControlMessage::Events(later)));
                }
                self.handle_events(&events, engine);
            }
            ControlMessage::Snapshot { revision, changes, first, last } => {
                if let Some(changes) = self.collect(changes, first, last) {
                    engine.totals.snapshots += 1;
                    self.handle_snapshot(engine, Revision(revision), changes);
                }
            }
            ControlMessage::Progress { revision } => {
                self.view.advance(Revision(revision));
                let view = self.view.clone();
                let seen = ViewUpdate::Progress;
                engine.observe(ObservedClusterEvent::ViewUpdated {
                    broker: self.slot,
                    view: Box::new(view),
                    seen,
                });
                if !engine.has_fault(InjectedFault::ProgressUnacknowledged) {
                    self.watch.steps.push_back(WatchStep::Acknowledge);
                }
            }
            ControlMessage::Grant { sequence, lease_ms } => self.handle_grant(engine, sequence, lease_ms),
        }
    }

    fn handle_events(&mut self, events: &[Rc<Event>], engine: &SimulationEngine) {
        let mut view = self.view.clone();
        let affected: Vec<_> = events.iter().map(|event| (event.revision, view.apply(event))).collect();
        let me = AffectedPrincipals::Node(NodeId(self.node));
        let removed = affected.iter().any(|(_, affected)| affected.contains(&me));
        let seen = ViewUpdate::Events(events.iter().map(|event| event.revision.0).collect());
        if removed {
            self.watch.steps.push_back(WatchStep::Removed);
        }
        self.plan(engine, view, seen, affected);
        if removed {
            self.watch.steps.push_back(WatchStep::EndStream);
        }
    }

    fn handle_snapshot(&mut self, engine: &SimulationEngine, revision: Revision, changes: Vec<Change>) {
        let view = View::from_snapshot(revision, changes.into_iter());
        let affected = view.affected_by_snapshot();
        self.plan(engine, view, ViewUpdate::Snapshot, vec![(revision, affected)]);
    }

    fn plan(
        &mut self,
        engine: &SimulationEngine,
        view: View,
        seen: ViewUpdate,
        affected: Vec<(Revision, Vec<AffectedPrincipals>)>,
    ) {
        let named: Vec<_> = affected.iter().flat_map(|(_, affected)| affected.clone()).collect();
        let sweeps = affected.into_iter().filter(|(_, affected)| !affected.is_empty());
        let sweeps = sweeps.map(|(revision, affected)| WatchStep::Sweep(revision, affected));
        let steps = &mut self.watch.steps;
        steps.push_back(WatchStep::Publish(Box::new(view), seen));
        if engine.has_fault(InjectedFault::AckBeforeSweep) {
            steps.push_back(WatchStep::Acknowledge);
            steps.extend(sweeps);
        } else {
            steps.extend(sweeps);
            steps.push_back(WatchStep::Acknowledge);
        }
        steps.push_back(WatchStep::Finish(named));
    }

    fn take_step(&mut self, engine: &mut SimulationEngine, step: WatchStep) {
        match step {
            WatchStep::Publish(view, seen) => {
                self.freshness.set_grace(self.clock.read(engine.now), view.settings().stale_grace);
                self.view = View::clone(&view);
                engine.observe(ObservedClusterEvent::ViewUpdated { broker: self.slot, view, seen });
            }
            WatchStep::Sweep(revision, affected) => {
                let now = self.now(engine).millis();
                let ended = self.registry.sweep(&affected, &self.view, now);
                if ended > 0 {
                    self.watch.cuts.push((revision.0, ended));
                    engine.totals.cut += ended;
                }
            }
            WatchStep::Acknowledge => {
                let revision = self.view.revision().0;
                let cuts = std::mem::take(&mut self.watch.cuts);
                self.recent_cuts.extend(&cuts);
                self.recent_cuts.drain(..self.recent_cuts.len().saturating_sub(CUTS_MAX));
                self.send_message(engine, BrokerMessage::Ack { revision, cuts });
            }
            WatchStep::Finish(affected) => {
                for affected in affected {
                    match affected {
                        AffectedPrincipals::Credential(fingerprint) => {
                            self.lookups.invalidate(fingerprint);
                            self.reported.remove(&fingerprint);
                        }
                        AffectedPrincipals::All => self.lookups.invalidate_all(),
                        _ => {}
                    }
                }
                self.close_shut(engine);
            }
            WatchStep::Removed => {
                self.removed = true;
                self.shut_all(engine, DisconnectCause::Lapsed);
            }
            WatchStep::EndStream => self.end_stream(engine),
        }
    }

    /// Tracks the lease state, and closes all sessions when the lease and grace period have expired.
    fn lease_tick(&mut self, engine: &mut SimulationEngine) {
        if let Some(lapse) = self.freshness.lapse(self.now(engine))
            && self.lapsed_expiry.replace(lapse) != Some(lapse)
        {
            self.shut_all(engine, DisconnectCause::Lapsed);
        }
        engine.observe(ObservedClusterEvent::LeaseChecked { broker: self.slot });
        engine.after(LEASE_CHECK_INTERVAL, self.address(), TimerEvent::LeaseTick);
    }

    fn shut_all(&mut self, engine: &mut SimulationEngine, why: DisconnectCause) {
        let ended = self.registry.shut_all(why);
        if why == DisconnectCause::Lapsed {
            engine.totals.lapsed += ended;
        }
        self.close_shut(engine);
    }

    /// Shuts down gracefully: stops accepting clients, shuts every gate and notifies the leader.
    pub(crate) fn shut_down(&mut self, engine: &mut SimulationEngine) {
        self.draining = true;
        self.shut_all(engine, DisconnectCause::Draining);
        self.send_message(engine, BrokerMessage::Farewell);
        self.end_stream(engine);
    }
}

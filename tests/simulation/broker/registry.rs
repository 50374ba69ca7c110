//! The registry of connections after CONNECT, with their gates and queued messages. Models
//! `registry/mod.rs`, `gate.rs`, `sessions/mod.rs`, `router/mod.rs` and the loop
//! in `connection/run.rs` of broker-node/broker.

use std::collections::BTreeMap;

use revoq_credentials::{AdmissionVerdict, AffectedPrincipals, Millis, Principal, RejectionCause, View};
use revoq_lease::ClockReading;

use super::SimulatedBroker;
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::oracle::{ObservedClusterEvent, PacketDirection};
use crate::packet::{DeviceNotification, TimerEvent};

/// Why a gate was shut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DisconnectCause {
    Denied,
    Expired,
    Lapsed,
    TakenOver,
    Draining,
    /// The client disconnected.
    Left,
}

/// A connection that has sent CONNECT.
#[derive(Debug)]
pub(crate) struct SimulatedSession {
    pub(crate) device: usize,
    pub(crate) attempt: u64,
    pub(crate) principal: Principal,
    /// `None` while the gate is open.
    pub(crate) shut: Option<DisconnectCause>,
    /// Whether the connection was authorized.
    pub(crate) admitted: bool,
    /// The number of messages queued for the client.
    mailbox: u32,
}

impl SimulatedSession {
    /// Returns whether the session was accepted and has not been cut.
    pub(crate) fn is_live(&self) -> bool {
        self.admitted && self.shut.is_none()
    }

    /// Shuts the gate, and returns whether that ended a live session.
    fn shut(&mut self, why: DisconnectCause) -> bool {
        let live = self.is_live();
        self.shut.get_or_insert(why);
        live
    }
}

/// All connections, by connection number.
#[derive(Debug, Default)]
pub(crate) struct ConnectionRegistry {
    last: u64,
    sessions: BTreeMap<u64, SimulatedSession>,
}

impl ConnectionRegistry {
    /// Registers a connection. It must not be authorized before this.
    pub(super) fn register(&mut self, device: usize, attempt: u64, principal: Principal) -> u64 {
        self.last += 1;
        let session =
            SimulatedSession { device, attempt, principal, shut: None, admitted: false, mailbox: 0 };
        self.sessions.insert(self.last, session);
        self.last
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<SimulatedSession> {
        self.sessions.remove(&number)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut SimulatedSession> {
        self.sessions.get_mut(&number)
    }

    pub(super) fn of_attempt(&self, attempt: u64) -> Option<u64> {
        self.sessions.iter().find(|(_, session)| session.attempt == attempt).map(|(number, _)| *number)
    }

    pub(super) fn len(&self) -> u64 {
        self.sessions.len() as u64
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = (u64, &SimulatedSession)> {
        self.sessions
            .iter()
            .filter(|(_, session)| session.is_live())
            .map(|(number, session)| (*number, session))
    }

    /// Re-authorizes every connection that a change affects, and returns the number of live sessions cut.
    pub(super) fn sweep(&mut self, affected: &[AffectedPrincipals], view: &View, now: Millis) -> u64 {
        let mut ended = 0;
        for session in self.sessions.values_mut() {
            if affected.iter().any(|one| one.concerns(&session.principal))
                && let Some(why) = denial_cause(view, &session.principal, now)
            {
                ended += u64::from(session.shut(why));
            }
        }
        ended
    }

    /// Shuts every gate, and returns the number of live sessions cut.
    pub(super) fn shut_all(&mut self, why: DisconnectCause) -> u64 {
        self.sessions.values_mut().map(|session| u64::from(session.shut(why))).sum()
    }

    /// Returns the connections whose gates are shut, and which therefore have to close.
    pub(super) fn shut_connections(&self) -> Vec<u64> {
        self.sessions
            .iter()
            .filter(|(_, session)| session.shut.is_some())
            .map(|(number, _)| *number)
            .collect()
    }
}

/// Returns the reason to shut a principal's gate, or `None` if the principal is allowed.
pub(super) fn denial_cause(view: &View, principal: &Principal, now: Millis) -> Option<DisconnectCause> {
    match view.verdict(principal, now) {
        AdmissionVerdict::Allow => None,
        AdmissionVerdict::Deny(RejectionCause::Expired) => Some(DisconnectCause::Expired),
        AdmissionVerdict::Deny(_) => Some(DisconnectCause::Denied),
    }
}

impl SimulatedBroker {
    /// Returns why the gate is shut, if it is. Shuts it first if the lease and grace period have expired at
    /// `now`. Models `Connection::shut_by`.
    fn shut_by(
        &mut self,
        engine: &mut SimulationEngine,
        number: u64,
        now: ClockReading,
    ) -> Option<DisconnectCause> {
        let lapsed = self.is_lapsed(now) && !engine.has_fault(InjectedFault::FreshnessByTimer);
        let session = self.registry.get_mut(number)?;
        if session.shut.is_none() && lapsed && session.shut(DisconnectCause::Lapsed) {
            engine.totals.lapsed += 1;
        }
        session.shut
    }

    /// Handles a client's PUBLISH. Queues it for the tenant's other sessions on this broker, or closes the
    /// connection if its gate is shut.
    pub(super) fn publish(&mut self, engine: &mut SimulationEngine, number: u64) {
        let now = self.now(engine);
        if self.registry.get_mut(number).is_none() {
            return;
        }
        if self.shut_by(engine, number, now).is_some() {
            return self.end(engine, number);
        }
        let session = self.registry.get_mut(number).expect("checked above");
        let principal = session.principal.clone();
        engine.observe(ObservedClusterEvent::Passed {
            broker: self.slot,
            number,
            principal: principal.clone(),
            direction: PacketDirection::In,
        });
        let mut woken = Vec::new();
        for (other, session) in &mut self.registry.sessions {
            if *other != number && session.is_live() && session.principal.tenant == principal.tenant {
                session.mailbox += 1;
                if session.mailbox == 1 {
                    woken.push(*other);
                }
            }
        }
        for other in woken {
            let delay = engine.step_delay();
            engine.after(delay, self.address(), TimerEvent::Deliver { number: other });
        }
    }

    /// Sends a connection's queued messages to its client.
    pub(super) fn deliver(&mut self, engine: &mut SimulationEngine, number: u64) {
        let now = self.now(engine);
        if self.registry.get_mut(number).is_none() {
            return;
        }
        if self.shut_by(engine, number, now).is_some() {
            return self.end(engine, number);
        }
        let session = self.registry.get_mut(number).expect("checked above");
        for _ in 0..std::mem::take(&mut session.mailbox) {
            let principal = session.principal.clone();
            let direction = PacketDirection::Out;
            engine.observe(ObservedClusterEvent::Passed { broker: self.slot, number, principal, direction });
        }
    }

    /// Closes the connections whose gates are shut.
    pub(super) fn close_shut(&mut self, engine: &mut SimulationEngine) {
        for number in self.registry.shut_connections() {
            self.end(engine, number);
        }
    }

    /// Removes a connection and notifies its client.
    fn end(&mut self, engine: &mut SimulationEngine, number: u64) {
        let Some(session) = self.registry.remove(number) else { return };
        if session.admitted && session.shut != Some(DisconnectCause::Left) {
            self.notify_device(engine, session.device, session.attempt, DeviceNotification::Closed);
        }
    }

    /// Handles a client that has disconnected.
    pub(super) fn handle_disconnect(&mut self, engine: &mut SimulationEngine, attempt: u64) {
        self.abandon(attempt);
        if let Some(number) = self.registry.of_attempt(attempt) {
            if let Some(session) = self.registry.get_mut(number) {
                session.shut = Some(DisconnectCause::Left);
            }
            self.end(engine, number);
        }
    }

    /// Assigns the client ID to a connection, and cuts the session that held it before.
    pub(super) fn claim(&mut self, engine: &mut SimulationEngine, number: u64) {
        let Some(device) = self.registry.get_mut(number).map(|session| session.device) else { return };
        let others = self.registry.sessions.iter_mut();
        let others = others
            .filter(|(other, session)| **other != number && session.device == device && session.admitted);
        let ended =
            others.map(|(_, session)| u64::from(session.shut(DisconnectCause::TakenOver))).sum::<u64>();
        if ended > 0 {
            engine.totals.cut += ended;
            self.close_shut(engine);
        }
    }
}

//! The admission of a client, in separate steps: handshake, identify, register, authorize and claim the
//! client ID. Models `connection/admission.rs`, `transport/handshake.rs` and `transport/tls/verifier.rs` of
//! broker-node/broker.

use revoq_credentials::{AdmissionVerdict, Fingerprint, Millis, Principal, TenantName, TransportCredential};
use revoq_lease::ClockReading;

use super::SimulatedBroker;
use super::registry::denial_cause;
use crate::clock::{SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::oracle::ObservedClusterEvent;
use crate::packet::{
    CertificateLookup, DeviceNotification, NetworkPacket, RpcRequest, SimAddress, TimerEvent,
};

const LOOKUP_TIMEOUT: SimulatedTime = 5 * SECOND;

/// The client identity that the transport established.
#[derive(Clone, Debug)]
pub(crate) enum HandshakeIdentity {
    Anonymous,
    /// A certificate that a known authority issued.
    IssuedByAuthority(Principal),
    /// A certificate without a known authority. It may be registered individually.
    Leaf {
        fingerprint: Fingerprint,
        not_after: Millis,
    },
}

/// A client that is trying to connect.
#[derive(Clone, Debug)]
pub(crate) struct IncomingClient {
    pub(crate) device: usize,
    pub(crate) attempt: u64,
    pub(crate) identity: HandshakeIdentity,
    /// The TLS session was resumed, so the certificate verifier did not run.
    pub(crate) resumed: bool,
}

/// A client whose admission is in progress.
#[derive(Debug)]
pub(super) struct ConnectAttempt {
    arrival: IncomingClient,
    stage: AdmissionStage,
    /// The clock reading from before the registration.
    now: Option<ClockReading>,
    /// The number of replicas that refused the connection for the lookup.
    refusals: u8,
    /// The lookup cache's invalidation count when the lookup was sent.
    invalidations: u64,
}

/// The next step of an admission.
#[derive(Clone, Debug)]
enum AdmissionStage {
    Handshake,
    Identify,
    /// A lookup is in flight.
    LookUp,
    Register(Principal),
    /// Only used by the `DecideBeforeRegister` fault.
    Enter(Principal),
    Decide(u64),
    Claim(u64),
}

impl SimulatedBroker {
    pub(crate) fn arrive(&mut self, engine: &mut SimulationEngine, arrival: IncomingClient) {
        let attempt = arrival.attempt;
        let waiting = ConnectAttempt {
            arrival,
            stage: AdmissionStage::Handshake,
            now: None,
            refusals: 0,
            invalidations: 0,
        };
        self.attempts.insert(attempt, waiting);
        engine.after(0, self.address(), TimerEvent::Attempt { attempt });
    }

    /// Discards an attempt that the client has abandoned.
    pub(super) fn abandon(&mut self, attempt: u64) {
        self.attempts.remove(&attempt);
    }

    /// Performs the next step of an admission.
    pub(super) fn advance(&mut self, engine: &mut SimulationEngine, attempt: u64) {
        let Some(waiting) = self.attempts.get(&attempt) else { return };
        let now = self.now(engine);
        let next = match waiting.stage.clone() {
            AdmissionStage::Handshake => self.handshake(&waiting.arrival, now),
            AdmissionStage::Identify => self.identify(engine, attempt, now),
            AdmissionStage::LookUp => return,
            AdmissionStage::Register(principal) => self.register(engine, attempt, principal, now),
            AdmissionStage::Enter(principal) => self.enter(engine, attempt, &principal),
            AdmissionStage::Decide(number) => self.decide(engine, attempt, number),
            AdmissionStage::Claim(number) => return self.finish_attempt(engine, attempt, number),
        };
        match next {
            Some(stage) => self.schedule_stage(engine, attempt, stage),
            None => self.refuse(engine, attempt),
        }
    }

    fn schedule_stage(&mut self, engine: &mut SimulationEngine, attempt: u64, stage: AdmissionStage) {
        let Some(waiting) = self.attempts.get_mut(&attempt) else { return };
        waiting.stage = stage;
        let delay = engine.connection_delay();
        engine.after(delay, self.address(), TimerEvent::Attempt { attempt });
    }

    fn refuse(&mut self, engine: &mut SimulationEngine, attempt: u64) {
        let Some(waiting) = self.attempts.remove(&attempt) else { return };
        if let AdmissionStage::Decide(number) | AdmissionStage::Claim(number) = waiting.stage {
            self.registry.remove(number);
        }
        self.notify_device(engine, waiting.arrival.device, attempt, DeviceNotification::Refused);
    }

    /// Applies the certificate verifier's checks, which a resumed handshake skips.
    fn handshake(&self, arrival: &IncomingClient, now: ClockReading) -> Option<AdmissionStage> {
        let refused = match &arrival.identity {
            HandshakeIdentity::IssuedByAuthority(principal) => {
                denial_cause(&self.view, principal, now.millis()).is_some()
            }
            HandshakeIdentity::Leaf { fingerprint, .. } => self.view.denied(fingerprint).is_some(),
            HandshakeIdentity::Anonymous => false,
        };
        (!refused || arrival.resumed).then_some(AdmissionStage::Identify)
    }

    fn identify(
        &mut self,
        engine: &mut SimulationEngine,
        attempt: u64,
        now: ClockReading,
    ) -> Option<AdmissionStage> {
        if !self.accepts_new_clients(now) {
            return None;
        }
        let (fingerprint, not_after) = match self.attempts[&attempt].arrival.identity.clone() {
            HandshakeIdentity::Anonymous => {
                let tenant = TenantName::default();
                let anonymous = Principal {
                    tenant,
                    device: None,
                    credential: TransportCredential::Anonymous,
                    secret: None,
                };
                return Some(AdmissionStage::Register(anonymous));
            }
            HandshakeIdentity::IssuedByAuthority(principal) => {
                return Some(AdmissionStage::Register(principal));
            }
            HandshakeIdentity::Leaf { fingerprint, not_after } => (fingerprint, not_after),
        };
        if self.view.denied(&fingerprint).is_some() || not_after < now.millis() {
            return None;
        }
        if let Some(found) = self.lookups.find(&fingerprint, now.boot) {
            return registered(found);
        }
        let invalidations = self.lookups.invalidations(&fingerprint);
        if let Some(waiting) = self.attempts.get_mut(&attempt) {
            waiting.invalidations = invalidations;
        }
        self.send_lookup(engine, attempt, fingerprint);
        Some(AdmissionStage::LookUp)
    }

    fn send_lookup(&mut self, engine: &mut SimulationEngine, attempt: u64, fingerprint: Fingerprint) {
        let call = engine.next_id();
        self.lookups.calls.insert(call, attempt);
        let replica = SimAddress::Replica(self.preferred);
        engine.send(
            self.address(),
            replica,
            NetworkPacket::Call { call, request: RpcRequest::LookUp { fingerprint } },
        );
        engine.after(LOOKUP_TIMEOUT, self.address(), TimerEvent::CallTimeout { call });
    }

    /// Retries a lookup at the next replica after a refused connection. Each replica is tried once.
    pub(super) fn retry_lookup(&mut self, engine: &mut SimulationEngine, call: u64) {
        let Some(attempt) = self.lookups.calls.remove(&call) else { return };
        let Some(waiting) = self.attempts.get_mut(&attempt) else { return };
        waiting.refusals += 1;
        let HandshakeIdentity::Leaf { fingerprint, .. } = waiting.arrival.identity else { return };
        if waiting.refusals >= engine.plan.replicas {
            return self.refuse(engine, attempt);
        }
        self.preferred = (self.preferred + 1) % engine.plan.replicas;
        self.send_lookup(engine, attempt, fingerprint);
    }

    /// Handles the response to a lookup. `None` means that the lookup failed.
    pub(super) fn found(
        &mut self,
        engine: &mut SimulationEngine,
        call: u64,
        found: Option<CertificateLookup>,
    ) {
        let Some(attempt) = self.lookups.calls.remove(&call) else { return };
        let now = self.now(engine).boot;
        let Some(waiting) = self.attempts.get(&attempt) else { return };
        let HandshakeIdentity::Leaf { fingerprint, .. } = waiting.arrival.identity else { return };
        let next = found.and_then(|found| {
            self.lookups.store(fingerprint, &found, now, waiting.invalidations);
            registered(found)
        });
        match next {
            Some(stage) => self.schedule_stage(engine, attempt, stage),
            None => self.refuse(engine, attempt),
        }
    }

    fn register(
        &mut self,
        engine: &mut SimulationEngine,
        attempt: u64,
        principal: Principal,
        now: ClockReading,
    ) -> Option<AdmissionStage> {
        let device = self.attempts[&attempt].arrival.device;
        if engine.has_fault(InjectedFault::DecideBeforeRegister) {
            return denial_cause(&self.view, &principal, now.millis())
                .is_none()
                .then_some(AdmissionStage::Enter(principal));
        }
        if let Some(waiting) = self.attempts.get_mut(&attempt) {
            waiting.now = Some(now);
        }
        Some(AdmissionStage::Decide(self.registry.register(device, attempt, principal)))
    }

    /// Registers a connection that was already authorized. The connection misses any change between its
    /// authorization and its registration.
    fn enter(
        &mut self,
        engine: &mut SimulationEngine,
        attempt: u64,
        principal: &Principal,
    ) -> Option<AdmissionStage> {
        let now = self.now(engine);
        if !self.accepts_new_clients(now) {
            return None;
        }
        let device = self.attempts[&attempt].arrival.device;
        let number = self.registry.register(device, attempt, principal.clone());
        self.registry.get_mut(number)?.admitted = true;
        engine.observe(ObservedClusterEvent::Admitted { broker: self.slot, number });
        Some(AdmissionStage::Claim(number))
    }

    /// Authorizes a connection. It is already registered, so the sweep of any later event will find it.
    fn decide(&mut self, engine: &mut SimulationEngine, attempt: u64, number: u64) -> Option<AdmissionStage> {
        let before = self.attempts[&attempt].now?;
        let now =
            if engine.has_fault(InjectedFault::LeaseCheckBeforeRegister) { before } else { self.now(engine) };
        if !self.accepts_new_clients(now) {
            return None;
        }
        let session = self.registry.get_mut(number)?;
        if let AdmissionVerdict::Deny(_) = self.view.verdict(&session.principal, now.millis()) {
            return None;
        }
        session.admitted = true;
        if session.shut.is_some() {
            return None;
        }
        engine.observe(ObservedClusterEvent::Admitted { broker: self.slot, number });
        Some(AdmissionStage::Claim(number))
    }

    fn finish_attempt(&mut self, engine: &mut SimulationEngine, attempt: u64, number: u64) {
        let Some(waiting) = self.attempts.remove(&attempt) else { return };
        self.claim(engine, number);
        if let HandshakeIdentity::IssuedByAuthority(Principal {
            credential: TransportCredential::Certificate { fingerprint, .. },
            ..
        })
        | HandshakeIdentity::Leaf { fingerprint, .. } = waiting.arrival.identity
            && self.reported.insert(fingerprint)
        {
            self.used.insert(fingerprint);
        }
        self.notify_device(engine, waiting.arrival.device, attempt, DeviceNotification::Accepted { number });
    }
}

fn registered(found: CertificateLookup) -> Option<AdmissionStage> {
    match found {
        CertificateLookup::Registered(principal) => Some(AdmissionStage::Register(*principal)),
        CertificateLookup::Denied(_) | CertificateLookup::Unknown => None,
    }
}

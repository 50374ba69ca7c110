//! A simulated broker node: its view, connection registry, lease and watch stream.
//!
//! It uses the real `View` and `LeaseFreshness`, and drives them in the same order as broker-node/broker.
//! Threads are modelled as sequences of atomic steps. The watch thread and each connection run their own
//! steps in order, and any other thread may run between two of them.

mod admission;
mod lookups;
mod notices;
mod registry;
mod stream;
mod watch;

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{ExpiredLeaseConnectPolicy, Fingerprint, View};
use revoq_lease::{ClockReading, IncarnationId, LeaseFreshness, LeaseState};

use admission::ConnectAttempt;
pub(crate) use admission::{HandshakeIdentity, IncomingClient};
use lookups::LookupCache;
use registry::ConnectionRegistry;
use stream::WatchStream;
use watch::{WatchJob, WatchThread};

use crate::clock::{MILLISECOND, SECOND, SimulatedClock, SimulatedTime};
use crate::engine::{SimulationEngine, SimulationEvent};
use crate::packet::{DeviceNotification, NetworkPacket, RpcResponse, SimAddress, StreamMessage, TimerEvent};

/// The bounds of the backoff before the watch stream is reopened.
const BACKOFF_MIN: SimulatedTime = 20 * MILLISECOND;
const BACKOFF_MAX: SimulatedTime = SECOND;

/// How often the lease is checked on behalf of idle sessions.
const LEASE_CHECK_INTERVAL: SimulatedTime = 50 * MILLISECOND;

/// One process of a broker node. A restart creates a new value.
#[derive(Debug)]
pub(crate) struct SimulatedBroker {
    pub(crate) slot: u8,
    pub(crate) node: u64,
    incarnation: IncarnationId,
    pub(crate) clock: SimulatedClock,
    pub(crate) view: View,
    pub(crate) freshness: LeaseFreshness,
    pub(crate) registry: ConnectionRegistry,
    lookups: LookupCache,
    attempts: BTreeMap<u64, ConnectAttempt>,
    /// Certificates that clients authenticated with. `used` holds those that have not been reported yet, and
    /// `reported` prevents duplicates.
    used: BTreeSet<Fingerprint>,
    reported: BTreeSet<Fingerprint>,
    stream: Option<WatchStream>,
    /// The sequence number of this process's last renewal, across all streams.
    sequence: u64,
    /// The latest cuts, which each new stream repeats, as pairs of revision and count.
    recent_cuts: Vec<(u64, u64)>,
    has_had_lease: bool,
    /// The replica at the other end of each stream for notices.
    notice_streams: BTreeMap<u64, u8>,
    watch: WatchThread,
    /// The replica to try first.
    preferred: u8,
    backoff: SimulatedTime,
    draining: bool,
    pub(crate) removed: bool,
    lapsed_expiry: Option<u64>,
}

impl SimulatedBroker {
    /// Creates a process with an empty view and no lease.
    pub(crate) fn new(
        slot: u8,
        node: u64,
        clock: SimulatedClock,
        engine: &mut SimulationEngine,
    ) -> SimulatedBroker {
        let mut incarnation = [0; 16];
        incarnation[..8].copy_from_slice(&engine.next_id().to_be_bytes());
        SimulatedBroker {
            slot,
            node,
            incarnation: IncarnationId(incarnation),
            clock,
            view: View::new(),
            freshness: LeaseFreshness::default(),
            registry: ConnectionRegistry::default(),
            lookups: LookupCache::default(),
            attempts: BTreeMap::new(),
            used: BTreeSet::new(),
            reported: BTreeSet::new(),
            stream: None,
            sequence: 0,
            recent_cuts: Vec::new(),
            has_had_lease: false,
            notice_streams: BTreeMap::new(),
            watch: WatchThread::default(),
            preferred: slot % engine.plan.replicas,
            backoff: BACKOFF_MIN,
            draining: false,
            removed: false,
            lapsed_expiry: None,
        }
    }

    pub(crate) fn address(&self) -> SimAddress {
        SimAddress::Broker(self.slot)
    }

    pub(crate) fn start(&mut self, engine: &mut SimulationEngine) {
        engine.start(self.address());
        engine.after(0, self.address(), TimerEvent::Watch);
        let first = engine.rng.below(LEASE_CHECK_INTERVAL);
        engine.after(first, self.address(), TimerEvent::LeaseTick);
    }

    fn now(&self, engine: &SimulationEngine) -> ClockReading {
        self.clock.read(engine.now)
    }

    /// Returns the state of the lease. For a frozen machine, returns the state it would have if it resumed
    /// now.
    pub(crate) fn lease_state(&self, now: SimulatedTime) -> LeaseState {
        let mut clock = self.clock.clone();
        clock.thaw(now);
        self.freshness.state(clock.read(now))
    }

    /// Returns whether the broker is neither draining nor aware of its removal.
    pub(crate) fn is_open(&self) -> bool {
        !self.draining && !self.removed
    }

    /// Returns whether the lease state allows new clients. Models `Access::accepts_new_clients`.
    fn accepts_new_clients(&self, now: ClockReading) -> bool {
        if self.draining || self.removed {
            return false;
        }
        match self.freshness.state(now) {
            LeaseState::Fresh => true,
            LeaseState::Stale => self.view.settings().stale_new == ExpiredLeaseConnectPolicy::Serve,
            LeaseState::NotGranted | LeaseState::Lapsed => false,
        }
    }

    /// Returns whether the broker must cut all sessions. Models `Access::is_lapsed`.
    fn is_lapsed(&self, now: ClockReading) -> bool {
        self.freshness.state(now) == LeaseState::Lapsed || self.removed
    }

    pub(crate) fn handle(&mut self, engine: &mut SimulationEngine, event: SimulationEvent) {
        match event {
            SimulationEvent::Packet { packet, .. } => self.receive(engine, packet),
            SimulationEvent::Timer(timer) => self.wake(engine, timer),
        }
    }

    fn receive(&mut self, engine: &mut SimulationEngine, packet: NetworkPacket) {
        match packet {
            NetworkPacket::StreamMessage { stream, message: StreamMessage::Control(message) } => {
                self.enqueue(engine, WatchJob::Message(stream, message));
            }
            NetworkPacket::StreamMessage { stream, message: StreamMessage::Notice } => {
                self.request_notice(engine, stream);
                self.enqueue(engine, WatchJob::Notice);
            }
            NetworkPacket::Accepted { stream } => self.enqueue(engine, WatchJob::Accepted(stream)),
            NetworkPacket::Closed { stream } => self.closed(engine, stream),
            NetworkPacket::Reply { call, response: RpcResponse::CertificateLookup(found) } => {
                self.found(engine, call, Some(found));
            }
            NetworkPacket::Reply { call, .. } => self.found(engine, call, None),
            NetworkPacket::ConnectionRefused { call } => self.retry_lookup(engine, call),
            other => unreachable!("unexpected packet for a broker: {other:?}"),
        }
    }

    fn wake(&mut self, engine: &mut SimulationEngine, timer: TimerEvent) {
        match timer {
            TimerEvent::Watch => self.enqueue(engine, WatchJob::Open),
            TimerEvent::OpenNotices { replica } => self.open_notices(engine, replica),
            TimerEvent::Work => self.work(engine),
            TimerEvent::Renew { stream } => self.enqueue(engine, WatchJob::Renew(stream)),
            TimerEvent::OpenTimeout { stream } => self.enqueue(engine, WatchJob::OpenTimeout(stream)),
            TimerEvent::LeaseTick => self.enqueue(engine, WatchJob::LeaseTick),
            TimerEvent::Attempt { attempt } => self.advance(engine, attempt),
            TimerEvent::CallTimeout { call } => self.found(engine, call, None),
            TimerEvent::Publish { number } => self.publish(engine, number),
            TimerEvent::Deliver { number } => self.deliver(engine, number),
            TimerEvent::ClientDisconnected { attempt } => self.handle_disconnect(engine, attempt),
            other => unreachable!("unexpected timer for a broker: {other:?}"),
        }
    }

    /// Notifies a device over a connection that never fails.
    fn notify_device(
        &self,
        engine: &mut SimulationEngine,
        device: usize,
        attempt: u64,
        notification: DeviceNotification,
    ) {
        let delay = engine.rng.between(50, 500);
        engine.after(
            delay,
            SimAddress::World,
            TimerEvent::DeviceNotification { device, attempt, notification },
        );
    }
}

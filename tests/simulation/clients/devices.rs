//! Simulated devices. Each connects to a random broker, publishes for a while and then reconnects. A rejected
//! device retries.

use crate::broker::HandshakeIdentity;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeviceState {
    /// Waiting before the next connection attempt.
    Idle,
    Connecting {
        broker: u8,
        generation: u32,
        attempt: u64,
    },
    Connected {
        broker: u8,
        generation: u32,
        attempt: u64,
        number: u64,
    },
}

/// A device and all credentials that it can present.
#[derive(Debug)]
pub(crate) struct SimulatedDevice {
    pub(crate) credentials: Vec<HandshakeIdentity>,
    /// If set, the device always connects to this broker.
    pub(crate) home: Option<u8>,
    pub(crate) state: DeviceState,
}

impl SimulatedDevice {
    /// Creates a device without credentials.
    pub(crate) fn anonymous() -> SimulatedDevice {
        SimulatedDevice {
            credentials: vec![HandshakeIdentity::Anonymous],
            home: None,
            state: DeviceState::Idle,
        }
    }

    pub(crate) fn with(identity: HandshakeIdentity) -> SimulatedDevice {
        SimulatedDevice { credentials: vec![identity], home: None, state: DeviceState::Idle }
    }
}

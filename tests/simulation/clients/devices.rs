//! Simulated devices. Each connects to a random broker, publishes for a while and then reconnects. A rejected
//! device retries.

use crate::broker::Evidence;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Waiting before the next connection attempt.
    Idle,
    Connecting {
        broker: u8,
        life: u32,
        attempt: u64,
    },
    Connected {
        broker: u8,
        life: u32,
        attempt: u64,
        number: u64,
    },
}

/// A device and all credentials that it can present.
#[derive(Debug)]
pub(crate) struct Device {
    pub(crate) wallet: Vec<Evidence>,
    /// If set, the device always connects to this broker.
    pub(crate) home: Option<u8>,
    pub(crate) state: State,
}

impl Device {
    /// Creates a device without credentials.
    pub(crate) fn anonymous() -> Device {
        Device { wallet: vec![Evidence::Anonymous], home: None, state: State::Idle }
    }

    pub(crate) fn with(evidence: Evidence) -> Device {
        Device { wallet: vec![evidence], home: None, state: State::Idle }
    }
}

//! The behavior of the simulated devices.

use super::SimulatedCluster;
use crate::broker::IncomingClient;
use crate::clients::DeviceState;
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::packet::{DeviceNotification, SimAddress, TimerEvent};

/// A device that is not accepted within this time gives up and reconnects.
const CONNECT_TIMEOUT: SimulatedTime = 3 * SECOND;

impl SimulatedCluster {
    /// Performs a device's next action.
    pub(super) fn device_due(&mut self, device: usize) {
        match self.devices[device].state {
            DeviceState::Idle => self.connect(device),
            DeviceState::Connecting { broker, generation, attempt } => {
                self.abandon(device, broker, generation, attempt);
            }
            DeviceState::Connected { broker, generation, attempt, number } => {
                let gone = self.engine.alive(SimAddress::Broker(broker)) != Some(generation);
                if gone || self.engine.rng.one_in(60) {
                    return self.abandon(device, broker, generation, attempt);
                }
                let delay = self.engine.rng.between(50, 2 * MILLISECOND);
                self.engine.after(delay, SimAddress::Broker(broker), TimerEvent::Publish { number });
                let next = self.engine.rng.between(60 * MILLISECOND, 300 * MILLISECOND);
                self.engine.after(next, SimAddress::World, TimerEvent::Device(device));
            }
        }
    }

    fn connect(&mut self, device: usize) {
        let engine = &mut self.engine;
        let slot = self.devices[device]
            .home
            .unwrap_or_else(|| u8::try_from(engine.rng.index(self.brokers.len())).expect("few brokers"));
        let Some(generation) = engine.alive(SimAddress::Broker(slot)) else {
            return self.reconnect_later(device);
        };
        let credentials = &self.devices[device].credentials;
        // Usually present the newest credential, and occasionally an older one.
        let place =
            if engine.rng.percent(75) { credentials.len() - 1 } else { engine.rng.index(credentials.len()) };
        let identity = credentials[place].clone();
        let attempt = engine.next_id();
        let resumed = engine.rng.percent(40);
        self.devices[device].state = DeviceState::Connecting { broker: slot, generation, attempt };
        let arrival = IncomingClient { device, attempt, identity, resumed };
        engine.after(
            CONNECT_TIMEOUT,
            SimAddress::World,
            TimerEvent::DeviceNotification { device, attempt, notification: DeviceNotification::Refused },
        );
        self.brokers[usize::from(slot)].arrive(engine, arrival);
    }

    /// Disconnects from a broker, or abandons a connection attempt.
    fn abandon(&mut self, device: usize, broker: u8, generation: u32, attempt: u64) {
        if self.engine.alive(SimAddress::Broker(broker)) == Some(generation) {
            let delay = self.engine.rng.between(50, 2 * MILLISECOND);
            self.engine.after(delay, SimAddress::Broker(broker), TimerEvent::ClientDisconnected { attempt });
        }
        self.reconnect_later(device);
    }

    fn reconnect_later(&mut self, device: usize) {
        self.devices[device].state = DeviceState::Idle;
        let pause = self.engine.rng.between(30 * MILLISECOND, 1_200 * MILLISECOND);
        self.engine.after(pause, SimAddress::World, TimerEvent::Device(device));
    }

    /// Handles a notification from a broker, or the device's connect timeout.
    pub(super) fn notify_device(&mut self, device: usize, attempt: u64, notification: DeviceNotification) {
        match (self.devices[device].state, notification) {
            (
                DeviceState::Connecting { broker, generation, attempt: asked },
                DeviceNotification::Accepted { number },
            ) if asked == attempt => {
                self.devices[device].state = DeviceState::Connected { broker, generation, attempt, number };
                self.engine.after(MILLISECOND, SimAddress::World, TimerEvent::Device(device));
            }
            (DeviceState::Connecting { broker, generation, attempt: asked }, _) if asked == attempt => {
                self.abandon(device, broker, generation, attempt);
            }
            (DeviceState::Connected { attempt: asked, .. }, DeviceNotification::Closed)
                if asked == attempt =>
            {
                self.reconnect_later(device);
            }
            _ => {}
        }
    }
}

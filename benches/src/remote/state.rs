//! The state that a worker's tasks share.

use anyhow::Result;
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio::time::Instant;

use super::arguments::Workload;
use super::brokers::Brokers;
use super::results::{Interval, Measurements};
use super::tenant::Device;
use crate::client::MqttClient;

pub(super) struct RunState {
    pub(super) workload: Workload,
    pub(super) brokers: Brokers,
    /// The start of the warm-up. It is set once all clients are connected, and can be in the future.
    pub(super) start: SetOnce<Instant>,
    pub(super) measurements: Mutex<Measurements>,
}

impl RunState {
    /// Connects a device, and records how long that took.
    pub(super) async fn connect(&self, broker: usize, device: &Device) -> Result<MqttClient> {
        let (client, latency) = self.brokers.connect(broker, device).await?;
        self.measurements.lock().record(Interval::Connect, latency);
        Ok(client)
    }
}

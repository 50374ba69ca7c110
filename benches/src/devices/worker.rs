//! A process of devices.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::device::{Device, InFlightMessage, Recorder, record_lags};
use super::{Behavior, Connector, DeviceJob, DeviceReport, Order, Pace};
use crate::system::process::{ParentRequestReader, respond};

/// Follows the parent's orders until standard input closes. A single thread needs the least CPU time.
pub(crate) async fn worker() -> Result<()> {
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(follow_orders());
    tokio::task::spawn_blocking(run).await?
}

async fn follow_orders() -> Result<()> {
    let mut requests = ParentRequestReader::new();
    let job: DeviceJob = requests.next().await?.context("no job on standard input")?;
    let mut devices = DeviceTasks {
        connectors: job.network.connectors(job.first, job.credentials)?,
        behavior: job.behavior,
        recorder: Arc::default(),
        tasks: JoinSet::new(),
    };
    tokio::spawn(record_lags(devices.recorder.clone()));
    loop {
        respond(&devices.report()).await?;
        match requests.next().await? {
            Some(Order::Connect(pace)) => devices.connect(pace).await,
            Some(Order::Disconnect) => devices.disconnect().await,
            Some(Order::Report) => {}
            None => return Ok(()),
        }
    }
}

struct DeviceTasks {
    connectors: Vec<Connector>,
    behavior: Behavior,
    recorder: Arc<Mutex<Recorder>>,
    tasks: JoinSet<()>,
}

impl DeviceTasks {
    async fn connect(&mut self, pace: Pace) {
        let started = Instant::now();
        self.disconnect().await;
        let (within_ms, permits) = match pace {
            Pace::WithinMs(ms) => (ms, None),
            Pace::InFlight(count) => (0, Some(Arc::new(Semaphore::new(count)))),
        };
        for connector in &self.connectors {
            let device = Device::new(connector.clone(), self.behavior, self.recorder.clone());
            let delay = Duration::from_millis(rand::random_range(0..=within_ms));
            let permits = permits.clone();
            self.tasks.spawn(async move {
                sleep_until(started + delay).await;
                device.run(permits).await;
            });
        }
    }

    async fn disconnect(&mut self) {
        self.tasks.shutdown().await;
        let mut recorder = self.recorder.lock();
        recorder.report.online = 0;
        recorder.in_flight.clear();
    }

    fn report(&self) -> DeviceReport {
        let mut recorder = self.recorder.lock();
        let mut report = std::mem::take(&mut recorder.report);
        recorder.report.online = report.online;
        report.unacknowledged_ns = recorder.in_flight.values().map(InFlightMessage::latency_ns).collect();
        report
    }
}

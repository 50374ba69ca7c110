//! The parent's handle to several processes of devices.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;

use super::{Activity, Behavior, Credential, DeviceJob, DeviceReport, Network, Order, Pace};
use crate::system::process::WorkerProcess;

const DEVICES_PER_PROCESS_MAX: u64 = 19_000;
/// File descriptors for everything other than MQTT connections.
const DESCRIPTOR_RESERVE: u64 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Devices with consecutive numbers, killed on drop. No method is cancel safe.
pub(crate) struct DevicePool {
    workers: Vec<WorkerProcess>,
    /// The sum of the workers' reports.
    pub(crate) report: DeviceReport,
}

impl DevicePool {
    /// Prepares one offline device for each credential, numbered from `first`.
    pub(crate) async fn start(
        network: &Network,
        behavior: Behavior,
        first: usize,
        credentials: &[Credential],
    ) -> Result<DevicePool> {
        let room = revoq_resources::open_files::raise_limit().saturating_sub(DESCRIPTOR_RESERVE);
        let processes = credentials.len().div_ceil(usize::try_from(room.clamp(1, DEVICES_PER_PROCESS_MAX))?);
        let share = credentials.len().div_ceil(processes.max(1)).max(1);
        let workers = credentials.chunks(share).enumerate().map(|(n, own)| async move {
            let network = network.clone();
            let first = first + n * share;
            let mut worker = WorkerProcess::start("devices")?;
            worker
                .request::<DeviceReport>(&DeviceJob { network, behavior, first, credentials: own.to_vec() })
                .await?;
            anyhow::Ok(worker)
        });
        Ok(DevicePool { workers: try_join_all(workers).await?, report: DeviceReport::default() })
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        self.workers.iter().map(WorkerProcess::id).collect()
    }

    /// Closes all sockets without DISCONNECT, and begins to connect every device.
    pub(crate) async fn connect(&mut self, mut pace: Pace) -> Result<()> {
        if let Pace::InFlight(count) = &mut pace {
            *count = count.div_ceil(self.workers.len().max(1));
        }
        self.order(Order::Connect(pace)).await
    }

    pub(crate) async fn disconnect(&mut self) -> Result<()> {
        self.order(Order::Disconnect).await
    }

    /// Brings the report up to date.
    pub(crate) async fn update(&mut self) -> Result<()> {
        self.order(Order::Report).await
    }

    /// Returns the activity since the previous call.
    pub(crate) async fn take_activity(&mut self) -> Result<Activity> {
        self.update().await?;
        Ok(std::mem::take(&mut self.report.activity))
    }

    /// Updates the report until `is_done` accepts it. Returns false if `limit` passes first.
    pub(crate) async fn until(
        &mut self,
        limit: Duration,
        mut is_done: impl FnMut(&DeviceReport) -> bool,
    ) -> Result<bool> {
        let started = Instant::now();
        loop {
            self.update().await?;
            let is_done = is_done(&self.report);
            if is_done || started.elapsed() >= limit {
                return Ok(is_done);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn order(&mut self, order: Order) -> Result<()> {
        let reports = self.workers.iter_mut().map(|worker| worker.request::<DeviceReport>(&order));
        let reports = try_join_all(reports).await?;
        let sum = &mut self.report;
        sum.online = 0;
        sum.unacknowledged_ns.clear();
        for report in reports {
            sum.online += report.online;
            sum.unacknowledged_ns.extend(report.unacknowledged_ns);
            sum.acknowledged.extend(report.acknowledged);
            sum.activity.merge(report.activity);
        }
        Ok(())
    }
}

//! The parent's handle to a worker process.

use anyhow::{Result, bail};

use super::{ClientFleetJob, ClientFleetReport};
use crate::system::process::WorkerProcess;

/// A worker process, killed on drop.
pub(crate) struct FleetProcess(WorkerProcess);

impl FleetProcess {
    /// Starts a worker and returns when all its sessions are open.
    pub(crate) async fn open(job: &ClientFleetJob) -> Result<FleetProcess> {
        let mut fleet = FleetProcess(WorkerProcess::start("fleet")?);
        fleet.0.send(job).await?;
        match fleet.next().await? {
            Some(ClientFleetReport::Open) => Ok(fleet),
            other => bail!("the worker {} did not open its sessions: {other:?}", job.name),
        }
    }

    /// Reads the next report. Returns `None` once the worker has exited.
    pub(crate) async fn next(&mut self) -> Result<Option<ClientFleetReport>> {
        self.0.receive().await
    }

    /// Stops the worker and returns its remaining reports.
    pub(crate) async fn stop(mut self) -> Result<Vec<ClientFleetReport>> {
        self.0.close_input();
        let mut rest = Vec::new();
        while let Some(report) = self.next().await? {
            rest.push(report);
        }
        self.0.wait().await?;
        Ok(rest)
    }
}

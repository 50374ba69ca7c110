//! A connected device that is revoked while the pairs publish.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep_until, timeout};

use super::brokers::RESPONSE_TIMEOUT;
use super::results::Interval;
use super::state::RunState;
use super::tenant::{BenchTenant, Device};
use crate::client::MqttClient;

/// Each probe is a task of its own, so a slow revocation does not postpone the next one.
pub(super) struct RevocationProbe {
    state: Arc<RunState>,
    number: u32,
    device: Device,
    client: MqttClient,
}

impl RevocationProbe {
    pub(super) async fn connect(
        state: Arc<RunState>,
        number: u32,
        device: Device,
    ) -> Result<RevocationProbe> {
        let client = state.connect(number as usize, &device).await?;
        Ok(RevocationProbe { state, number, device, client })
    }

    pub(super) async fn run(mut self, tenant: BenchTenant) {
        if let Err(error) = self.measure(&tenant).await {
            self.state.measurements.lock().record_error(&error);
        }
    }

    async fn measure(&mut self, tenant: &BenchTenant) -> Result<()> {
        let RevocationProbe { state, number, device, client } = self;
        let workload = state.workload;
        let due = workload.warm_up() + Duration::from_secs(workload.seconds) * *number / workload.revocations;
        tokio::select! {
            () = async { sleep_until(*state.start.wait().await + due).await } => {}
            error = client.closed() => return Err(error.context("a session ended before its revocation")),
        }
        let called = Instant::now();
        let fence = async {
            let revision = tenant.revoke(device).await.context("revoking a device")?;
            let fence = tenant.control().fence(revision).await.context("waiting for a revocation's fence");
            anyhow::Ok(fence.map(|()| called.elapsed()))
        };
        let cut = async { Ok(timeout(RESPONSE_TIMEOUT, client.closed()).await.map(|_| called.elapsed())) };
        let (fence, cut) = tokio::try_join!(fence, cut)?;
        state
            .measurements
            .lock()
            .record(Interval::Cut, cut.context("a revoked device's session was not cut")?);
        state.measurements.lock().record(Interval::Fence, fence?);
        let again = state.brokers.connect(*number as usize + 1, device).await;
        ensure!(again.is_err(), "a revoked device connected again after the fence was complete");
        Ok(())
    }
}

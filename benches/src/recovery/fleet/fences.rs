//! Times fences, by suspending and reactivating spare devices.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use revoq_proto::v1::Transition;
use tokio::task::JoinSet;

use super::credentials::FleetTenant;
use super::results::EventResults;
use crate::system::clock::{now_ns, within};

const FENCE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct FenceProbe {
    tenant: FleetTenant,
    spares: Range<usize>,
    changes: usize,
    running: JoinSet<(u64, Result<()>)>,
}

impl FenceProbe {
    pub(super) fn new(tenant: FleetTenant, spares: Range<usize>) -> FenceProbe {
        FenceProbe { tenant, spares, changes: 0, running: JoinSet::new() }
    }

    /// Starts one change per interval. A slow one does not delay the next, so that a stall has its full weight.
    pub(super) async fn run(&mut self, every: Duration) -> ! {
        let mut ticks = tokio::time::interval(every);
        loop {
            ticks.tick().await;
            let pass = self.changes / self.spares.len();
            let spare = self.changes % self.spares.len();
            let transition = [Transition::Suspend, Transition::Reactivate][pass % 2];
            let control = self.tenant.control.clone();
            let device = self.tenant.device(self.spares.start + spare);
            self.changes += 1;
            self.running.spawn(async move {
                let called = now_ns();
                let fence = async { control.fence(control.transition(transition, device).await?).await };
                let outcome = within(FENCE_TIMEOUT, "waiting for a fence", fence).await;
                (now_ns() - called, outcome)
            });
        }
    }

    /// Waits for the outstanding fences, and records all. A failure counts as taking the whole timeout.
    pub(super) async fn record(&mut self, results: &mut EventResults) {
        let mut samples = Vec::new();
        for (mut ns, outcome) in std::mem::take(&mut self.running).join_all().await {
            if let Err(error) = outcome {
                results.failed_fences.add(error.root_cause().to_string(), 1);
                ns = FENCE_TIMEOUT.as_secs() * 1_000_000_000;
            }
            samples.push(ns);
        }
        results.set_latency("fence", samples);
    }
}

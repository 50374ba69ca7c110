//! The busy tenant: its clients and its auditor, and the counts of what the servers accepted and refused.

mod batch;
mod client;
pub(super) mod policies;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::TenantsArguments;
use super::tenant::Tenant;
use crate::servers::{ReleaseCluster, Transport};
pub(super) use batch::Batch;
pub(super) use client::BusyClient;

/// The pause after a refused request or a closed connection.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Clients that connect and send their first batch at once.
const JOINS_IN_FLIGHT: usize = 16;
const REFUSALS_SHOWN: usize = 5;

/// The thread of all tenants but the quiet one, so that no probe queues behind them. Dropping it ends their tasks.
pub(super) struct Load {
    pub(super) busy: Arc<BusyTenant>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl Load {
    pub(super) fn new(
        tenant: Tenant,
        cluster: &ReleaseCluster,
        arguments: &TenantsArguments,
    ) -> Result<Load> {
        let busy = BusyTenant {
            tenant,
            arguments: arguments.clone(),
            nodes: cluster.addresses(Transport::Tls),
            joins: Semaphore::new(JOINS_IN_FLIGHT),
            started: CancellationToken::new(),
            is_retrying: AtomicBool::new(true),
            counts: Mutex::default(),
            refusals: Mutex::default(),
        };
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Load { busy: Arc::new(busy), runtime: Some(runtime) })
    }

    /// Runs `work` on this thread, where the tasks that it spawns stay.
    pub(super) async fn run(&self, work: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
        self.runtime.as_ref().expect("the load has not been dropped").spawn(work).await?
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The state that the tasks of a workload share.
pub(super) struct BusyTenant {
    pub(super) tenant: Tenant,
    pub(super) arguments: TenantsArguments,
    nodes: Vec<SocketAddr>,
    joins: Semaphore,
    started: CancellationToken,
    is_retrying: AtomicBool,
    counts: Mutex<Counts>,
    refusals: Mutex<BTreeSet<String>>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) setup: Outcomes,
    pub(super) load: Outcomes,
    /// Messages that the tenant's subscribers have received.
    pub(super) deliveries: u64,
    /// Connections that a node refused or ended.
    pub(super) disconnects: u64,
}

/// Counts filters, messages, policies, policy tests or connects, depending on the workload.
#[derive(Clone, Copy, Default)]
pub(super) struct Outcomes {
    pub(super) sent: u64,
    pub(super) accepted: u64,
    pub(super) refused: u64,
}

/// Whether a request prepares the workload, or is part of the measured load.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Setup,
    Load,
}

impl BusyTenant {
    /// Spawns a task that waits for [`BusyTenant::start`].
    pub(super) fn on_start(&self, work: impl Future<Output = ()> + Send + 'static) {
        let started = self.started.clone();
        tokio::spawn(async move {
            started.cancelled().await;
            work.await;
        });
    }

    pub(super) fn start(&self) {
        self.started.cancel();
    }

    /// From now on, a task ends with its connection or its first refused call. Further attempts would keep the servers busy
    /// after a suspension.
    pub(super) fn stop_retrying(&self) {
        self.is_retrying.store(false, Ordering::Relaxed);
    }

    pub(super) fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    /// Returns the first few distinct reasons for a refusal.
    pub(super) fn refusals(&self) -> BTreeSet<String> {
        self.refusals.lock().clone()
    }

    fn count(&self, stage: Stage, update: impl FnOnce(&mut Outcomes)) {
        let mut counts = self.counts.lock();
        update(match stage {
            Stage::Setup => &mut counts.setup,
            Stage::Load => &mut counts.load,
        });
    }

    fn count_refusal(&self, stage: Stage, count: u64, reason: String) {
        self.count(stage, |outcomes| outcomes.refused += count);
        let mut refusals = self.refusals.lock();
        if refusals.len() < REFUSALS_SHOWN {
            refusals.insert(reason);
        }
    }

    fn is_retrying(&self) -> bool {
        self.is_retrying.load(Ordering::Relaxed)
    }

    /// Pauses, and returns whether to try again.
    async fn should_retry(&self) -> bool {
        tokio::time::sleep(RETRY_DELAY).await;
        self.is_retrying()
    }
}

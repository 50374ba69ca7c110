//! The leader's quota tasks: one commits the limits, and one evicts from tenants that exceed them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::settings::quota::QuotaSettings;
use revoq_message_log::query::{SweepableQueue, TenantUsage};
use revoq_message_log::quota::DiskSpace;
use revoq_message_log::{ClusterQuotas, UpgradeRule, query};
use revoq_rows::Reader;
use revoq_state::query as credentials;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::disks::ReplicaDiskReports;
use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_periodic_read;
use crate::error::Error;

/// How often the settings, the disks and the tenants' usage are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The additional pause while neither Raft group applies an entry.
const IDLE_PAUSE: Duration = Duration::from_secs(3);
/// The minimum time between two warnings about low disk space.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The result of one quota check.
#[derive(Default)]
struct QuotaCheckResult {
    /// The commands that bring the committed limits up to date.
    changes: Vec<LeaderCommand>,
    queued_bytes: u64,
    used_ratio: f64,
}

/// Paces the checks, and makes them less frequent while nothing changes.
struct QuotaCheckPacer {
    messages: watch::Receiver<u64>,
    credentials: watch::Receiver<u64>,
}

impl QuotaCheckPacer {
    fn new(context: &LeaderContext) -> QuotaCheckPacer {
        QuotaCheckPacer {
            messages: context.group.applied(),
            credentials: context.cluster.state.group.applied(),
        }
    }

    async fn wait(&mut self) {
        sleep(POLL_INTERVAL).await;
        tokio::select! {
            _ = self.messages.changed() => {}
            _ = self.credentials.changed() => {}
            () = sleep(IDLE_PAUSE) => {}
        }
    }
}

/// Keeps the committed limits and the quota metrics up to date. Returns when the driver has stopped.
pub(super) async fn commit_limits(context: Arc<LeaderContext>, commands: mpsc::Sender<LeaderCommand>) {
    let mut disks = ReplicaDiskReports::default();
    let mut warned_at = None;
    let mut pacer = QuotaCheckPacer::new(&context);
    loop {
        let spaces = disks.survey(&context).await;
        let low = spaces.iter().find(|(_, space)| space.spare == 0).map(|(node, _)| *node);
        if let Some(replica) = low
            && warned_at.is_none_or(|then: Instant| then.elapsed() >= WARNING_INTERVAL)
        {
            warned_at = Some(Instant::now());
            warn!(
                replica,
                "a replica is low on disk space, so publishes that would grow the message log are rejected; \
                 enlarge its volume, or purge sessions (`revoqctl session queues` lists the largest queues)"
            );
        }
        let state = Arc::clone(&context);
        let spaces = spaces.into_values().collect::<Vec<_>>();
        match run_periodic_read(move || review(&state, &spaces)).await {
            Ok(QuotaCheckResult { changes, queued_bytes, used_ratio }) => {
                context.cluster.state.counts.messages.set_usage(queued_bytes, used_ratio);
                for change in changes {
                    if commands.send(change).await.is_err() {
                        return;
                    }
                }
            }
            Err(error) => debug!(%error, "cannot check the quotas"),
        }
        pacer.wait().await;
    }
}

fn review(context: &LeaderContext, disks: &[DiskSpace]) -> Result<QuotaCheckResult, Error> {
    let log = context.group.reader()?;
    let mut review = QuotaCheckResult::default();
    let mut tenants = Vec::new();
    for tenant in query::tenants(&log)? {
        let sums = query::tenant_usage(&log, &tenant)?;
        review.queued_bytes += sums.queue_usage();
        if let Some(quota) = query::quota(&log, &tenant)? {
            let queued = ratio(sums.queue_usage(), quota.queue_bytes);
            review.used_ratio =
                review.used_ratio.max(queued).max(ratio(sums.retained_usage(), quota.retained_bytes));
        }
        tenants.push(sums);
    }
    if disks.is_empty() || !query::formats::has_quotas(&log)? {
        return Ok(review);
    }
    let settings = context.cluster.state.stale_read()?;
    // The tenants' quotas are committed first, so that the cluster's quotas never apply to a tenant that has
    // its own.
    review.changes = tenant_changes(&log, credentials::tenant_quota_settings(&settings)?)?;
    let committed = query::quotas(&log)?;
    let mut derived = ClusterQuotas::derive(
        committed.as_ref(),
        &credentials::quota_settings(&settings, None)?,
        disks,
        &tenants,
    );
    let is_shared =
        query::is_enabled(&log, UpgradeRule::SessionSpace)? && credentials::counts(&settings)?.tenants > 1;
    derived.is_shared = is_shared.then_some(true);
    review.used_ratio =
        review.used_ratio.max(ratio(tenants.iter().map(TenantUsage::usage).sum(), derived.total_bytes));
    review.changes.extend((committed != Some(derived)).then_some(LeaderCommand::SetQuotas(derived)));
    Ok(review)
}

fn tenant_changes(
    log: &dyn Reader,
    mut wanted: BTreeMap<String, QuotaSettings>,
) -> Result<Vec<LeaderCommand>, Error> {
    for (tenant, committed) in query::quota_settings(log)? {
        if *wanted.entry(tenant.clone()).or_default() == committed {
            wanted.remove(&tenant);
        }
    }
    Ok(wanted
        .into_iter()
        .map(|(tenant, settings)| LeaderCommand::SetTenantQuota { tenant, settings })
        .collect())
}

fn ratio(used: u64, limit: u64) -> f64 {
    used as f64 / limit.max(1) as f64
}

/// Evicts from tenants that exceed their quota.
///
/// # Errors
/// Returns only if the state cannot be read.
pub(super) async fn evict(
    context: Arc<LeaderContext>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let mut pacer = QuotaCheckPacer::new(&context);
    loop {
        pacer.wait().await;
        let context = Arc::clone(&context);
        let commands = commands.clone();
        run_periodic_read(move || submit_evictions(&context, &commands)).await?;
    }
}

fn submit_evictions(context: &LeaderContext, commands: &mpsc::Sender<LeaderCommand>) -> Result<(), Error> {
    let log = context.group.reader()?;
    // Sending fails only after the driver has stopped.
    let submit = |command| drop(commands.blocking_send(command));
    for tenant in query::tenants(&log)? {
        if !query::needs_eviction(&log, &tenant)? {
            continue;
        }
        // Messages that no session needs are deleted first. If that frees enough space, the evictions do
        // nothing.
        let sweeps = query::sweepable_queues(&log, &tenant)?.into_iter();
        let sweeps: Vec<_> =
            sweeps.map(|(filter, until)| SweepableQueue::new(&tenant, filter, until)).collect();
        context.batches(&sweeps)?.map(LeaderCommand::Sweep).for_each(submit);
        query::evictions(&log, &tenant, context.cluster.state.clock.stamp().0, |evict| {
            submit(LeaderCommand::Evict(evict));
        })?;
    }
    Ok(())
}

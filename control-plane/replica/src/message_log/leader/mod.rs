//! Driver: the leader of the message log.
//!
//! ```text
//!   Messages.Serve ──▶ StreamAcceptor ──▶ LeaderDriver ──▶ LogLeader ──▶ entries ──▶ Group
//!        ▲                                  │  ▲                                       │
//!        └──────────── frames ◀─────────────┘  └───────────── effects ◀── Machine ◀────┘
//! ```
//!
//! A replica has a [`LogLeader`](revoq_message_log::leader::LogLeader) while it is the group's leader. The
//! value is created once all entries of earlier leaders are applied. Losing the leadership drops it and
//! closes all streams, and broker nodes resend their unacknowledged commands to the next leader.

mod audit_events;
mod consumers;
mod disks;
mod driver;
mod drops;
mod events;
mod frames;
mod purges;
mod quotas;
mod reads;
mod rules;
mod streams;
mod wills;

use std::sync::Arc;
use std::time::Duration;

use revoq_consensus::Group;
use revoq_credentials::settings::quota::QuotaSettings;
use revoq_message_log::events::EventBatch;
use revoq_message_log::query::{self, SweepableQueue};
use revoq_message_log::webhook::WebhookCommand;
use revoq_message_log::{
    ClusterQuotas, DiscardTarget, EvictCommand, LogCommand, MAINTENANCE_BATCH_MAX, Position,
    PurgeCredentialCommand, PurgeCursor, TenantLimits, UpgradeRule, WillDecision,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, info};

use super::machine::{AppliedEffects, MessageLog};
use super::tunnels::TunnelPool;
use crate::cluster::Cluster;
use crate::error::Error;
use driver::LeaderDriver;
use streams::BrokerStreamEvent;
pub(crate) use streams::{StreamAcceptor, StreamEventReceiver};

/// The limits of each tenant until every node supports quotas.
const PRE_QUOTA_LIMITS: TenantLimits = TenantLimits {
    queue_messages: 100_000,
    queue_bytes: 4 * 1024 * 1024 * 1024,
    retained_messages: 1_000_000,
    retained_bytes: 1024 * 1024 * 1024,
    sessions: 10_000_000,
};

/// The delay before a leader tries again to start its driver.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The dependencies of the driver.
pub(super) struct LeaderContext {
    pub(super) group: Group,
    pub(super) machine: Arc<MessageLog>,
    /// Credentials, nodes and settings.
    pub(super) cluster: Arc<Cluster>,
    pub(super) tunnels: Arc<TunnelPool>,
}

impl LeaderContext {
    fn is_maintenance_incremental(&self) -> Result<bool, Error> {
        Ok(query::formats::has_incremental_maintenance(&self.group.reader()?)?)
    }

    /// Splits purges or sweeps into the largest batches that every replica applies.
    fn batches<'a, T: Clone>(
        &self,
        items: &'a [T],
    ) -> Result<impl Iterator<Item = Vec<T>> + use<'a, T>, Error> {
        let is_batched = items.len() > 1 && self.is_maintenance_incremental()?;
        Ok(items.chunks(if is_batched { MAINTENANCE_BATCH_MAX } else { 1 }).map(<[T]>::to_vec))
    }
}

/// A command that the leader issues itself.
enum LeaderCommand {
    Purge(Vec<PurgeCredentialCommand>),
    /// The driver holds it back until the purges before it have finished.
    SetPurgeCursor(PurgeCursor),
    Sweep(Vec<SweepableQueue>),
    /// Discards the data of a deleted tenant.
    DiscardTenant {
        tenant: String,
    },
    Enable(UpgradeRule),
    CountSessions,
    DecideWills(Vec<WillDecision>),
    SetQuotas(ClusterQuotas),
    SetTenantQuota {
        tenant: String,
        settings: QuotaSettings,
    },
    Evict(EvictCommand),
    Webhook(WebhookCommand),
    SetEvents {
        tenant: String,
        is_enabled: Option<bool>,
    },
    PublishEvents(EventBatch),
}

impl LeaderCommand {
    fn to_log_command(&self) -> LogCommand<'_> {
        match self {
            LeaderCommand::Purge(purges) => match &purges[..] {
                [purge] => LogCommand::Purge(*purge),
                _ => LogCommand::PurgeCredentials(purges.clone()),
            },
            LeaderCommand::SetPurgeCursor(cursor) => LogCommand::SetPurgeCursor(*cursor),
            LeaderCommand::Sweep(queues) => match &queues[..] {
                [queue] => LogCommand::Sweep(queue.command()),
                _ => LogCommand::SweepQueues(queues.iter().map(SweepableQueue::command).collect()),
            },
            // Tenant names are never reused, so rows that arrive meanwhile are the deleted tenant's too.
            LeaderCommand::DiscardTenant { tenant } => {
                LogCommand::Discard(DiscardTarget::Tenant { tenant, until: Position(u64::MAX) })
            }
            LeaderCommand::Enable(rule) => LogCommand::Enable(*rule),
            LeaderCommand::CountSessions => LogCommand::CountSessions,
            LeaderCommand::DecideWills(decisions) => LogCommand::DecideWills(decisions.clone()),
            LeaderCommand::SetQuotas(quotas) => LogCommand::SetQuotas(*quotas),
            LeaderCommand::SetTenantQuota { tenant, settings } => {
                LogCommand::SetTenantQuota { tenant, settings: *settings }
            }
            LeaderCommand::SetEvents { tenant, is_enabled } => {
                LogCommand::SetEvents { tenant, is_enabled: *is_enabled }
            }
            LeaderCommand::PublishEvents(batch) => LogCommand::PublishEvents(batch.clone()),
            LeaderCommand::Webhook(command) => LogCommand::Webhook(command.clone()),
            LeaderCommand::Evict(evict) => LogCommand::Evict(evict.clone()),
        }
    }
}

/// Runs a driver whenever this replica is the leader, until `stop`.
pub(crate) async fn run(
    context: Arc<LeaderContext>,
    mut stream_events: StreamEventReceiver,
    stop: CancellationToken,
) {
    let mut leadership = context.group.leadership();
    let leads = async {
        loop {
            let term = tokio::select! {
                now = leadership.wait_for(|now| now.is_leader) => match now {
                    Ok(now) => now.term,
                    // The group has stopped.
                    Err(_) => return,
                },
                Some(event) = stream_events.events.recv() => {
                    refuse(event);
                    continue;
                }
            };
            match lead(&context, term, &mut stream_events).await {
                Ok(()) => info!(term, "this replica no longer leads the message log"),
                Err(error) => {
                    debug!(term, %error, "the driver of the message log's leader stopped");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = leads => {}
    }
}

async fn lead(
    context: &Arc<LeaderContext>,
    term: u64,
    stream_events: &mut StreamEventReceiver,
) -> Result<(), Error> {
    let mut driver = LeaderDriver::begin(Arc::clone(context), term).await?;
    info!(term, "this replica now leads the message log");
    let ended = driver.run(stream_events).await;
    ended.inspect_err(
        |error| info!(term, %error, "closing the streams of the message log; broker nodes reconnect"),
    )
}

fn refuse(event: BrokerStreamEvent) {
    if let BrokerStreamEvent::Opened(_, link, _) = event {
        link.end(Status::failed_precondition("this replica is not the leader"));
    }
}

#[cfg(test)]
mod tests {
    use revoq_message_log::{ClaimCommand, Client, CommandBatch, Effect, MessageLogEntry, Outcome, Process};
    use revoq_rows::MemoryStore;

    use super::*;

    /// Returns whether the command has more to do.
    fn apply(rows: &mut MemoryStore, index: u64, from: Option<Process>, command: &LogCommand<'_>) -> bool {
        let mut commands = Vec::new();
        command.encode(&mut commands);
        let batches = vec![CommandBatch { from, first: 1, commands: &commands }];
        let entry = MessageLogEntry { time: 0, limits: PRE_QUOTA_LIMITS, batches }.encode().into();
        let applied = revoq_message_log::apply(rows, index, &entry).expect("in-memory reads do not fail");
        rows.commit(&applied.writes);
        applied.effects.iter().any(|effect| matches!(effect, Effect::Answer { outcome: Outcome::More, .. }))
    }

    #[test]
    fn a_session_that_arrives_late_does_not_stop_the_removal_of_a_tenant() {
        let mut rows = MemoryStore::new();
        let process = Process { node: 1, incarnation: [1; 16] };
        let forget = LeaderCommand::DiscardTenant { tenant: "gone".to_owned() };
        let claim = ClaimCommand {
            client: Client { tenant: "gone", device: "", id: "late" },
            clean_start: false,
            expiry_s: 100,
            fingerprints: Vec::new(),
            revision: 0,
            will: None,
            until: None,
            denied_will: None,
            yields_after: None,
            origin: None,
            connections_max: None,
        };
        apply(&mut rows, 1, None, &LogCommand::RegisterProcess(process));
        apply(&mut rows, 2, Some(process), &LogCommand::Claim(claim));
        assert_eq!(query::tenants(&rows), Ok(vec!["gone".to_owned()]));
        assert!(
            (3..10).any(|index| !apply(&mut rows, index, None, &forget.to_log_command())),
            "never finished"
        );
        assert_eq!(query::tenants(&rows), Ok(Vec::new()));
    }
}

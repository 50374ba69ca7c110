//! Driver: keeps the subscriptions of webhooks in step with their configuration, and runs their senders.

mod large_requests;
mod sender;
mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use revoq_message_log::query::webhooks as log;
use revoq_message_log::webhook::{WebhookCommand, WebhookId};
use revoq_state::query;
use revoq_state::webhooks::Webhook;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::message_log::is_bootstrapped;
use crate::webhooks::{WebhookState, WebhookStatus, subscription_id};
use sender::WebhookSender;
pub(super) use shared::WebhookSenders;

/// The shortest and the longest time between two comparisons of the configuration with the subscriptions.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The time after which an unconfirmed subscription is proposed again.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the driver stops.
///
/// # Errors
/// The state cannot be read.
pub(super) async fn run(
    context: Arc<LeaderContext>,
    shared: Arc<WebhookSenders>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    // Any row would make the group count as bootstrapped. In a closed cluster, the replay may still delete or
    // change any webhook.
    while !is_bootstrapped(&context.group, &context.cluster.state.group)? || !context.cluster.state.is_open()
    {
        sleep(CHECK_INTERVAL_MIN).await;
    }
    let mut supervisor = WebhookSupervisor {
        context,
        shared: Arc::clone(&shared),
        commands: commands.clone(),
        senders: JoinSet::new(),
        running: BTreeSet::new(),
        proposed: BTreeMap::new(),
    };
    let report = async {
        loop {
            propose(&commands, shared.next_report().await).await;
        }
    };
    tokio::select! {
        ended = supervisor.run() => ended,
        ended = report => ended,
    }
}

struct WebhookSupervisor {
    context: Arc<LeaderContext>,
    shared: Arc<WebhookSenders>,
    commands: mpsc::Sender<LeaderCommand>,
    /// A sender ends when its webhook is deleted.
    senders: JoinSet<Result<(), Error>>,
    running: BTreeSet<WebhookId>,
    /// When subscriptions were recently proposed.
    proposed: BTreeMap<WebhookId, Instant>,
}

type ConfiguredWebhooks = BTreeMap<WebhookId, (Webhook, WebhookStatus)>;

impl WebhookSupervisor {
    async fn run(&mut self) -> Result<(), Error> {
        let mut applied = self.context.cluster.state.group.applied();
        loop {
            let context = Arc::clone(&self.context);
            let (configured, deleted) = run_blocking(move || read(&context)).await?;
            self.set_gauges(&configured);
            self.running.retain(|id| configured.contains_key(id));
            self.proposed.retain(|_, at| at.elapsed() < RESUBSCRIBE_INTERVAL);
            for id in deleted {
                propose(&self.commands, WebhookCommand::Unsubscribe(id)).await;
            }
            for (id, (webhook, status)) in configured {
                self.start(id, webhook, status).await;
            }
            while let Some(ended) = self.senders.try_join_next() {
                ended.map_err(|error| Error::Unavailable(error.to_string()))??;
            }
            sleep(CHECK_INTERVAL_MIN).await;
            if self.proposed.keys().all(|id| self.running.contains(id)) {
                let limit = if self.running.is_empty() { Duration::MAX } else { CHECK_INTERVAL_MAX };
                _ = timeout(limit, applied.changed()).await;
            }
        }
    }

    /// Subscribes a webhook and starts its sender, unless that is done.
    async fn start(&mut self, id: WebhookId, webhook: Webhook, status: WebhookStatus) {
        if !status.is_confirmed && !self.proposed.contains_key(&id) {
            self.proposed.insert(id.clone(), Instant::now());
            propose(&self.commands, WebhookCommand::Subscribe(id.clone(), webhook.filter.clone())).await;
        }
        if let Some(subscription) = status.subscription
            && self.running.insert(id)
        {
            let (context, shared) = (Arc::clone(&self.context), Arc::clone(&self.shared));
            self.senders.spawn(WebhookSender::new(context, shared, webhook, subscription).run());
        }
    }

    fn set_gauges(&self, configured: &ConfiguredWebhooks) {
        let metrics = &self.context.cluster.state.counts.webhooks;
        let statuses = || configured.values().map(|(_, status)| status);
        for state in WebhookState::ALL {
            let count = statuses().map(|status| i64::from(status.state == state)).sum();
            metrics.states.get_or_create(&[("state", state.name())]).set(count);
        }
        let backlog: u64 = statuses().map(|status| status.backlog.messages).sum();
        metrics.backlog.set(i64::try_from(backlog).unwrap_or(i64::MAX));
    }
}

impl Drop for WebhookSupervisor {
    fn drop(&mut self) {
        self.set_gauges(&ConfiguredWebhooks::new());
    }
}

/// Also returns the subscriptions of deleted webhooks. The driver began with a read barrier, so the local state
/// knows every webhook that an earlier leader subscribed.
fn read(context: &LeaderContext) -> Result<(ConfiguredWebhooks, Vec<WebhookId>), Error> {
    let (messages, credentials) = (context.group.reader()?, context.cluster.state.stale_read()?);
    let mut configured = ConfiguredWebhooks::new();
    for webhook in query::webhooks(&credentials, None)? {
        let status = WebhookStatus::read(&credentials, &messages, &webhook)?;
        configured.insert(subscription_id(&webhook), (webhook, status));
    }
    let mut deleted = log::subscribed(&messages)?;
    deleted.retain(|id| !configured.contains_key(id));
    Ok((configured, deleted))
}

async fn propose(commands: &mpsc::Sender<LeaderCommand>, command: WebhookCommand) {
    // Sending fails only after the driver has stopped, which also cancels this task.
    _ = commands.send(LeaderCommand::Webhook(command)).await;
}

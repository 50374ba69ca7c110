//! Driver: keeps the subscriptions of webhooks and bridges in step with their configuration, and runs their tasks.

mod bridge;
mod large_requests;
mod shared;
mod sockets;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use revoq_integrations::bridges::{self, BridgeStatus};
use revoq_integrations::webhooks::{WebhookState, WebhookStatus, subscription_id};
use revoq_message_log::LogCommand;
use revoq_message_log::query::webhooks::{self as log, WebhookBacklog};
use revoq_message_log::set_aside::SET_ASIDE_BATCH_MAX;
use revoq_message_log::webhook::{WebhookCommand, WebhookId, WebhookSubscription};
use revoq_state::bridges::Bridge;
use revoq_state::query;
use revoq_state::webhooks::Webhook;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{LeaderCommand, LeaderContext};
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::message_log::workers::MessageLogRuntime;
use crate::message_log::{is_bootstrapped, separate_entry};
pub(super) use shared::Consumers;
use webhook::WebhookSender;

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
    shared: Arc<Consumers>,
    commands: mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    // Any row would make the group count as bootstrapped. In a closed cluster, the replay may still delete or
    // change any webhook or bridge.
    while !is_bootstrapped(&context.group, &context.cluster.state.group)? || !context.cluster.state.is_open()
    {
        sleep(CHECK_INTERVAL_MIN).await;
    }
    let mut supervisor = Supervisor {
        context: Arc::clone(&context),
        shared: Arc::clone(&shared),
        commands: commands.clone(),
        senders: JoinSet::new(),
        running: BTreeSet::new(),
        proposed: BTreeMap::new(),
        bridge_runtime: None,
    };
    tokio::select! {
        ended = supervisor.run() => ended,
        ended = commit_reports(&context, &shared, &commands) => ended,
    }
}

/// A report releases refused messages from their queue, so it waits until they are set aside.
async fn commit_reports(
    context: &LeaderContext,
    shared: &Consumers,
    commands: &mpsc::Sender<LeaderCommand>,
) -> Result<(), Error> {
    let mut may_set_aside = false;
    loop {
        let unreported = shared.next_reports().await;
        let mut reports = Vec::new();
        may_set_aside = may_set_aside || log::may_set_aside(&context.group.reader()?)?;
        for (id, (mut progress, refusals)) in unreported {
            if let Some(bridge) = progress.bridge.as_mut().filter(|_| !may_set_aside) {
                bridge.possible_losses = None;
            }
            for batch in refusals.chunks(SET_ASIDE_BATCH_MAX).filter(|_| may_set_aside) {
                let command = LogCommand::Webhook(WebhookCommand::SetAside(id.clone(), batch.to_vec()));
                let entry = || separate_entry(context.cluster.state.clock.stamp().0, &command);
                while let Err(error) = context.group.propose(entry()).await {
                    debug!(%error, "cannot set refused messages aside yet");
                    sleep(CHECK_INTERVAL_MAX).await;
                }
            }
            reports.push((id, progress));
        }
        propose(commands, WebhookCommand::Report(reports)).await;
    }
}

struct Supervisor {
    context: Arc<LeaderContext>,
    shared: Arc<Consumers>,
    commands: mpsc::Sender<LeaderCommand>,
    /// A task ends when its webhook or bridge is deleted.
    senders: JoinSet<Result<(), Error>>,
    running: BTreeSet<WebhookId>,
    /// When subscriptions were recently proposed, and for which revision of their configuration.
    proposed: BTreeMap<WebhookId, (Instant, u64)>,
    /// The traffic of a peer must not delay the log, nor a long entry the acknowledgements of a bridge.
    bridge_runtime: Option<MessageLogRuntime>,
}

enum ConsumerConfig {
    Webhook(Box<Webhook>),
    /// Includes the number for its loop mark.
    Bridge(Box<Bridge>, u32),
}

struct Consumer {
    config: ConsumerConfig,
    state: WebhookState,
    subscription: Option<WebhookSubscription>,
    is_confirmed: bool,
    backlog: WebhookBacklog,
}

type ConfiguredConsumers = BTreeMap<WebhookId, Consumer>;

impl Supervisor {
    async fn run(&mut self) -> Result<(), Error> {
        let mut applied = self.context.cluster.state.group.applied();
        loop {
            let context = Arc::clone(&self.context);
            let (configured, deleted) = run_blocking(move || read(&context)).await?;
            self.set_gauges(&configured);
            self.running.retain(|id| configured.contains_key(id));
            self.proposed.retain(|_, (at, _)| at.elapsed() < RESUBSCRIBE_INTERVAL);
            for id in deleted {
                propose(&self.commands, WebhookCommand::Unsubscribe(id)).await;
            }
            for (id, Consumer { config, subscription, is_confirmed, .. }) in configured {
                if !is_confirmed {
                    self.subscribe(&id, &config).await;
                }
                if let Some(subscription) = subscription
                    && self.running.insert(id)
                {
                    self.start(config, subscription)?;
                }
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

    async fn subscribe(&mut self, id: &WebhookId, config: &ConsumerConfig) {
        let (revision, command) = match config {
            ConsumerConfig::Webhook(webhook) => {
                (webhook.id.0, WebhookCommand::Subscribe(id.clone(), webhook.filter.clone()))
            }
            ConsumerConfig::Bridge(bridge, mark) => {
                let rules = bridge.config.rules.clone();
                (bridge.revision.0, WebhookCommand::SubscribeBridge(id.clone(), *mark, rules))
            }
        };
        if self.proposed.get(id).is_none_or(|(_, proposed)| *proposed != revision) {
            self.proposed.insert(id.clone(), (Instant::now(), revision));
            propose(&self.commands, command).await;
        }
    }

    fn start(&mut self, config: ConsumerConfig, subscription: WebhookSubscription) -> Result<(), Error> {
        let context = Arc::clone(&self.context);
        let shared = Arc::clone(&self.shared);
        match config {
            ConsumerConfig::Webhook(webhook) => {
                self.senders.spawn(WebhookSender::new(context, shared, *webhook, subscription).run());
            }
            ConsumerConfig::Bridge(bridge, _) => {
                let runtime =
                    self.bridge_runtime.take().map_or_else(|| MessageLogRuntime::start("bridges"), Ok);
                let runtime = self
                    .bridge_runtime
                    .insert(runtime.map_err(|error| Error::Unavailable(error.to_string()))?);
                self.senders.spawn_on(bridge::run(context, shared, *bridge, subscription), runtime.handle());
            }
        }
        Ok(())
    }

    fn set_gauges(&self, configured: &ConfiguredConsumers) {
        let counts = &self.context.cluster.state.counts;
        let (bridges, webhooks): (Vec<_>, Vec<_>) =
            configured.values().partition(|consumer| matches!(consumer.config, ConsumerConfig::Bridge(..)));
        for (consumers, states, backlog, set_aside_bytes) in [
            (webhooks, &counts.webhooks.states, &counts.webhooks.backlog, &counts.webhooks.set_aside_bytes),
            (bridges, &counts.bridges.states, &counts.bridges.backlog, &counts.bridges.set_aside_bytes),
        ] {
            for state in WebhookState::ALL {
                let count = consumers.iter().map(|consumer| i64::from(consumer.state == state)).sum();
                states.get_or_create(&[("state", state.name())]).set(count);
            }
            let sum = |part: fn(&WebhookBacklog) -> u64| {
                let total: u64 = consumers.iter().map(|consumer| part(&consumer.backlog)).sum();
                i64::try_from(total).unwrap_or(i64::MAX)
            };
            backlog.set(sum(|backlog| backlog.messages));
            set_aside_bytes.set(sum(|backlog| backlog.set_aside.bytes));
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.set_gauges(&ConfiguredConsumers::new());
    }
}

/// Also returns the subscriptions of deleted consumers. The driver began with a read barrier, so the local state
/// knows every consumer that an earlier leader subscribed.
fn read(context: &LeaderContext) -> Result<(ConfiguredConsumers, Vec<WebhookId>), Error> {
    let messages = context.group.reader()?;
    let credentials = context.cluster.state.stale_read()?;
    let mut configured = ConfiguredConsumers::new();
    for webhook in query::webhooks(&credentials, None)? {
        let WebhookStatus { state, subscription, is_confirmed, backlog, .. } =
            WebhookStatus::read(&credentials, &messages, &webhook)?;
        let id = subscription_id(&webhook);
        let config = ConsumerConfig::Webhook(Box::new(webhook));
        configured.insert(id, Consumer { config, state, subscription, is_confirmed, backlog });
    }
    for bridge in query::bridges(&credentials, None)? {
        let BridgeStatus { state, subscription, is_confirmed, backlog, .. } =
            BridgeStatus::read(&credentials, &messages, &bridge)?;
        let mark = bridges::loop_mark(&credentials, &bridge)?;
        let id = bridges::subscription_id(&bridge);
        let config = ConsumerConfig::Bridge(Box::new(bridge), mark);
        configured.insert(id, Consumer { config, state, subscription, is_confirmed, backlog });
    }
    let mut deleted = log::subscribed(&messages)?;
    deleted.retain(|id| !configured.contains_key(id));
    Ok((configured, deleted))
}

async fn propose(commands: &mpsc::Sender<LeaderCommand>, command: WebhookCommand) {
    // Sending fails only after the driver has stopped, which also cancels this task.
    _ = commands.send(LeaderCommand::Webhook(command)).await;
}

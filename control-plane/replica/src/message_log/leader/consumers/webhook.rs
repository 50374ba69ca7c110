//! Driver: sends the requests of one webhook.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_integrations::outbound::{Authorization, HttpEndpoint, PostFailure, PostResponse};
use revoq_integrations::webhooks::delivery::{Delivery, RequestOutcome, SentBatch};
use revoq_integrations::webhooks::request::{SignedRequest, message_id};
use revoq_integrations::webhooks::{WebhookSecret, http_client, pause_reason, subscription_id};
use revoq_message_log::query::{MessageLimits, webhooks as log};
use revoq_message_log::webhook::WebhookSubscription;
use revoq_message_log::{Position, QueueRef};
use revoq_state::query;
use revoq_state::webhooks::Webhook;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::large_requests::LargeRequestPermit;
use super::{Consumers, LeaderContext};
use crate::blocking::run_blocking;
use crate::error::Error;

/// The maximum size of the messages in a batch, before they are encoded. A larger message is sent alone.
const BATCH_BYTES_MAX: usize = 256 * 1024; // limit: webhooks
/// How often a paused or failing sender reads its configuration.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often an idle sender checks that its webhook exists.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The host is resolved again after this time, and after a failure.
const ENDPOINT_LIFETIME: Duration = Duration::from_secs(300);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct WebhookSender {
    context: Arc<LeaderContext>,
    shared: Arc<Consumers>,
    webhook: Arc<Webhook>,
    /// The value of `outbound_allow`, once it has been read.
    allowed: Option<String>,
    queue: Position,
    delivery: Delivery,
    /// The endpoint, and when it was resolved.
    endpoint: Option<(HttpEndpoint, Instant)>,
    logged: Option<Instant>,
}

/// The result of checking the configuration before a request.
#[derive(PartialEq, Eq)]
enum Clearance {
    Send,
    /// The configuration has changed, so a prepared request is outdated.
    Changed,
    Paused,
    Deleted,
}

enum NextRequest {
    /// The queue is empty.
    None,
    /// The next message is large, and no permit is free.
    NeedsPermit,
    Ready(SentBatch, Box<Result<SignedRequest, String>>, Option<LargeRequestPermit>),
}

impl WebhookSender {
    pub(super) fn new(
        context: Arc<LeaderContext>,
        shared: Arc<Consumers>,
        webhook: Webhook,
        WebhookSubscription { queue, progress, .. }: WebhookSubscription,
    ) -> WebhookSender {
        let is_updated = progress.last_error.as_ref().is_some_and(|(time, _)| *time < webhook.changed.0);
        let webhook = Arc::new(webhook);
        let mut delivery = Delivery::new(progress);
        if is_updated {
            delivery.handle_change();
        }
        WebhookSender {
            context,
            shared,
            webhook,
            allowed: None,
            queue,
            delivery,
            endpoint: None,
            logged: None,
        }
    }

    /// Runs until the webhook is deleted. It holds no messages in memory while it waits.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let mut queued = self.shared.watch(self.queue);
        let mut granted = None;
        loop {
            if queued.has_changed().unwrap_or(false) {
                self.delivery.handle_queued();
            }
            let delay = match self.refresh()? {
                Clearance::Deleted => return Ok(()),
                Clearance::Paused => POLL_INTERVAL,
                Clearance::Send | Clearance::Changed => self.backoff().min(POLL_INTERVAL),
            };
            if !delay.is_zero() {
                granted = None;
                sleep(delay).await;
                continue;
            }
            queued.mark_unchanged();
            match self.prepare(granted.take()).await? {
                NextRequest::None => {
                    let now = self.context.cluster.state.clock.now().0;
                    match self.delivery.handle_end(now, rand::random()) {
                        Some(outcome) => self.report(outcome == RequestOutcome::Failed),
                        None => _ = timeout(IDLE_INTERVAL, queued.changed()).await,
                    }
                }
                NextRequest::NeedsPermit => {
                    self.context.cluster.state.counts.webhooks.waits.inc();
                    granted = Some(self.shared.large_requests.acquire(&self.webhook.tenant).await);
                }
                NextRequest::Ready(batch, request, _permit) => {
                    // The batch may contain messages that were published after a change.
                    if self.refresh()? == Clearance::Send {
                        let response = self.post(*request).await;
                        self.delivery.may_set_aside =
                            self.delivery.may_set_aside || log::may_set_aside(&self.context.group.reader()?)?;
                        self.record(&batch, response);
                    }
                }
            }
        }
    }

    /// Reads the current configuration.
    fn refresh(&mut self) -> Result<Clearance, Error> {
        let state = self.context.cluster.state.stale_read()?;
        let stored = query::webhook(&state, &self.webhook.tenant, &self.webhook.name)?;
        let Some(webhook) = stored.filter(|stored| stored.id == self.webhook.id) else {
            return Ok(Clearance::Deleted);
        };
        if pause_reason(&state, &webhook.tenant)?.is_some() {
            return Ok(Clearance::Paused);
        }
        let allowed = self.allowed.replace(query::setting(&state, &OUTBOUND_ALLOW, None)?);
        if webhook == *self.webhook && (allowed.is_none() || allowed == self.allowed) {
            return Ok(Clearance::Send);
        }
        self.webhook = Arc::new(webhook);
        self.endpoint = None;
        self.delivery.handle_change();
        Ok(Clearance::Changed)
    }

    fn backoff(&self) -> Duration {
        let retry_at = self.delivery.progress().retry_at;
        let now = self.context.cluster.state.clock.now();
        Duration::from_millis(retry_at.unwrap_or(0).saturating_sub(now.0))
    }

    /// Reads, encodes and signs the next batch, off the runtime of the message log.
    async fn prepare(&self, permit: Option<LargeRequestPermit>) -> Result<NextRequest, Error> {
        let context = Arc::clone(&self.context);
        let webhook = Arc::clone(&self.webhook);
        let queue = self.queue;
        let after = self.delivery.cursor();
        let messages_max = self.delivery.batch_limit().min(webhook.batch_size as usize);
        let limits = MessageLimits { messages_max, bytes_max: BATCH_BYTES_MAX };
        let shared = Arc::clone(&self.shared);
        let _turn = self.shared.reads.acquire().await;
        run_blocking(move || {
            let mut messages = Vec::new();
            let mut batch = SentBatch::default();
            let mut permit = permit;
            if messages_max > 0 {
                let queue = QueueRef { tenant: webhook.tenant.as_str(), number: queue };
                messages = log::messages(&context.group.reader()?, queue, after, limits)?;
                let Some(last) = messages.last() else { return Ok(NextRequest::None) };
                if last.message.encoded_len() > BATCH_BYTES_MAX && permit.is_none() {
                    let Some(free) = shared.large_requests.try_acquire(&webhook.tenant) else {
                        return Ok(NextRequest::NeedsPermit);
                    };
                    permit = Some(free);
                }
                batch = SentBatch { count: messages.len(), last: last.position, last_id: message_id(last) };
            }
            let request = WebhookSecret::open(context.cluster.seal.as_ref(), &webhook.sealed_secret)
                .map(|secret| {
                    SignedRequest::new(&webhook, &secret, &messages, context.cluster.state.clock.now())
                })
                .map_err(|error| format!("cannot decrypt the secret: {error}"));
            Ok(NextRequest::Ready(batch, Box::new(request), permit))
        })
        .await
    }

    async fn post(&mut self, request: Result<SignedRequest, String>) -> Result<PostResponse, PostFailure> {
        let SignedRequest { headers, body } = request?;
        let resolved = match self.endpoint.take().filter(|(_, since)| since.elapsed() < ENDPOINT_LIFETIME) {
            Some(resolved) => resolved,
            None => (self.resolve().await?, Instant::now()),
        };
        self.endpoint.insert(resolved).0.post(&headers, body).await
    }

    async fn resolve(&self) -> Result<HttpEndpoint, String> {
        let state = Arc::clone(&self.context.cluster.state);
        let tenant = self.webhook.tenant.clone();
        let client = run_blocking(move || Ok(http_client(&state.stale_read()?, &tenant)?)).await;
        let endpoint = client.map_err(|error| error.to_string())?.endpoint(&self.webhook.url).await;
        let sealed = self.webhook.sealed_authorization.as_deref();
        let authorization = Authorization::open(self.context.cluster.seal.as_ref(), sealed)?;
        Ok(endpoint.map_err(|error| error.to_string())?.with_authorization(authorization))
    }

    fn record(&mut self, batch: &SentBatch, response: Result<PostResponse, PostFailure>) {
        let state = &self.context.cluster.state;
        let delivered_before = self.delivery.progress().delivered;
        let skipped_before = self.delivery.progress().skipped;
        let outcome = self.delivery.handle_response(state.clock.now().0, rand::random(), batch, response);
        let skipped = self.delivery.progress().skipped - skipped_before;
        let metrics = &state.counts.webhooks;
        match outcome {
            RequestOutcome::Searching | RequestOutcome::Cleared => return,
            RequestOutcome::Delivered | RequestOutcome::Skipped => {
                metrics.delivered.inc_by(self.delivery.progress().delivered - delivered_before)
            }
            RequestOutcome::Failed => {
                self.endpoint = None;
                metrics.failures.inc()
            }
        };
        metrics.skipped.inc_by(skipped);
        self.report(outcome == RequestOutcome::Failed || skipped > 0);
    }

    fn report(&mut self, has_new_error: bool) {
        let refusals = self.delivery.take_refusals();
        let progress = self.delivery.progress();
        self.shared.report(subscription_id(&self.webhook), (progress.clone(), refusals));
        if let Some((_, error)) = progress.last_error.as_ref().filter(|_| has_new_error)
            && self.logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL)
        {
            self.logged = Some(Instant::now());
            let Webhook { tenant, name, .. } = &*self.webhook;
            warn!(%tenant, webhook = %name, ?error, "a webhook request failed; see `revoqctl webhook show`");
        }
    }
}

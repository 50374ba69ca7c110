//! The parts that webhooks and bridges share: a queue in the message log, and the permission to send it.

use std::time::Duration;

use revoq_credentials::{Revision, SessionStorageMode, TenantName};
use revoq_message_log::query::webhooks as log;
use revoq_message_log::webhook::{WebhookCommand, WebhookSubscription};
use revoq_message_log::{LogCommand, Position};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::outbound::HttpClient;
use revoq_replica::webhooks::{http_client, message_id, pause_reason};
use revoq_rows::Reader;
use revoq_state::query;
use tokio::time::{Instant, sleep};

use super::{AdminOperations, ensure_tenant_exists};
use crate::access::AuthorizationProof;

/// How long a new subscription may take to come into force, beyond the lease of a silent broker node.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the message log may take to free the filter shapes of a deleted webhook or bridge.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
const SUBSCRIBE_POLL: Duration = Duration::from_millis(25);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limits of a listed backlog. The last message may exceed the limit in bytes.
const LISTED_MESSAGES_MAX: usize = 500;
const LISTED_BYTES_MAX: usize = 2 * 1024 * 1024;
const LISTED_PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

/// The oldest messages of a queue.
pub(super) struct BacklogPage {
    subscription: WebhookSubscription,
    pub(super) listed: v1::WebhookBacklog,
    /// The position of each listed message.
    positions: Vec<Position>,
}

impl BacklogPage {
    pub(super) fn read(reader: &dyn Reader, subscription: WebhookSubscription) -> Result<BacklogPage, Error> {
        let (queue, mut after) =
            ((subscription.id.tenant.as_str(), subscription.queue), subscription.progress.until);
        let (mut listed, mut positions, mut bytes) = (v1::WebhookBacklog::default(), Vec::new(), 0);
        while let Some(queued) = log::messages(reader, queue, after, (1, 0))?.pop() {
            if positions.len() == LISTED_MESSAGES_MAX || bytes >= LISTED_BYTES_MAX {
                listed.has_more = true;
                break;
            }
            let payload = queued.message.payload();
            listed.messages.push(v1::WebhookMessage {
                id: message_id(&queued),
                published_ms: queued.received,
                topic: queued.message.topic().to_string(),
                size: payload.len() as u64,
                payload: payload.slice(..payload.len().min(LISTED_PAYLOAD_BYTES_MAX)),
            });
            positions.push(queued.position);
            (after, bytes) = (queued.position, bytes + queued.message.size());
        }
        Ok(BacklogPage { subscription, listed, positions })
    }
}

impl AdminOperations {
    /// Fails early if the message log would refuse `needed` more filter shapes.
    pub(super) async fn check_free_shapes(&self, tenant: &TenantName, needed: usize) -> Result<(), Error> {
        let check = || {
            // The wait for the subscription reports a log that is unavailable.
            let Ok(messages) = self.messages.serving() else { return Ok(()) };
            let free = log::free_shapes(&messages.reader()?, tenant.as_str())?;
            if needed <= free {
                return Ok(());
            }
            Err(Error::Precondition(format!(
                "nothing changed: tenant {tenant} has reached its limit of filter shapes ({needed} needed, {free} \
                 free); delete a webhook, a bridge or persistent subscriptions first"
            )))
        };
        repeat_for(UNSUBSCRIBE_TIMEOUT, check).await
    }

    /// Waits for the subscription of a retried request that was committed at `revision`. `created` is the revision that
    /// created the present webhook or bridge of that name. A retry never deletes it, because it may have a backlog.
    pub(super) async fn finish_subscription(
        &self,
        kind: &str,
        revision: Revision,
        created: Option<Revision>,
        check: impl Fn() -> Result<(), Error>,
    ) -> Result<Revision, Error> {
        if created.is_none_or(|created| revision < created) {
            return Err(Error::Precondition(format!(
                "the {kind} was deleted, or its creation failed; to create it again, use a new idempotency key"
            )));
        }
        let settings = query::settings(&self.state.stale_read()?)?;
        if settings.sessions == SessionStorageMode::Replicated {
            until_subscribed(settings.lease, check).await.map_err(|cause| {
                Error::Precondition(format!(
                    "the {kind}'s subscription is not in force: {cause}; retry the request"
                ))
            })?;
        }
        Ok(revision)
    }

    /// The request names a message, so repeating it discards no others. `kind` is `webhook` or `bridge`.
    pub(super) async fn skip_messages(
        &self,
        permit: AuthorizationProof<'_>,
        kind: &str,
        page: BacklogPage,
        request: &v1::SkipWebhookMessagesRequest,
    ) -> Result<v1::SkippedWebhookMessages, Error> {
        let v1::SkipWebhookMessagesRequest { tenant, name, through } = request;
        let Some(last) = page.listed.messages.iter().position(|message| message.id == *through) else {
            return Err(Error::Precondition(format!(
                "message {} is not among the oldest in the backlog; see `revoqctl {kind} backlog {name}`",
                revoq_api::shortened(through)
            )));
        };
        let count = last as u64 + 1;
        let detail = format!("{count} messages, through {through}");
        self.audit(
            permit,
            &format!("{kind}.skip"),
            (format!("{kind} {tenant}/{name}"), Some(&tenant.parse()?)),
            detail,
        )
        .await?;
        let discard = WebhookCommand::discard(page.subscription.id, page.positions[last]);
        self.propose_to_log(&LogCommand::Webhook(discard)).await?;
        Ok(v1::SkippedWebhookMessages { count })
    }

    /// Returns a client to check a destination with, if the tenant's messages may be sent at all.
    pub(super) async fn resolving_client(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
    ) -> Result<HttpClient, Error> {
        let (reader, tenant) = (self.read(permit).await?, tenant.clone());
        ensure_tenant_exists(&reader, &tenant)?;
        check_not_paused(&reader, &tenant)?;
        let client = run_blocking(move || http_client(&reader, &tenant)).await?;
        Ok(HttpClient { timeout: RESOLVE_TIMEOUT, ..client })
    }
}

pub(super) fn check_not_paused(credentials: &dyn Reader, tenant: &TenantName) -> Result<(), Error> {
    pause_reason(credentials, tenant)?.map_or(Ok(()), |reason| Err(Error::Precondition(reason.to_owned())))
}

/// Repeats `check` for as long as a new subscription may take.
pub(super) async fn until_subscribed(
    lease: Duration,
    check: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    repeat_for(lease + SUBSCRIBE_TIMEOUT, check).await
}

/// Repeats `check` until it succeeds. After the timeout, returns its last error.
async fn repeat_for(timeout: Duration, check: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => sleep(SUBSCRIBE_POLL).await,
            result => return result,
        }
    }
}

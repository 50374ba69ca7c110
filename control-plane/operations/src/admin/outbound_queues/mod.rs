//! The parts that webhooks and bridges share: a queue in the message log, and the permission to send it.

pub(super) mod details;
mod messages;

use std::time::Duration;

use revoq_credentials::{Revision, SessionStorageMode, TenantName};
use revoq_integrations::outbound::HttpClient;
use revoq_integrations::webhooks::{http_client, pause_reason};
use revoq_message_log::query::webhooks as log;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query;
use tokio::time::{Instant, sleep};

use super::{AdminOperations, ensure_tenant_exists};
use crate::access::AuthorizationProof;

pub(super) const NEEDS_LOG: &str =
    "bridges and webhooks need the message log; run `revoqctl setting set sessions replicated`";
/// How long a new subscription may take to come into force, beyond the lease of a silent broker node.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the message log may take to free the filter shapes of a deleted webhook or bridge.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
const SUBSCRIBE_POLL: Duration = Duration::from_millis(25);
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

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

    /// Returns a client to check a destination with, if the tenant's messages may be sent at all.
    pub(super) async fn resolving_client(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
    ) -> Result<HttpClient, Error> {
        let reader = self.read(permit).await?;
        let tenant = tenant.clone();
        ensure_tenant_exists(&reader, &tenant)?;
        check_not_paused(&reader, &tenant)?;
        let client = run_blocking(move || Ok(http_client(&reader, &tenant)?)).await?;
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

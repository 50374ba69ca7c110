//! Webhooks, which send messages and events to HTTP endpoints.

use revoq_api::{AdminAction, has_role};
use revoq_credentials::names::WebhookName;
use revoq_credentials::{Revision, Role, SessionStorageMode, TenantName};
use revoq_integrations::outbound::{Authorization, HttpError, parse_url};
use revoq_integrations::webhooks::{WebhookSecret, WebhookStatus};
use revoq_mqtt::TopicFilter;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::webhooks::{Webhook, WebhookOperation, WebhookOptions, WebhookStep};
use revoq_state::{Operation, query};

use super::outbound_queues::{NEEDS_LOG, details, until_subscribed};
use super::{AdminOperations, changed, ensure_tenant_exists};
use crate::access::AuthorizationProof;

pub(super) const BATCH_SIZE_DEFAULT: u32 = 500;

/// A webhook that the caller is authorized to act on.
struct WebhookTarget<'a> {
    permit: AuthorizationProof<'a>,
    tenant: TenantName,
    name: WebhookName,
}

impl WebhookTarget<'_> {
    fn operation(&self, step: WebhookStep) -> Operation {
        Operation::Webhook(WebhookOperation { tenant: self.tenant.clone(), name: self.name.clone(), step })
    }

    fn read(&self, reader: &dyn Reader) -> Result<Webhook, Error> {
        let missing =
            || Error::NotFound { what: "webhook".into(), value: format!("{}/{}", self.tenant, self.name) };
        query::webhook(reader, &self.tenant, &self.name)?.ok_or_else(missing)
    }
}

impl AdminOperations {
    /// Succeeds only once every broker node queues the matching messages.
    pub(super) async fn create_webhook(
        &self,
        request: v1::CreateWebhookRequest,
    ) -> Result<v1::WebhookChange, Error> {
        let v1::CreateWebhookRequest { tenant, name, filter, url, secret, batch_size, authorization } =
            request;
        let target = self.webhook_target(AdminAction::CreateWebhook, &tenant, &name)?;
        check_filter(&filter)?;
        let reader = self.read(target.permit).await?;
        let exists = target.read(&reader).is_ok();
        let settings = query::settings(&reader)?;
        drop(reader);
        if settings.sessions != SessionStorageMode::Replicated {
            return Err(Error::Precondition(NEEDS_LOG.to_owned()));
        }
        self.check_free_shapes(&target.tenant, usize::from(!exists)).await?;
        let rotate_secret = secret.is_none();
        let batch_size = batch_size.or(Some(BATCH_SIZE_DEFAULT));
        let fields = v1::UpdateWebhookRequest {
            tenant,
            name,
            url: Some(url),
            secret,
            rotate_secret,
            batch_size,
            authorization,
        };
        let change =
            self.store_webhook(&target, fields, |options| WebhookStep::Create(filter, options)).await?;
        let check = || self.check_subscribed(&target, change.revision);
        if let Err(cause) = until_subscribed(settings.lease, check).await {
            self.change(target.permit, target.operation(WebhookStep::Delete)).await?;
            return Err(Error::Precondition(format!("the webhook was not created: {cause}")));
        }
        Ok(change)
    }

    /// Finishes the retry of a request that has created a webhook at `revision`.
    pub(super) async fn finish_webhook(
        &self,
        request: v1::WebhookName,
        revision: Revision,
    ) -> Result<Revision, Error> {
        let target = self.webhook_target(AdminAction::CreateWebhook, &request.tenant, &request.name)?;
        let stored = query::webhook(&self.read(target.permit).await?, &target.tenant, &target.name)?;
        let check = || self.check_subscribed(&target, revision.0);
        self.finish_subscription("webhook", revision, stored.map(|webhook| webhook.id), check).await
    }

    pub(super) async fn update_webhook(
        &self,
        request: v1::UpdateWebhookRequest,
    ) -> Result<v1::WebhookChange, Error> {
        let target = self.webhook_target(AdminAction::UpdateWebhook, &request.tenant, &request.name)?;
        self.store_webhook(&target, request, WebhookStep::Update).await
    }

    pub(super) async fn delete_webhook(&self, request: v1::WebhookName) -> Result<v1::ChangeResponse, Error> {
        let target = self.webhook_target(AdminAction::DeleteWebhook, &request.tenant, &request.name)?;
        self.change(target.permit, target.operation(WebhookStep::Delete)).await.map(changed)
    }

    pub(super) async fn show_webhook(&self, request: v1::WebhookName) -> Result<v1::Webhook, Error> {
        let target = self.webhook_target(AdminAction::ShowWebhook, &request.tenant, &request.name)?;
        let webhook = target.read(&self.read(target.permit).await?)?;
        Ok(self.describe_webhooks(target.permit, vec![webhook]).await?.remove(0))
    }

    pub(super) async fn list_webhooks(
        &self,
        request: v1::ListWebhooksRequest,
    ) -> Result<v1::ListWebhooksResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.permit_in(AdminAction::ListWebhooks, &tenant)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let stored = query::webhooks(&reader, Some(&tenant))?;
        let webhooks =
            if stored.is_empty() { Vec::new() } else { self.describe_webhooks(permit, stored).await? };
        Ok(v1::ListWebhooksResponse { webhooks, revision: reader.applied() })
    }

    fn webhook_target(
        &self,
        action: AdminAction,
        tenant: &str,
        name: &str,
    ) -> Result<WebhookTarget<'_>, Error> {
        let tenant = parse("tenant", tenant)?;
        let name = parse("name", name)?;
        Ok(WebhookTarget { permit: self.permit_in(action, &tenant)?, tenant, name })
    }

    async fn store_webhook(
        &self,
        target: &WebhookTarget<'_>,
        request: v1::UpdateWebhookRequest,
        step: impl FnOnce(WebhookOptions) -> WebhookStep,
    ) -> Result<v1::WebhookChange, Error> {
        let v1::UpdateWebhookRequest { url, secret, rotate_secret, batch_size, authorization, .. } = request;
        let url = url.map(|url| parse_url(&url).map(String::from)).transpose();
        let url = url.map_err(|error| Error::invalid("url", "(hidden)", error.to_string()))?;
        let secret = match (secret, rotate_secret) {
            (Some(_), true) => {
                return Err(Error::invalid("rotate_secret", "true", "omit it, or omit `secret`"));
            }
            (Some(text), false) => Some(WebhookSecret::parse(&text)?),
            (None, _) => rotate_secret.then(WebhookSecret::generate).transpose()?,
        };
        let mut warnings = Vec::new();
        if let Some(url) = &url {
            warnings.extend(self.check_destination(target, url).await?);
        }
        let text = secret.as_ref().filter(|_| rotate_secret).map_or_default(WebhookSecret::text);
        let mut options = WebhookOptions { url, batch_size, ..WebhookOptions::default() };
        options.sealed_authorization = match authorization.as_deref() {
            None => None,
            Some("") => Some(Vec::new().into()),
            Some(header) => {
                let url = match &options.url {
                    Some(url) => url.clone(),
                    None => target.read(&self.read(target.permit).await?)?.url,
                };
                warnings.extend(Authorization::plaintext_warning(&url));
                Some(Authorization::seal(self.key_encryption_key.as_ref(), header)?.into())
            }
        };
        if let Some(secret) = secret {
            options.sealed_secret = Some(self.seal_webhook_secret(target, secret).await?.into());
        }
        let outcome = self.change_idempotently(target.permit, target.operation(step(options))).await?;
        Ok(v1::WebhookChange { revision: outcome.revision.0, secret: text, warnings })
    }

    async fn seal_webhook_secret(
        &self,
        target: &WebhookTarget<'_>,
        new: WebhookSecret,
    ) -> Result<Vec<u8>, Error> {
        let stored = query::webhook(&self.read(target.permit).await?, &target.tenant, &target.name)?;
        let seal = self.key_encryption_key.as_ref();
        match stored.and_then(|stored| WebhookSecret::open(seal, &stored.sealed_secret).ok()) {
            Some(old) => Ok(new.replacing(old, self.now()).seal(seal)?),
            None => Ok(new.seal(seal)?),
        }
    }

    /// Checks that the tenant's messages may be sent to a URL. Returns a warning if its host is unknown.
    async fn check_destination(
        &self,
        target: &WebhookTarget<'_>,
        url: &str,
    ) -> Result<Option<String>, Error> {
        let client = self.resolving_client(target.permit, &target.tenant).await?;
        let limit = client.timeout;
        match tokio::time::timeout(limit, client.endpoint(url))
            .await
            .unwrap_or(Err(HttpError::Timeout(limit)))
        {
            Ok(_) => Ok(None),
            Err(error @ HttpError::NotAllowed(_)) => Err(Error::Precondition(error.to_string())),
            Err(error) => Ok(Some(format!("messages are queued until the URL can be reached: {error}"))),
        }
    }

    fn check_subscribed(&self, target: &WebhookTarget<'_>, id: u64) -> Result<(), Error> {
        let credentials = self.state.stale_read()?;
        let messages = self.messages.serving()?.reader()?;
        let webhook = target.read(&credentials)?;
        let status = WebhookStatus::read(&credentials, &messages, &webhook)?;
        // The local state may still have an earlier webhook of the same name.
        let is_subscribed = webhook.id.0 >= id && status.is_confirmed;
        if is_subscribed { Ok(()) } else { Err(Error::Precondition(status.reason.to_owned())) }
    }

    async fn describe_webhooks(
        &self,
        permit: AuthorizationProof<'_>,
        webhooks: Vec<Webhook>,
    ) -> Result<Vec<v1::Webhook>, Error> {
        let states = self.read_messages(permit, NEEDS_LOG).await?;
        let shows_path = has_role(permit.caller(), Role::Administrator);
        let describe = move |webhook: Webhook| -> Result<v1::Webhook, Error> {
            let status = WebhookStatus::read(&states.credentials, &states.messages, &webhook)?;
            let url = if shows_path { webhook.url.clone() } else { webhook.origin().to_owned() };
            let set_aside =
                details::set_aside(&states.messages, &webhook.tenant, status.subscription.as_ref())?;
            Ok(to_wire(Webhook { url, ..webhook }, status, set_aside))
        };
        run_blocking(move || webhooks.into_iter().map(describe).collect()).await
    }
}

/// Refuses a filter for which the message log would never queue a message.
pub(super) fn check_filter(text: &str) -> Result<(), Error> {
    let filter =
        text.parse::<TopicFilter>().map_err(|error| Error::invalid("filter", text, error.to_string()))?;
    if filter.is_shared() {
        return Err(Error::invalid("filter", text, "remove the prefix of the shared subscription"));
    }
    if text.starts_with("$SYS/") || text.starts_with("$revoq/certificate/") {
        return Err(Error::invalid("filter", text, "these topics are not queued; use other topics"));
    }
    Ok(())
}

fn to_wire(webhook: Webhook, status: WebhookStatus, set_aside: details::SetAsideCounts) -> v1::Webhook {
    let WebhookStatus { state, reason, subscription, backlog, .. } = status;
    let progress = subscription.map_or_default(|subscription| subscription.progress);
    let (last_error_ms, last_error) = progress.last_error.unwrap_or_default();
    v1::Webhook {
        tenant: webhook.tenant.to_string(),
        name: webhook.name.to_string(),
        filter: webhook.filter,
        url: webhook.url,
        batch_size: webhook.batch_size,
        has_authorization: webhook.sealed_authorization.is_some(),
        set_aside: set_aside.messages,
        set_aside_evicted: set_aside.evicted,
        state: state.name().to_owned(),
        reason: reason.to_owned(),
        backlog: backlog.messages,
        backlog_bytes: backlog.bytes,
        oldest_ms: backlog.oldest.unwrap_or(0),
        delivered: progress.delivered,
        skipped: progress.skipped,
        dropped: backlog.dropped,
        rejected: backlog.rejected,
        last_delivery_ms: progress.delivered_at.unwrap_or(0),
        last_error,
        last_error_ms,
        failing_since_ms: progress.failing_since.unwrap_or(0),
        next_attempt_ms: progress.retry_at.unwrap_or(0),
    }
}

//! Webhooks.

use std::time::Duration;

use revoq_api::view::plural;
use revoq_credentials::names::WebhookName;
use revoq_credentials::{SessionStorageMode, TenantName};
use revoq_integrations::outbound::{Authorization, parse_url};
use revoq_integrations::webhooks::WebhookSecret;
use revoq_pki::Seal as _;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::ReadError;
use revoq_state::webhooks::{Webhook, WebhookOperation, WebhookOptions, WebhookStep};
use revoq_state::{Operation, query};
use tokio::time::{Instant, sleep};

use super::export::TenantExport;
use super::rehearsal::{Commit, Compared, Difference, Obstacle, Rehearsal, Target};
use crate::admin::AdminOperations;
use crate::admin::outbound_queues::{NEEDS_LOG, check_not_paused};
use crate::admin::webhooks::{BATCH_SIZE_DEFAULT, check_filter};

/// How long the removal of a webhook waits for its queue.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
const DELIVERY_POLL: Duration = Duration::from_millis(50);

pub(super) fn export(export: &mut TenantExport<'_>) -> Result<(), ReadError> {
    for webhook in query::webhooks(export.reader, Some(export.tenant))? {
        export.add(webhook.name.as_str(), describe(&webhook), None);
    }
    Ok(())
}

impl AdminOperations {
    pub(super) async fn compare_webhook<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        declared: v1::CreateAuthorizedWebhookRequest,
    ) -> Compared<'a> {
        let tenant = &target.tenant;
        let name: WebhookName = parse("name", &target.name)?;
        let operation =
            |step| Operation::Webhook(WebhookOperation { tenant: tenant.clone(), name: name.clone(), step });
        let stored = query::webhook(rehearsal, tenant, &name)?;
        let before = stored.as_ref().map(describe);
        let stored = stored.as_ref();
        if target.remove {
            if stored.is_none() {
                return Ok(None);
            }
            self.check_delivered(target).await?;
            return Ok(Some(Difference::new(
                before,
                None,
                rehearsal.propose(vec![operation(WebhookStep::Delete)])?,
            )));
        }
        let request = declared.webhook.unwrap_or_default();
        let request =
            v1::CreateWebhookRequest { tenant: tenant.to_string(), name: name.to_string(), ..request };
        check_fixed_fields(stored, &request)?;
        let url =
            parse_url(&request.url).map_err(|error| Error::invalid("url", "(hidden)", error.to_string()))?;
        let authorization =
            declared.authorization.or(request.authorization.clone()).or(rehearsal.prune.then(String::new));
        let options = self.changed_options(stored, url.as_str(), &request, authorization.as_deref())?;
        if options == WebhookOptions::default() {
            return Ok(None);
        }
        if options.url.is_some() {
            check_destination(rehearsal, tenant, url.host_str().unwrap_or_default()).await?;
        }
        let header = options.sealed_authorization.as_deref();
        let is_same_header =
            self.is_same_secret(header, stored.and_then(|old| old.sealed_authorization.as_deref()));
        let mut secrets = Vec::from_iter(options.sealed_secret.as_ref().map(|_| "secret"));
        secrets.extend((header.is_some() && !is_same_header).then_some("authorization"));
        let commit = self.webhook_commit(stored.is_none(), &options, request.clone(), authorization);
        rehearsal.perform(&operation(match stored {
            None => WebhookStep::Create(request.filter, options),
            Some(_) => WebhookStep::Update(options),
        }))?;
        let after = query::webhook(rehearsal, tenant, &name)?.as_ref().map(describe);
        Ok(Some(Difference { before, after, secrets, commit }))
    }

    /// Whether two sealed values, or their absence, are the same.
    pub(super) fn is_same_secret(&self, one: Option<&Vec<u8>>, other: Option<&Vec<u8>>) -> bool {
        let open = |sealed: Option<&Vec<u8>>| sealed.map(|sealed| self.key_encryption_key.open(sealed).ok());
        open(one) == open(other)
    }

    /// Returns the options that differ from the stored ones.
    fn changed_options(
        &self,
        stored: Option<&Webhook>,
        url: &str,
        request: &v1::CreateWebhookRequest,
        authorization: Option<&str>,
    ) -> Result<WebhookOptions, Error> {
        let seal = self.key_encryption_key.as_ref();
        let batch_size = request.batch_size.unwrap_or(BATCH_SIZE_DEFAULT);
        let mut options = WebhookOptions {
            url: stored.is_none_or(|old| old.url != url).then(|| url.to_owned()),
            batch_size: stored.is_none_or(|old| old.batch_size != batch_size).then_some(batch_size),
            ..WebhookOptions::default()
        };
        if let Some(secret) = request.secret.as_deref().map(WebhookSecret::parse).transpose()? {
            let old = stored.and_then(|old| WebhookSecret::open(seal, &old.sealed_secret).ok());
            if old.is_none_or(|old| old.text() != secret.text()) {
                options.sealed_secret = Some(secret.seal(seal)?.into());
            }
        }
        let old = stored.and_then(|old| old.sealed_authorization.as_deref());
        options.sealed_authorization = match authorization {
            None => None,
            Some("") => old.map(|_| Vec::new().into()),
            Some(header) => {
                // A stored header never follows the URL to another origin.
                let sealed = Authorization::seal(seal, header)?;
                (options.url.is_some() || !self.is_same_secret(old, Some(&sealed))).then(|| sealed.into())
            }
        };
        Ok(options)
    }

    fn webhook_commit(
        &self,
        is_new: bool,
        options: &WebhookOptions,
        request: v1::CreateWebhookRequest,
        authorization: Option<String>,
    ) -> Commit<'_> {
        let authorization = authorization.filter(|_| options.sealed_authorization.is_some());
        let update = v1::UpdateWebhookRequest {
            tenant: request.tenant.clone(),
            name: request.name.clone(),
            url: options.url.clone(),
            secret: request.secret.clone().filter(|_| options.sealed_secret.is_some()),
            rotate_secret: false,
            batch_size: options.batch_size,
            authorization: authorization.clone(),
        };
        Commit::Call(Box::pin(async move {
            let done = if is_new {
                self.create_webhook(v1::CreateWebhookRequest { authorization, ..request }).await?
            } else {
                self.update_webhook(update).await?
            };
            Ok(v1::ChangeResponse { revision: done.revision, warnings: done.warnings })
        }))
    }

    /// Waits briefly for the messages that are queued now. Under traffic, there are always later ones, which the file
    /// sends to a successor or nowhere.
    async fn check_delivered(&self, target: &Target<'_>) -> Result<(), Obstacle> {
        let name = v1::WebhookName { tenant: target.tenant.to_string(), name: target.name.clone() };
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let mut webhook = self.show_webhook(name.clone()).await?;
        let awaited = processed(&webhook) + webhook.backlog;
        let mut backlog = webhook.backlog;
        while backlog > 0 && webhook.state == "active" && Instant::now() < deadline {
            sleep(DELIVERY_POLL).await;
            webhook = self.show_webhook(name.clone()).await?;
            backlog = webhook.backlog.min(awaited.saturating_sub(processed(&webhook)));
        }
        match backlog + webhook.set_aside {
            0 => Ok(()),
            count => Err(Obstacle::Withheld(format!(
                "it has not delivered {}; to discard them, run `revoqctl webhook delete`",
                plural(count, "message")
            ))),
        }
    }
}

/// The number of messages that have left the queue.
fn processed(webhook: &v1::Webhook) -> u64 {
    webhook.delivered + webhook.skipped + webhook.dropped
}

/// Checks that a new webhook or bridge, or one with a new address, may send the tenant's messages to a host.
pub(super) async fn check_destination(
    rehearsal: &mut Rehearsal,
    tenant: &TenantName,
    host: &str,
) -> Result<(), Error> {
    if query::settings(rehearsal)?.sessions != SessionStorageMode::Replicated {
        return Err(Error::Precondition(NEEDS_LOG.to_owned()));
    }
    check_not_paused(rehearsal, tenant)?;
    rehearsal.check_host("url", host).await.map(|_| ())
}

fn check_fixed_fields(stored: Option<&Webhook>, request: &v1::CreateWebhookRequest) -> Result<(), Error> {
    match stored {
        Some(stored) if stored.filter != request.filter => {
            let remedy = "a webhook keeps its filter; declare the new one under another name";
            Err(Error::invalid("filter", &request.filter, remedy))
        }
        Some(_) => Ok(()),
        None if request.secret.is_none() => {
            Err(Error::Precondition("a new webhook needs `secret`".to_owned()))
        }
        None => check_filter(&request.filter),
    }
}

fn describe(webhook: &Webhook) -> Object {
    Object::Webhook(v1::CreateAuthorizedWebhookRequest {
        webhook: Some(v1::CreateWebhookRequest {
            filter: webhook.filter.clone(),
            url: webhook.url.clone(),
            secret: Some(String::new()),
            batch_size: Some(webhook.batch_size).filter(|size| *size != BATCH_SIZE_DEFAULT),
            ..Default::default()
        }),
        authorization: webhook.sealed_authorization.as_ref().map(|_| String::new()),
    })
}

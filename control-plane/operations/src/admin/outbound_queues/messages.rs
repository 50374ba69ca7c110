//! Lists, skips, resends and discards the messages of a bridge or a webhook.

use revoq_api::{AdminAction, shortened};
use revoq_credentials::TenantName;
use revoq_credentials::names::{BridgeName, WebhookName};
use revoq_integrations::webhooks::{NOT_SUBSCRIBED, message_id};
use revoq_message_log::query::MessageLimits;
use revoq_message_log::query::webhooks::{self as log, WebhookMessage};
use revoq_message_log::set_aside::{SET_ASIDE_BATCH_MAX, SetAsideRemoval};
use revoq_message_log::webhook::{WebhookCommand, WebhookId, WebhookSubscription};
use revoq_message_log::{LogCommand, Position, QueueRef};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::bridges::{Bridge, BridgeOperation, BridgeStep};
use revoq_state::webhooks::{WebhookOperation, WebhookOptions, WebhookStep};
use revoq_state::{Operation, query};

use super::{NEEDS_LOG, check_not_paused};
use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

/// The limits of a list. The last message may exceed the limit in bytes.
const LISTED_MESSAGES_MAX: usize = 500;
const LISTED_BYTES_MAX: usize = 2 * 1024 * 1024;
const LISTED_PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone)]
enum Owner {
    Bridge(BridgeName),
    Webhook(WebhookName),
}

impl Owner {
    fn bridge(name: &str) -> Result<Owner, Error> {
        Ok(Owner::Bridge(parse("name", name)?))
    }

    fn webhook(name: &str) -> Result<Owner, Error> {
        Ok(Owner::Webhook(parse("name", name)?))
    }

    fn either(bridge: &str, webhook: &str) -> Result<Owner, Error> {
        match (bridge.is_empty(), webhook.is_empty()) {
            (false, true) => Ok(Owner::Bridge(parse("bridge", bridge)?)),
            (true, false) => Ok(Owner::Webhook(parse("webhook", webhook)?)),
            _ => Err(Error::invalid("bridge", bridge, "give either a bridge or a webhook")),
        }
    }

    fn kind_and_name(&self) -> (&'static str, &str) {
        match self {
            Owner::Bridge(name) => ("bridge", name.as_str()),
            Owner::Webhook(name) => ("webhook", name.as_str()),
        }
    }
}

/// A queue that the caller is authorized to act on.
struct QueueTarget<'a> {
    permit: AuthorizationProof<'a>,
    tenant: TenantName,
    owner: Owner,
}

impl QueueTarget<'_> {
    fn missing(&self) -> Error {
        let (what, name) = self.owner.kind_and_name();
        Error::NotFound { what: what.into(), value: format!("{}/{name}", self.tenant) }
    }

    fn subject(&self) -> String {
        let (kind, name) = self.owner.kind_and_name();
        format!("{kind} {}/{name}", self.tenant)
    }
}

/// Messages with their positions and the reasons for their refusal, and whether more follow.
type Listed = (Vec<(Position, v1::WebhookMessage, String)>, bool);

impl AdminOperations {
    pub(in crate::admin) async fn list_bridge_backlog(
        &self,
        v1::BridgeName { tenant, name }: v1::BridgeName,
    ) -> Result<v1::WebhookBacklog, Error> {
        let action = AdminAction::ListBridgeBacklog;
        let owner = Owner::bridge(&name)?;
        self.list_backlog(&self.queue_target(action, &tenant, owner)?).await
    }

    pub(in crate::admin) async fn list_webhook_backlog(
        &self,
        v1::WebhookName { tenant, name }: v1::WebhookName,
    ) -> Result<v1::WebhookBacklog, Error> {
        let action = AdminAction::ListWebhookBacklog;
        let owner = Owner::webhook(&name)?;
        self.list_backlog(&self.queue_target(action, &tenant, owner)?).await
    }

    pub(in crate::admin) async fn skip_bridge_messages(
        &self,
        v1::SkipWebhookMessagesRequest { tenant, name, through }: v1::SkipWebhookMessagesRequest,
    ) -> Result<v1::SkippedWebhookMessages, Error> {
        let action = AdminAction::SkipBridgeMessages;
        let owner = Owner::bridge(&name)?;
        self.skip_messages(&self.queue_target(action, &tenant, owner)?, &through).await
    }

    pub(in crate::admin) async fn skip_webhook_messages(
        &self,
        v1::SkipWebhookMessagesRequest { tenant, name, through }: v1::SkipWebhookMessagesRequest,
    ) -> Result<v1::SkippedWebhookMessages, Error> {
        let action = AdminAction::SkipWebhookMessages;
        let owner = Owner::webhook(&name)?;
        self.skip_messages(&self.queue_target(action, &tenant, owner)?, &through).await
    }

    pub(in crate::admin) async fn list_set_aside(
        &self,
        v1::ListSetAsideRequest { tenant, bridge, webhook, after }: v1::ListSetAsideRequest,
    ) -> Result<v1::SetAsideMessages, Error> {
        let owner = Owner::either(&bridge, &webhook)?;
        let target = self.queue_target(AdminAction::ListSetAside, &tenant, owner)?;
        let after = if after.is_empty() { Position::START } else { parse_id("after", &after)? };
        let read = move |reader: &dyn Reader, WebhookSubscription { id, queue, .. }: &WebhookSubscription| {
            let next = |after: Position| Position(after.0.saturating_add(1));
            list(after, &|after| {
                log::next_set_aside(reader, QueueRef { tenant: &id.tenant, number: *queue }, next(after))
            })
        };
        let (_, (listed, has_more)) = self.read_queue(&target, read).await?;
        let to_wire = |(_, message, reason)| v1::SetAsideMessage { message: Some(message), reason };
        Ok(v1::SetAsideMessages { messages: listed.into_iter().map(to_wire).collect(), has_more })
    }

    pub(in crate::admin) async fn resend_set_aside(
        &self,
        request: v1::SetAsideSelection,
    ) -> Result<v1::SetAsideChange, Error> {
        self.remove_set_aside(AdminAction::ResendSetAside, request).await
    }

    pub(in crate::admin) async fn discard_set_aside(
        &self,
        request: v1::SetAsideSelection,
    ) -> Result<v1::SetAsideChange, Error> {
        self.remove_set_aside(AdminAction::DiscardSetAside, request).await
    }

    /// A message that is refused again has a later position, so it is not selected twice.
    async fn remove_set_aside(
        &self,
        action: AdminAction,
        v1::SetAsideSelection { tenant, bridge, webhook, id, all }: v1::SetAsideSelection,
    ) -> Result<v1::SetAsideChange, Error> {
        let target = self.queue_target(action, &tenant, Owner::either(&bridge, &webhook)?)?;
        if all != id.is_empty() {
            return Err(Error::invalid("id", &id, "give either the ID of a message or `all`"));
        }
        let position = (!all).then(|| parse_id("id", &id)).transpose()?;
        let wanted = id.clone();
        let select = move |reader: &dyn Reader,
                           WebhookSubscription { id, queue, .. }: &WebhookSubscription| {
            let Some(position) = position else {
                let totals = log::set_aside_totals(reader, QueueRef { tenant: &id.tenant, number: *queue })?;
                return Ok(Some((totals.messages, totals.first, totals.last)));
            };
            let next =
                log::next_set_aside(reader, QueueRef { tenant: &id.tenant, number: *queue }, position)?;
            Ok(next.filter(|(found, _)| message_id(found) == wanted).map(|_| (1, position, position)))
        };
        let (queue, selected) = self.read_queue(&target, select).await?;
        let (count, first, last) = selected
            .ok_or_else(|| Error::NotFound { what: "set-aside message".into(), value: id.clone() })?;
        let resends = action == AdminAction::ResendSetAside;
        let detail = if all { format!("all {count} messages") } else { format!("message {id}") };
        let audited = if resends { "set-aside.resend" } else { "set-aside.discard" };
        let exempt = self.without_change_rate();
        let auditor = if resends || count == 0 { self } else { &exempt };
        auditor.audit(target.permit, audited, target.subject(), Some(&target.tenant), detail).await?;
        let command = LogCommand::Webhook(WebhookCommand::RemoveSetAside(
            queue,
            SetAsideRemoval { first, last, resends },
        ));
        for _ in 0..count.div_ceil(SET_ASIDE_BATCH_MAX as u64) {
            self.propose_to_log(&command).await?;
        }
        Ok(v1::SetAsideChange { count })
    }

    async fn list_backlog(&self, target: &QueueTarget<'_>) -> Result<v1::WebhookBacklog, Error> {
        let (_, (listed, has_more)) = self.read_queue(target, read_backlog).await?;
        Ok(v1::WebhookBacklog {
            messages: listed.into_iter().map(|(_, message, _)| message).collect(),
            has_more,
        })
    }

    /// The request names a message, so repeating it discards no others.
    async fn skip_messages(
        &self,
        target: &QueueTarget<'_>,
        through: &str,
    ) -> Result<v1::SkippedWebhookMessages, Error> {
        let (id, (listed, _)) = self.read_queue(target, read_backlog).await?;
        let (kind, name) = target.owner.kind_and_name();
        let Some(last) = listed.iter().position(|(_, message, _)| message.id == through) else {
            return Err(Error::Precondition(format!(
                "message {} is not among the oldest in the backlog; see `revoqctl {kind} backlog {name}`",
                shortened(through)
            )));
        };
        let count = last as u64 + 1;
        let detail = format!("{count} messages, through {through}");
        let exempt = self.without_change_rate();
        exempt
            .audit(target.permit, &format!("{kind}.skip"), target.subject(), Some(&target.tenant), detail)
            .await?;
        self.propose_to_log(&LogCommand::Webhook(WebhookCommand::discard(id, listed[last].0))).await?;
        // An update makes the sender read its queue again at once.
        let tenant = target.tenant.clone();
        let update = match target.owner.clone() {
            Owner::Webhook(name) => {
                let step = WebhookStep::Update(WebhookOptions::default());
                Operation::Webhook(WebhookOperation { tenant, name, step })
            }
            Owner::Bridge(name) => {
                let stored = query::bridge(&self.read(target.permit).await?, &tenant, &name)?;
                let Bridge { config, revision, .. } = stored.ok_or_else(|| target.missing())?;
                let step = BridgeStep::Update(config.into(), None, revision);
                Operation::Bridge(BridgeOperation { tenant, name, step })
            }
        };
        exempt.change(target.permit, update).await?;
        Ok(v1::SkippedWebhookMessages { count })
    }

    fn queue_target(
        &self,
        action: AdminAction,
        tenant: &str,
        owner: Owner,
    ) -> Result<QueueTarget<'_>, Error> {
        let tenant = parse("tenant", tenant)?;
        Ok(QueueTarget { permit: self.permit_in(action, &tenant)?, tenant, owner })
    }

    /// Runs a query on the message log, if administrators have access to the tenant's messages.
    async fn read_queue<T: Send + 'static>(
        &self,
        target: &QueueTarget<'_>,
        read: impl FnOnce(&dyn Reader, &WebhookSubscription) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<(WebhookId, T), Error> {
        let reader = self.read(target.permit).await?;
        let tenant = &target.tenant;
        let created = match &target.owner {
            Owner::Bridge(name) => query::bridge(&reader, tenant, name)?.map(|bridge| bridge.id),
            Owner::Webhook(name) => query::webhook(&reader, tenant, name)?.map(|webhook| webhook.id),
        };
        drop(reader);
        let id =
            WebhookId { tenant: tenant.to_string(), revision: created.ok_or_else(|| target.missing())?.0 };
        let states = self.read_messages(target.permit, NEEDS_LOG).await?;
        check_not_paused(&states.credentials, tenant)?;
        run_blocking(move || {
            let subscription = log::subscription(&states.messages, &id)?;
            let subscription = subscription.ok_or_else(|| Error::Precondition(NOT_SUBSCRIBED.to_owned()))?;
            Ok((id, read(&states.messages, &subscription)?))
        })
        .await
    }
}

fn parse_id(field: &'static str, id: &str) -> Result<Position, Error> {
    log::position_of(id).ok_or_else(|| Error::invalid(field, id, "give the ID of a listed message"))
}

fn read_backlog(reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<Listed, ReadError> {
    let queue = subscription.queue_ref();
    let limits = MessageLimits { messages_max: 1, bytes_max: 0 };
    let next = |after| Ok(log::messages(reader, queue, after, limits)?.pop().map(|one| (one, String::new())));
    list(subscription.progress.until, &next)
}

/// Returns the message after a position, and the reason for its refusal.
type NextMessage<'a> = &'a dyn Fn(Position) -> Result<Option<(WebhookMessage, String)>, ReadError>;

fn list(mut after: Position, next: NextMessage<'_>) -> Result<Listed, ReadError> {
    let mut listed = Vec::new();
    let mut bytes = 0;
    while let Some((stored, reason)) = next(after)? {
        if listed.len() == LISTED_MESSAGES_MAX || bytes >= LISTED_BYTES_MAX {
            return Ok((listed, true));
        }
        let payload = stored.message.payload();
        let message = v1::WebhookMessage {
            id: message_id(&stored),
            published_ms: stored.received,
            topic: stored.message.topic().to_string(),
            size: payload.len() as u64,
            payload: payload.slice(..payload.len().min(LISTED_PAYLOAD_BYTES_MAX)),
        };
        after = stored.position;
        bytes += stored.message.size() + reason.len();
        listed.push((stored.position, message, reason));
    }
    Ok((listed, false))
}

//! The configuration of webhooks. Their queues and their progress are in the message log.

use minicbor::{Decode, Encode};

use crate::ids::{Millis, Revision};
use crate::names::{TenantName, WebhookName};

/// The maximum number of webhooks in a cluster.
pub const WEBHOOKS_MAX: u64 = 512;
/// The maximum number of webhooks in a tenant.
pub const WEBHOOKS_PER_TENANT_MAX: u64 = 16;
/// The maximum length of a webhook's topic filter.
pub const WEBHOOK_FILTER_BYTES_MAX: usize = 1024;
/// The maximum number of messages in one request.
pub const WEBHOOK_BATCH_MAX: u32 = 1000;

/// Sends the messages that match a topic filter to an HTTP endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Webhook {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The name, which can be reused after a deletion.
    #[n(1)]
    pub name: WebhookName,
    /// The revision that created the webhook. It identifies the subscription in the message log.
    #[n(2)]
    pub id: Revision,
    /// The topic filter, which never changes.
    #[n(3)]
    pub filter: String,
    /// The normalized URL.
    #[n(4)]
    pub url: String,
    /// The signing key, sealed with the key-encryption key.
    #[cbor(n(5), with = "minicbor::bytes")]
    pub sealed_secret: Vec<u8>,
    /// The maximum number of messages in one request.
    #[n(6)]
    pub batch_size: u32,
    /// When the webhook was created or last updated.
    #[n(7)]
    pub changed: Millis,
}

impl Webhook {
    /// The scheme, host and port of the URL. Its path and query may contain a token.
    pub fn origin(&self) -> &str {
        self.url.match_indices('/').nth(2).map_or(self.url.as_str(), |(path, _)| &self.url[..path])
    }
}

/// A change to one webhook.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct WebhookOperation {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The webhook.
    #[n(1)]
    pub name: WebhookName,
    /// The change.
    #[n(2)]
    pub step: WebhookStep,
}

/// See [`WebhookOperation`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum WebhookStep {
    /// Creates a webhook for a topic filter. Every option must be present.
    #[n(0)]
    Create(#[n(0)] String, #[n(1)] WebhookOptions),
    /// Replaces the options that are present.
    #[n(1)]
    Update(#[n(0)] WebhookOptions),
    /// Deletes the webhook.
    #[n(2)]
    Delete,
}

/// The fields of a [`Webhook`] that can change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct WebhookOptions {
    /// See [`Webhook::url`].
    #[n(0)]
    pub url: Option<String>,
    /// See [`Webhook::sealed_secret`].
    #[n(1)]
    pub sealed_secret: Option<minicbor::bytes::ByteVec>,
    /// See [`Webhook::batch_size`].
    #[n(2)]
    pub batch_size: Option<u32>,
}

impl WebhookOperation {
    pub(crate) fn action(&self) -> &'static str {
        match self.step {
            WebhookStep::Create(..) => "webhook.create",
            WebhookStep::Update(_) => "webhook.update",
            WebhookStep::Delete => "webhook.delete",
        }
    }

    pub(crate) fn subject(&self) -> String {
        format!("webhook {}/{}", self.tenant, self.name)
    }

    /// The other steps contain secrets.
    pub(crate) fn is_replayable(&self) -> bool {
        self.step == WebhookStep::Delete
    }
}

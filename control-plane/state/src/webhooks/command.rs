//! The commands that change a webhook.

use minicbor::{Decode, Encode};
use revoq_credentials::TenantName;
use revoq_credentials::names::WebhookName;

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
    /// Creates a webhook for a topic filter. Only the `Authorization` header may be absent.
    #[n(0)]
    Create(#[n(0)] String, #[n(1)] WebhookOptions),
    /// Replaces the options that are present.
    #[n(1)]
    Update(#[n(0)] WebhookOptions),
    /// Deletes the webhook.
    #[n(2)]
    Delete,
}

/// The fields of a [`Webhook`](crate::webhooks::Webhook) that can change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct WebhookOptions {
    /// See [`Webhook::url`](crate::webhooks::Webhook::url).
    #[n(0)]
    pub url: Option<String>,
    /// See [`Webhook::sealed_secret`](crate::webhooks::Webhook::sealed_secret).
    #[n(1)]
    pub sealed_secret: Option<minicbor::bytes::ByteVec>,
    /// See [`Webhook::batch_size`](crate::webhooks::Webhook::batch_size).
    #[n(2)]
    pub batch_size: Option<u32>,
    /// See [`Webhook::sealed_authorization`](crate::webhooks::Webhook::sealed_authorization). Empty to remove it.
    #[n(3)]
    pub sealed_authorization: Option<minicbor::bytes::ByteVec>,
}

impl WebhookOperation {
    pub(crate) fn subject(&self) -> String {
        format!("webhook {}/{}", self.tenant, self.name)
    }
}

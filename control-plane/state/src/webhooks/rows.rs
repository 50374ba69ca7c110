//! Stored rows for webhooks.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use revoq_credentials::names::WebhookName;
use revoq_credentials::{Millis, Revision, TenantName};

use crate::origin;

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
    /// The `Authorization` header for the URL's [origin](crate::origin), sealed with the key-encryption key.
    #[n(8)]
    pub sealed_authorization: Option<ByteVec>,
}

impl Webhook {
    /// The scheme, host and port of the URL. Its path and query may contain a token.
    pub fn origin(&self) -> &str {
        origin::of(&self.url)
    }
}

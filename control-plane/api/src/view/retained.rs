//! Retained messages.
use base64::prelude::{BASE64_STANDARD, Engine as _};
use revoq_proto::v1;
use serde::{Serialize, Serializer};
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, from_wire, non_empty, plural, time_span};

/// The maximum number of payload bytes that a table shows.
pub const PAYLOAD_BYTES_SHOWN: u32 = 48;

/// The retained message of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RetainedMessage {
    /// The tenant.
    pub tenant: String,
    /// The topic.
    pub topic: String,
    /// The QoS with which it was published.
    pub qos: u32,
    /// The payload size in bytes.
    pub size: u64,
    /// When it was published.
    pub published: Timestamp,
    /// The payload: complete and in base64 when serialized, possibly truncated for text output.
    #[serde(serialize_with = "base64")]
    #[schema(value_type = String)]
    pub payload: Vec<u8>,
    /// The payload is empty because the setting `message_access` is `withhold`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub payload_withheld: bool,
    /// The age of the message when it was read.
    #[serde(skip)]
    pub age_ms: u64,
    /// Present in a selection by device or credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publisher: Option<MessagePublisher>,
}

/// The recorded sender of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct MessagePublisher {
    /// Null for an anonymous client or an operator.
    pub device: Option<String>,
    /// Null for an operator.
    pub client_id: Option<String>,
    /// The fingerprints of the presented credentials. A certificate comes first.
    pub credentials: Vec<String>,
    /// Whether an operator published the message through the control plane.
    pub operator: bool,
    /// When the message was received.
    pub received: Timestamp,
}

impl From<v1::MessagePublisher> for MessagePublisher {
    fn from(wire: v1::MessagePublisher) -> MessagePublisher {
        MessagePublisher {
            operator: wire.client_id.is_empty(),
            device: non_empty(wire.device),
            client_id: non_empty(wire.client_id),
            credentials: wire.credentials,
            received: wire.received_ms.into(),
        }
    }
}

pub(super) fn base64<S: Serializer>(payload: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(payload))
}

impl RetainedMessage {
    /// Converts a message that was read at `time_ms`.
    #[must_use]
    pub fn new(tenant: String, wire: v1::RetainedMessage, time_ms: u64) -> RetainedMessage {
        from_wire!(wire => RetainedMessage {
            topic, qos, size, payload_withheld;
            tenant,
            published: wire.published_ms.into(),
            payload: wire.payload.into(),
            publisher: None,
            age_ms: time_ms.saturating_sub(wire.published_ms),
        })
    }

    /// Returns the start of the payload, as text if it is UTF-8 and otherwise as escaped bytes.
    pub fn payload_preview(&self) -> String {
        if self.payload_withheld {
            return "(withheld)".to_owned();
        }
        let shown = self.payload.len().min(PAYLOAD_BYTES_SHOWN as usize);
        let is_truncated = (shown as u64) < self.size;
        let shown = &self.payload[..shown];
        let Some(text) = text(shown, is_truncated) else { return first_bytes(&self.payload, self.size) };
        if is_truncated { format!("{text}…") } else { text.to_owned() }
    }
}

/// Escapes the start of a payload of `size` bytes. Each byte takes up to four characters.
pub(super) fn first_bytes(payload: &[u8], size: u64) -> String {
    let shown = &payload[..payload.len().min(PAYLOAD_BYTES_SHOWN as usize / 4)];
    let is_truncated = (shown.len() as u64) < size;
    format!("{}{}", shown.escape_ascii(), if is_truncated { "…" } else { "" })
}

/// Decodes a payload as UTF-8. If `is_cut`, an incomplete last character is dropped.
pub(super) fn text(shown: &[u8], is_truncated: bool) -> Option<&str> {
    match std::str::from_utf8(shown) {
        Ok(text) => Some(text),
        Err(error) if is_truncated && error.error_len().is_none() => {
            std::str::from_utf8(&shown[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    }
}

impl Tabular for RetainedMessage {
    const COLUMNS: &'static [&'static str] = &["tenant", "topic", "size", "age", "payload"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            tenant, topic, size,
            "age" => time_span(self.age_ms),
            "payload" => self.payload_preview(),
        }
    }
}

/// A page of retained messages, ordered by topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct RetainedList {
    /// The value to pass to `--after` or as `cursor` if more messages may follow.
    pub next: Option<String>,
    /// The messages.
    pub items: Vec<RetainedMessage>,
    /// In a selection by publisher, the number of messages that were skipped because they have no recorded publisher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrecorded: Option<u64>,
}

impl RetainedList {
    /// Converts a page.
    #[must_use]
    pub fn new(tenant: &str, wire: v1::ListRetainedResponse) -> RetainedList {
        let v1::ListRetainedResponse { messages, next, time_ms, publishers, unrecorded } = wire;
        let mut publishers = publishers.into_iter().map(Into::into);
        let item = |message| RetainedMessage {
            publisher: publishers.next(),
            ..RetainedMessage::new(tenant.to_owned(), message, time_ms)
        };
        RetainedList { next: non_empty(next), items: messages.into_iter().map(item).collect(), unrecorded }
    }
}

/// The result of deleting retained messages, or of its dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct RetainedDeleted {
    /// Nothing was changed.
    pub dry_run: bool,
    /// The number of messages.
    pub messages: u64,
    /// The total payload size in bytes.
    pub bytes: u64,
    /// In a selection by publisher, the number of messages that were skipped because they have no recorded publisher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unrecorded: Option<u64>,
}

impl RetainedDeleted {
    /// Returns a summary without a trailing newline.
    #[must_use]
    pub fn summary(&self) -> String {
        let messages = plural(self.messages, "retained message");
        let bytes = plural(self.bytes, "byte");
        if self.dry_run {
            return format!("dry run: {messages} with {bytes} would be deleted");
        }
        format!("{messages} with {bytes} deleted")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_previews_are_text_or_escaped_bytes() {
        let long = "ü".repeat(40);
        for (payload, expected) in [
            (&b"21.5"[..], "21.5".to_owned()),
            (long.as_bytes(), "ü".repeat(24) + "…"),
            (format!("x{long}").as_bytes(), format!("x{}…", "ü".repeat(23))),
            (b"\xff\x00a", "\\xff\\x00a".to_owned()),
            // An incomplete character at the end of a payload that is not truncated.
            (b"a\xc3", "a\\xc3".to_owned()),
            (&[0xff; 13], "\\xff".repeat(12) + "…"),
        ] {
            let wire = v1::RetainedMessage {
                size: payload.len() as u64,
                payload: payload.to_vec().into(),
                ..Default::default()
            };
            assert_eq!(RetainedMessage::new(String::new(), wire, 0).payload_preview(), expected);
        }
    }
}

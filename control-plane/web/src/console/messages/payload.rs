//! Turns a message into text that cannot disguise itself or its surroundings.

use maud::{Html, html};
use revoq_api::view::printable;
use revoq_proto::v1;
use serde::Serialize;

use crate::console::parts;
use crate::console::telemetry::{self, Reading};

/// The maximum number of payload bytes that are shown of a retained message or a reply.
pub(super) const PAYLOAD_BYTES_MAX: u32 = 64 * 1024; // limit: console
/// The maximum number of payload bytes in a row of the topic tree.
pub(super) const PREVIEW_BYTES_MAX: u32 = 96; // limit: console

/// The start of a payload, or all of it.
#[derive(Serialize)]
pub(super) struct ShownPayload {
    /// Hexadecimal if the payload is binary.
    text: String,
    is_binary: bool,
    /// The number of bytes that `text` represents.
    bytes: u64,
    is_truncated: bool,
}

impl ShownPayload {
    pub(super) fn new(read: &[u8], is_truncated: bool) -> ShownPayload {
        let start = &read[..read.len().min(PAYLOAD_BYTES_MAX as usize)];
        let is_truncated = is_truncated || start.len() < read.len();
        let is_plain = |text: &&str| text.chars().all(|c| !c.is_control() || c.is_ascii_whitespace());
        let decoded = decode(start, is_truncated).filter(is_plain);
        let text = match decoded {
            Some(text) => text.split_inclusive(['\n', '\r', '\t']).map(escape_line).collect(),
            None => spaced_hex(start),
        };
        ShownPayload { text, is_binary: decoded.is_none(), bytes: start.len() as u64, is_truncated }
    }

    pub(super) fn render(&self) -> Html {
        html! {
            @if self.bytes == 0 { p .hint { "The payload is empty." } } @else { pre .payload tabindex="0" { code { (self.text) } } }
            @if self.is_binary { p .hint { "The payload is binary, and shown in hexadecimal." } }
            @if self.is_truncated { p .hint { "Showing the first " (parts::counted(self.bytes, "byte")) "." } }
        }
    }
}

/// Decodes UTF-8. Truncation may have split the last character.
fn decode(start: &[u8], is_truncated: bool) -> Option<&str> {
    match str::from_utf8(start) {
        Err(error) if is_truncated && error.error_len().is_none() => {
            str::from_utf8(&start[..error.valid_up_to()]).ok()
        }
        other => other.ok(),
    }
}

fn spaced_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(3 * bytes.len());
    for (index, digit) in hex::encode(bytes).char_indices() {
        text.extend((index > 0 && index.is_multiple_of(2)).then_some(' '));
        text.push(digit);
    }
    text
}

/// Escapes direction marks, but keeps the line break or tab at the end.
fn escape_line(line: &str) -> String {
    let content = line.trim_end_matches(['\n', '\r', '\t']);
    printable(content) + &line[content.len()..]
}

/// A message as the script receives it.
#[derive(Serialize)]
pub(super) struct TreeMessage {
    /// Not escaped, because the script builds filters from it.
    topic: String,
    time_ms: u64,
    device: String,
    client_id: String,
    qos: u32,
    retain: bool,
    size: u64,
    preview: String,
    /// Absent if it is withheld.
    payload: Option<ShownPayload>,
    /// The newest value of each number in the payload.
    numbers: Reading,
}

impl From<v1::FollowedMessage> for TreeMessage {
    fn from(message: v1::FollowedMessage) -> TreeMessage {
        let v1::FollowedMessage { time_ms, topic, device, client_id, qos, retain, size, payload } = message;
        let is_truncated = (payload.len() as u64) < size;
        let readings = if is_truncated { Vec::new() } else { telemetry::readings(&payload) };
        let start = &payload[..payload.len().min(PREVIEW_BYTES_MAX as usize)];
        let start = ShownPayload::new(start, (start.len() as u64) < size);
        TreeMessage {
            topic,
            time_ms,
            device,
            client_id,
            qos,
            retain,
            size,
            preview: if start.is_truncated { start.text + "…" } else { start.text },
            payload: Some(ShownPayload::new(&payload, is_truncated)),
            numbers: readings.into_iter().flatten().collect(),
        }
    }
}

impl From<v1::RetainedMessage> for TreeMessage {
    fn from(message: v1::RetainedMessage) -> TreeMessage {
        let v1::RetainedMessage { topic, qos, size, payload, published_ms, payload_withheld } = message;
        let shown = TreeMessage::from(v1::FollowedMessage {
            time_ms: published_ms,
            topic,
            qos,
            retain: true,
            size,
            payload,
            ..Default::default()
        });
        if payload_withheld {
            return TreeMessage { preview: "(withheld)".to_owned(), payload: None, ..shown };
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_escaped_text_or_hexadecimal() {
        for (start, is_truncated, expected) in [
            ("a\tb\r\n\u{202e}c".as_bytes(), false, "a\tb\r\n\\u{202e}c"),
            (b"\x1b[0m", false, "1b 5b 30 6d"),
            (b"21 \xc2", true, "21 "),
            (b"21 \xc2", false, "32 31 20 c2"),
        ] {
            assert_eq!(ShownPayload::new(start, is_truncated).text, expected);
        }
    }

    #[test]
    fn truncated_numbers_and_long_names_are_not_charted() {
        let numbers = |payload: String, omitted: u64| {
            let size = payload.len() as u64 + omitted;
            let message = v1::FollowedMessage { payload: payload.into(), size, ..Default::default() };
            format!("{:?}", TreeMessage::from(message).numbers)
        };
        assert_eq!(numbers("12".to_owned(), 0), r#"{"value": "12"}"#);
        assert_eq!(numbers("12".to_owned(), 1), "{}");
        assert_eq!(numbers(format!(r#"{{"{}": 1, "a": 2}}"#, "x".repeat(200)), 0), r#"{"a": "2"}"#);
    }

    #[test]
    fn showing_a_payload_is_linear_in_its_size() {
        for unit in ["a", "\n", "\0", "\u{202e}"] {
            let [few, many] = [2_000, 20_000].map(|count| {
                let payload = unit.repeat(count);
                let size = payload.len() as u64;
                let message = v1::FollowedMessage { payload: payload.into(), size, ..Default::default() };
                allocation_counter::measure(|| drop(TreeMessage::from(message))).count_total
            });
            assert!(many <= 15 * few, "{few} and {many} for {unit:?}");
        }
    }
}

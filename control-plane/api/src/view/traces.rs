//! Live traces of connections.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::retained::{first_bytes, text};
use super::{Base64, Timestamp, from_wire, non_empty, printable};

/// Broker nodes truncate a traced payload to this length.
const PAYLOAD_BYTES_MAX: usize = 256;

/// A handshake, packet or decision of a traced connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::TraceEvent`")]
pub struct TraceEvent {
    pub time: Timestamp,
    pub node_name: String,
    pub address: String,
    pub tenant: Option<String>,
    pub device: Option<String>,
    pub client_id: Option<String>,
    /// `handshake`, `received` (from the client), `sent` or `decision`.
    pub kind: String,
    pub text: String,
    /// The first 256 bytes of a UTF-8 payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The first 256 bytes of a binary payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<Base64>,
}

impl From<v1::TraceEvent> for TraceEvent {
    fn from(wire: v1::TraceEvent) -> TraceEvent {
        let payload = text(&wire.payload, wire.payload.len() >= PAYLOAD_BYTES_MAX).map(str::to_owned);
        let payload_base64 = payload.is_none().then(|| Base64(wire.payload.to_vec()));
        from_wire!(wire => TraceEvent {
            node_name, address, kind, text;
            time: wire.time_ms.into(),
            tenant: non_empty(wire.tenant),
            device: non_empty(wire.device),
            client_id: non_empty(wire.client_id),
            payload: payload.and_then(non_empty),
            payload_base64,
        })
    }
}

impl TraceEvent {
    /// Formats the event as one line, whose time has milliseconds.
    #[must_use]
    pub fn line(&self) -> String {
        let TraceEvent { node_name, address, kind, text, .. } = self;
        let time = self.time.0.as_ref().map_or_default(ToString::to_string);
        let client = [&self.device, &self.client_id].map(|name| name.as_deref().unwrap_or("-")).join("  ");
        let payload = match &self.payload_base64 {
            Some(Base64(bytes)) => first_bytes(bytes, bytes.len() as u64),
            None => self.payload.clone().unwrap_or_default(),
        };
        let line = format!("{time}  {node_name}  {address}  {client}  {kind:9}  {text}  {payload}");
        printable(&line).trim_end().to_owned() + "\n"
    }
}

/// The coverage of a running trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TraceStatus {
    /// The broker nodes whose clients are not traced.
    pub missing: Vec<String>,
    /// Whether the setting `message_access` allows payloads.
    pub has_payloads: bool,
    /// When the trace ends.
    pub ends: Timestamp,
}

impl TraceStatus {
    /// Stores the status of `update` in `known`, and returns it if it has changed.
    pub fn changed(known: &mut Option<TraceStatus>, update: &v1::TraceUpdate) -> Option<TraceStatus> {
        let status = TraceStatus {
            missing: update.missing.clone(),
            has_payloads: update.has_payloads,
            ends: update.ends_ms.into(),
        };
        let previous = known.replace(status.clone());
        (previous != *known).then_some(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_absent_text_or_base64() {
        for (payload, json, line) in [
            (&b""[..], r#""text":"PUBLISH a"}"#, "PUBLISH a\n"),
            (b"a\nb", r#""payload":"a\nb"}"#, "PUBLISH a  a\\nb\n"),
            (b"\xc2", r#""payload_base64":"wg=="}"#, "PUBLISH a  \\xc2\n"),
        ] {
            let event = TraceEvent::from(v1::TraceEvent {
                text: "PUBLISH a".to_owned(),
                payload: payload.to_vec().into(),
                ..Default::default()
            });
            assert!(serde_json::to_string(&event).expect("a record").ends_with(json), "{event:?}");
            assert!(event.line().ends_with(line), "{event:?}");
        }
    }
}

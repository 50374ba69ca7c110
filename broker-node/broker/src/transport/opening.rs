//! Recognizes a protocol by its first bytes, to explain why a listener cannot serve a peer.

use super::proxy;
use super::tls::HandshakeFailureCause;

/// The protocol with which a peer starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpeningBytes {
    Mqtt,
    Tls,
    Proxy,
    Http,
    Unknown,
}

impl OpeningBytes {
    pub(crate) fn of(bytes: &[u8]) -> OpeningBytes {
        match bytes {
            [0x10, ..] => OpeningBytes::Mqtt,
            [0x16, 3, ..] => OpeningBytes::Tls,
            _ if proxy::is_header(bytes) => OpeningBytes::Proxy,
            [b'A'..=b'Z', b'A'..=b'Z', b'A'..=b'Z', ..] => OpeningBytes::Http,
            _ => OpeningBytes::Unknown,
        }
    }

    /// Returns the cause to report if these bytes arrive where MQTT is expected.
    pub(crate) fn mismatch(self) -> Option<HandshakeFailureCause> {
        let (name, remedy) = match self {
            OpeningBytes::Proxy => (
                "unexpected PROXY header",
                "set proxy_protocol on this listener, or make the load balancer stop sending the header",
            ),
            OpeningBytes::Tls => ("unexpected TLS", "this listener has no TLS, so use a tls or wss listener"),
            OpeningBytes::Http => ("unexpected HTTP", "a WebSocket client needs a ws or wss listener"),
            OpeningBytes::Mqtt | OpeningBytes::Unknown => return None,
        };
        Some(HandshakeFailureCause::new(name, remedy))
    }
}

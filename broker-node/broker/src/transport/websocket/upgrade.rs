//! The HTTP upgrade to WebSocket (RFC 6455 section 4.2).

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tungstenite::error::ProtocolError;
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use super::WebSocket;
use crate::config::TrustedProxies;
use crate::transport::OpeningBytes;
use crate::transport::tls::HandshakeFailureCause;

/// The maximum size in bytes of a WebSocket upgrade request, including headers.
///
/// Browsers send their cookies.
const REQUEST_MAX: usize = 64 * 1024; // limit: connections
/// The maximum number of bytes per read.
const READ_SIZE: usize = 1024;
const END: &[u8] = b"\r\n\r\n";
/// The accepted subprotocols (MQTT-6.0.0-3). MQTT 3.1 clients request `mqttv3.1`.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// A listener's requirements for upgrade requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WebSocketOptions {
    /// The request path, such as `/mqtt`, or `*` for any path.
    pub(crate) path: String,
    /// The allowed Origin values. If empty, all are allowed. Clients other than browsers send no Origin.
    pub(crate) origins: Vec<String>,
    pub(crate) trusted_proxies: TrustedProxies,
}

/// Why an upgrade failed.
pub(crate) enum WebSocketUpgradeError<S> {
    /// The client disconnected.
    Disconnected,
    /// An error response was sent, and the client needs time to read it. There is no cause if the request
    /// was not meant as an upgrade, such as that of a health check.
    ErrorSent(S, Option<HandshakeFailureCause>),
}

/// An HTTP error response. Its body is the remedy.
#[derive(Clone, Copy)]
struct HttpErrorResponse {
    status: StatusCode,
    header: &'static str,
    cause: HandshakeFailureCause,
}

impl HttpErrorResponse {
    const INVALID: &str = "invalid WebSocket request";

    fn new(status: StatusCode, name: &'static str, remedy: &'static str) -> HttpErrorResponse {
        HttpErrorResponse { status, header: "", cause: HandshakeFailureCause::new(name, remedy) }
    }

    fn invalid(remedy: &'static str) -> HttpErrorResponse {
        HttpErrorResponse::new(StatusCode::BAD_REQUEST, HttpErrorResponse::INVALID, remedy)
    }

    fn to_bytes(self) -> Vec<u8> {
        let HttpErrorResponse { status, header, cause: HandshakeFailureCause { remedy, .. } } = self;
        let length = remedy.len() + 1;
        format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n{header}\r\n{remedy}\n"
        )
        .into_bytes()
    }
}

/// Reads an upgrade request and responds to it. Returns the request's headers too. The caller sets the timeout.
pub(crate) async fn upgrade<S: AsyncRead + AsyncWrite + Unpin>(
    mut io: S,
    options: &WebSocketOptions,
    packet_size_max: u32,
) -> Result<(WebSocket<S>, HeaderMap), WebSocketUpgradeError<S>> {
    let mut text = Vec::new();
    let Ok(request) = read(&mut io, &mut text).await else { return Err(WebSocketUpgradeError::Disconnected) };
    let outcome = request.and_then(|request| Ok((options.validate(&request)?, request)));
    let bytes = match &outcome {
        Ok((response, _)) => response,
        Err(rejection) => &rejection.to_bytes(),
    };
    let is_sent = io.write_all(bytes).await.is_ok() && io.flush().await.is_ok();
    match outcome {
        Ok((_, request)) if is_sent => {
            Ok((WebSocket::new(io, packet_size_max), request.into_parts().0.headers))
        }
        Ok(_) => Err(WebSocketUpgradeError::Disconnected),
        Err(rejection) => {
            Err(WebSocketUpgradeError::ErrorSent(io, (!is_plain_http(&text)).then_some(rejection.cause)))
        }
    }
}

/// Returns whether `text` is a complete request with no WebSocket header. A proxy that drops `Upgrade` still passes
/// on the others.
fn is_plain_http(text: &[u8]) -> bool {
    const PREFIX: &[u8] = b"\nsec-websocket-";
    OpeningBytes::of(text) == OpeningBytes::Http
        && text.len() < REQUEST_MAX
        && !text.windows(PREFIX.len()).any(|window| window.eq_ignore_ascii_case(PREFIX))
}

/// Reads a request into `text`. The outer error means that the client disconnected.
async fn read<S: AsyncRead + Unpin>(
    io: &mut S,
    text: &mut Vec<u8>,
) -> Result<Result<Request, HttpErrorResponse>, ()> {
    while !text.ends_with(END) {
        let room = REQUEST_MAX - text.len();
        if room == 0 {
            let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            let name = HttpErrorResponse::INVALID;
            return Ok(Err(HttpErrorResponse::new(status, name, "the request is longer than 65536 bytes")));
        }
        let searched = text.len().saturating_sub(END.len() - 1);
        text.reserve(room.min(READ_SIZE));
        let read = io.take(room.min(READ_SIZE) as u64).read_buf(text).await;
        if !matches!(read, Ok(1..)) {
            return Err(());
        }
        if let Some(cause) = other_protocol(text) {
            return Ok(Err(HttpErrorResponse::new(StatusCode::BAD_REQUEST, cause.name, cause.remedy)));
        }
        let end = text[searched..].windows(END.len()).position(|window| window == END);
        if end.is_some_and(|end| searched + end + END.len() < text.len()) {
            return Ok(Err(HttpErrorResponse::invalid("unexpected data after the request")));
        }
    }
    Ok(match Request::try_parse(text) {
        Ok(Some((_, request))) => Ok(request),
        Err(tungstenite::Error::Protocol(ProtocolError::WrongHttpMethod)) => Err(HttpErrorResponse {
            status: StatusCode::METHOD_NOT_ALLOWED,
            header: "Allow: GET\r\n",
            ..HttpErrorResponse::invalid("the method must be GET")
        }),
        Ok(None) | Err(_) => Err(HttpErrorResponse::invalid(
            "not a valid HTTP/1.1 request; nginx needs proxy_http_version 1.1",
        )),
    })
}

fn other_protocol(text: &[u8]) -> Option<HandshakeFailureCause> {
    match OpeningBytes::of(text) {
        OpeningBytes::Http => None,
        OpeningBytes::Mqtt => Some(HandshakeFailureCause::new(
            "no WebSocket",
            "MQTT without WebSocket needs a tcp or tls listener",
        )),
        other => other.mismatch(),
    }
}

impl WebSocketOptions {
    /// Validates a request, and returns the upgrade response or an error response.
    fn validate(&self, request: &Request) -> Result<Vec<u8>, HttpErrorResponse> {
        if self.path != "*" && request.uri().path() != self.path {
            return Err(HttpErrorResponse::new(
                StatusCode::NOT_FOUND,
                "wrong WebSocket path",
                "MQTT is not served at this path",
            ));
        }
        if !request.headers().get_all(header::ORIGIN).iter().all(|origin| self.allows_origin(origin)) {
            return Err(HttpErrorResponse::new(
                StatusCode::FORBIDDEN,
                "Origin not allowed",
                "this Origin is not allowed",
            ));
        }
        let mut response = create_response(request).map_err(|error| match error {
            tungstenite::Error::Protocol(ProtocolError::InvalidSecWebSocketKey) => HttpErrorResponse::invalid("Sec-WebSocket-Key must be 16 bytes in base64"),
            // RFC 6455 section 4.4.
            _ => HttpErrorResponse {
                header: "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n",
                status: StatusCode::UPGRADE_REQUIRED, ..HttpErrorResponse::invalid("expected an upgrade to WebSocket version 13; a proxy must pass on Upgrade and Connection")
            },
        })?;
        let subprotocol = subprotocol(request).ok_or_else(|| {
            HttpErrorResponse::invalid("Sec-WebSocket-Protocol must offer mqtt or mqttv3.1")
        })?;
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));
        let mut bytes = Vec::new();
        write_response(&mut bytes, &response).map_err(|_| {
            HttpErrorResponse::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                HttpErrorResponse::INVALID,
                "cannot encode the response",
            )
        })?;
        Ok(bytes)
    }

    fn allows_origin(&self, origin: &HeaderValue) -> bool {
        let is_listed = |listed: &String| origin.as_bytes().eq_ignore_ascii_case(listed.as_bytes());
        self.origins.is_empty() || self.origins.iter().any(is_listed)
    }
}

/// Returns the first supported subprotocol that the client offers.
fn subprotocol(request: &Request) -> Option<&'static str> {
    const NAME: HeaderName = header::SEC_WEBSOCKET_PROTOCOL;
    let offers = request.headers().get_all(NAME).into_iter().filter_map(|offer| offer.to_str().ok());
    let mut names = offers.flat_map(|offer| offer.split(',')).map(str::trim);
    names.find_map(|name| SUBPROTOCOLS.into_iter().find(|known| *known == name))
}

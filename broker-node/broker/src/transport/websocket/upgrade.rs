//! The HTTP upgrade to WebSocket (RFC 6455 section 4.2).

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tungstenite::error::ProtocolError;
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::{HeaderName, HeaderValue, StatusCode, header};

use super::WebSocket;

/// The maximum request size in bytes, including headers.
const REQUEST_MAX: usize = 8 * 1024;
/// The maximum number of bytes per read.
const READ_SIZE: usize = 1024;
const END: &[u8] = b"\r\n\r\n";
/// The accepted subprotocols (MQTT-6.0.0-3). MQTT 3.1 clients request `mqttv3.1`.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// A listener's requirements for upgrade requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WebSocketOptions {
    /// The request path, such as `/mqtt`.
    pub(crate) path: String,
    /// The allowed Origin values. If empty, all are allowed. Clients other than browsers send no Origin.
    pub(crate) origins: Vec<String>,
}

/// Why an upgrade failed.
pub(crate) enum WebSocketUpgradeError<S> {
    /// The client disconnected.
    Disconnected,
    /// An error response was sent, and the client needs time to read it.
    ErrorSent(S),
}

/// An HTTP error response.
struct HttpErrorResponse {
    status: StatusCode,
    header: &'static str,
    text: &'static str,
}

impl HttpErrorResponse {
    fn new(status: StatusCode, text: &'static str) -> HttpErrorResponse {
        HttpErrorResponse { status, header: "", text }
    }

    fn to_bytes(&self) -> Vec<u8> {
        let HttpErrorResponse { status, header, text } = self;
        let length = text.len();
        format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n{header}\r\n{text}"
        )
        .into_bytes()
    }
}

/// Reads an upgrade request and responds to it. The caller sets the timeout.
pub(crate) async fn upgrade<S: AsyncRead + AsyncWrite + Unpin>(
    mut io: S,
    options: &WebSocketOptions,
    packet_size_max: u32,
) -> Result<WebSocket<S>, WebSocketUpgradeError<S>> {
    let Ok(request) = read(&mut io).await else { return Err(WebSocketUpgradeError::Disconnected) };
    let outcome = request.and_then(|request| options.validate(&request));
    let bytes = match &outcome {
        Ok(response) => response,
        Err(rejection) => {
            tracing::debug!(status = %rejection.status, why = rejection.text, "WebSocket upgrade rejected");
            &rejection.to_bytes()
        }
    };
    if io.write_all(bytes).await.is_err() || io.flush().await.is_err() {
        return Err(WebSocketUpgradeError::Disconnected);
    }
    if outcome.is_err() {
        return Err(WebSocketUpgradeError::ErrorSent(io));
    }
    Ok(WebSocket::new(io, packet_size_max))
}

/// Reads a request. The outer error means that the client disconnected.
async fn read<S: AsyncRead + Unpin>(io: &mut S) -> Result<Result<Request, HttpErrorResponse>, ()> {
    let mut text = Vec::new();
    while !text.ends_with(END) {
        let room = REQUEST_MAX - text.len();
        if room == 0 {
            let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            return Ok(Err(HttpErrorResponse::new(status, "the request is longer than 8192 bytes\n")));
        }
        let searched = text.len().saturating_sub(END.len() - 1);
        text.reserve(room.min(READ_SIZE));
        let read = io.take(room.min(READ_SIZE) as u64).read_buf(&mut text).await;
        if !matches!(read, Ok(1..)) {
            return Err(());
        }
        let end = text[searched..].windows(END.len()).position(|window| window == END);
        if end.is_some_and(|end| searched + end + END.len() < text.len()) {
            return Ok(Err(HttpErrorResponse::new(
                StatusCode::BAD_REQUEST,
                "unexpected data after the request\n",
            )));
        }
    }
    Ok(match Request::try_parse(&text) {
        Ok(Some((_, request))) => Ok(request),
        Err(tungstenite::Error::Protocol(ProtocolError::WrongHttpMethod)) => Err(HttpErrorResponse {
            header: "Allow: GET\r\n",
            ..HttpErrorResponse::new(StatusCode::METHOD_NOT_ALLOWED, "the method must be GET\n")
        }),
        Ok(None) | Err(_) => {
            Err(HttpErrorResponse::new(StatusCode::BAD_REQUEST, "not a valid HTTP/1.1 request\n"))
        }
    })
}

impl WebSocketOptions {
    /// Validates a request, and returns the upgrade response or an error response.
    fn validate(&self, request: &Request) -> Result<Vec<u8>, HttpErrorResponse> {
        if request.uri().path() != self.path {
            return Err(HttpErrorResponse::new(StatusCode::NOT_FOUND, "MQTT is not served at this path\n"));
        }
        if !request.headers().get_all(header::ORIGIN).iter().all(|origin| self.allows_origin(origin)) {
            return Err(HttpErrorResponse::new(StatusCode::FORBIDDEN, "this Origin is not allowed\n"));
        }
        let mut response = create_response(request).map_err(|error| match error {
            tungstenite::Error::Protocol(ProtocolError::InvalidSecWebSocketKey) => HttpErrorResponse::new(
                StatusCode::BAD_REQUEST,
                "Sec-WebSocket-Key must be 16 bytes in base64\n",
            ),
            // RFC 6455 section 4.4.
            _ => HttpErrorResponse {
                header: "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n",
                ..HttpErrorResponse::new(
                    StatusCode::UPGRADE_REQUIRED,
                    "expected an upgrade to WebSocket version 13\n",
                )
            },
        })?;
        let subprotocol = subprotocol(request).ok_or_else(|| {
            HttpErrorResponse::new(
                StatusCode::BAD_REQUEST,
                "Sec-WebSocket-Protocol must offer mqtt or mqttv3.1\n",
            )
        })?;
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));
        let mut bytes = Vec::new();
        write_response(&mut bytes, &response).map_err(|_| {
            HttpErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "cannot encode the response\n")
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

//! gRPC and HTTP clients that return responses as bytes, so that any response can be searched.

use std::fmt;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use prost_types::FileDescriptorSet;
use revoq_proto::TENANT_SCOPE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Each `Service.Method` whose response is a stream.
static STREAMING_METHODS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(revoq_proto::FILE_DESCRIPTOR_SET).expect("the descriptors decode");
    let mut names = Vec::new();
    for service in set.file.iter().flat_map(|file| &file.service) {
        let streams = service.method.iter().filter(|method| method.server_streaming());
        names.extend(streams.map(|method| format!("{}.{}", service.name(), method.name())));
    }
    names
});

/// A response, or an error with its text, and the request that caused it.
pub(crate) struct RawResponse {
    pub(super) is_ok: bool,
    pub(super) sent: Vec<u8>,
    pub(super) received: Vec<u8>,
}

impl fmt::Display for RawResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.received))
    }
}

/// Calls `Service.Method`, optionally scoped to a tenant. Only the first message of a stream is read.
pub(super) async fn grpc(
    channel: Channel,
    name: &str,
    scope: Option<&str>,
    message: &[u8],
) -> Result<RawResponse> {
    let mut request = Request::new(Bytes::copy_from_slice(message));
    if let Some(tenant) = scope {
        request.metadata_mut().insert(TENANT_SCOPE, tenant.parse()?);
    }
    let path = format!("/revoq.v1.{}", name.replace('.', "/")).parse()?;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let first = async {
        let mut response = client.server_streaming(request, path, BytesCodec).await?.into_inner();
        let message = response.message().await?;
        // Dropping a response before its trailers resets the stream, and h2 closes a connection with many resets.
        if !STREAMING_METHODS.iter().any(|method| method == name) {
            response.trailers().await?;
        }
        Ok::<_, Status>(message)
    };
    let (is_ok, received) = match timeout(TIMEOUT, first).await.with_context(|| name.to_owned())? {
        Ok(message) => (true, message.unwrap_or_default().to_vec()),
        Err(status) => (false, format!("{:?}: {}", status.code(), status.message()).into_bytes()),
    };
    Ok(RawResponse { is_ok, sent: message.to_vec(), received })
}

/// Calls `Service/Method` without ever sending the request's message, and returns the error.
pub(super) async fn stalled_upload(channel: Channel, name: &str) -> Result<Status> {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let request = Request::new(futures_util::stream::pending::<Bytes>());
    client
        .client_streaming(request, format!("/revoq.v1.{name}").parse()?, BytesCodec)
        .await
        .err()
        .context("no error")
}

struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// An HTTP client with its credential.
pub(crate) struct HttpClient {
    address: SocketAddr,
    headers: String,
}

impl HttpClient {
    pub(crate) fn with_token(address: SocketAddr, token: &str) -> HttpClient {
        HttpClient {
            address,
            headers: format!("Authorization: Bearer {token}\r\nContent-Type: application/json"),
        }
    }

    pub(super) fn with_header(&self, header: &str) -> HttpClient {
        HttpClient { address: self.address, headers: format!("{}\r\n{header}", self.headers) }
    }

    /// Signs in to the console with a link from `Administrators.SignIn`.
    pub(crate) async fn signed_in(address: SocketAddr, link: &str) -> Result<HttpClient> {
        let headers = format!("Origin: http://{address}\r\nContent-Type: application/x-www-form-urlencoded");
        let anonymous = HttpClient { address, headers };
        let (_, secret) = link.split_once('#').context("a link")?;
        let reply = anonymous.send("POST", "/sign-in", &format!("link={secret}")).await?.to_string();
        let cookie = reply.split_once("set-cookie: ").and_then(|(_, rest)| rest.split(';').next());
        let cookie = cookie.with_context(|| reply.clone())?;
        Ok(HttpClient { address, headers: format!("{}\r\nCookie: {cookie}", anonymous.headers) })
    }

    /// The reply includes the status line and headers. Only the first event of an event stream is read.
    pub(crate) async fn send(&self, method: &str, target: &str, body: &str) -> Result<RawResponse> {
        Ok(self.open(method, target, body).await?.0)
    }

    /// Like [`HttpClient::send`], but also returns the connection, which keeps an event stream open.
    pub(super) async fn open(
        &self,
        method: &str,
        target: &str,
        body: &str,
    ) -> Result<(RawResponse, TcpStream)> {
        let HttpClient { address, headers } = self;
        // HTTP/1.0, so that the response is not chunked.
        let sent = format!(
            "{method} {target} HTTP/1.0\r\nHost: {address}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(sent.as_bytes()).await?;
        // A chart's stream has no event until its device publishes.
        let end: &[u8] = if target.starts_with("/live/values/") { b"\r\n\r\n" } else { b"\n\n" };
        let mut received = Vec::new();
        while timeout(TIMEOUT, stream.read_buf(&mut received)).await.with_context(|| target.to_owned())?? > 0
        {
            if contains(&received, b"content-type: text/event-stream") && contains(&received, end) {
                break;
            }
        }
        let is_ok = matches!(received.get("HTTP/1.0 ".len()), Some(b'2' | b'3'));
        Ok((RawResponse { is_ok, sent: sent.into_bytes(), received }, stream))
    }

    /// Gets `target` from `address`, and returns the idle connection, or `None` if it is refused and closed.
    pub(super) async fn keep_alive(&self, address: SocketAddr, target: &str) -> Result<Option<TcpStream>> {
        let sent = format!("GET {target} HTTP/1.1\r\nHost: {address}\r\n{}\r\n\r\n", self.headers);
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(sent.as_bytes()).await?;
        let mut status = [0; "HTTP/1.1 200".len()];
        timeout(TIMEOUT, stream.read_exact(&mut status)).await??;
        if status.ends_with(b"200") {
            return Ok(Some(stream));
        }
        let mut rest = String::new();
        timeout(TIMEOUT, stream.read_to_string(&mut rest)).await.context("the connection stays open")??;
        ensure!(status.ends_with(b"429") && rest.contains("share"), "{rest}");
        Ok(None)
    }
}

pub(super) fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// `METHOD path` for each `.route(…)` call in the source of an axum router, which cannot list its routes.
pub(super) fn routes_in(source: &str) -> impl Iterator<Item = String> {
    source.split(".route(").skip(1).flat_map(|call| {
        let path = call.split('"').nth(1).unwrap_or_default();
        let call = call.split("\n        .").next().unwrap_or_default();
        let methods = ["get", "post", "put", "delete", "patch", "any"].into_iter();
        let methods = methods.filter(move |method| call.contains(&format!("{method}(")));
        methods.map(move |method| format!("{} {path}", method.to_uppercase()))
    })
}

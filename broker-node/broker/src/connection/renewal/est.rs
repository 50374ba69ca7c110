//! Enrollment over Secure Transport (RFC 7030, RFC 8951): `cacerts`, `simpleenroll` and `simplereenroll`.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cms::content_info::ContentInfo;
use cms::der::{self, Decode as _, Encode as _};
use cms::x509_cert::Certificate;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use revoq_credentials::limits::CSR_BYTES_MAX;
use revoq_credentials::{Principal, TransportCredential, x509};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::enrol_request::Proof;

use super::{NO_CONTROL_PLANE, RenewalError, RenewalResult};
use crate::connection::{MqttServer, admission};
use crate::transport::{
    ConnectionPermit, EstOptions, HandshakeIdentity, IncomingConnection, PeerInfo, TransportStream,
};

/// The maximum size of an EST request's line and headers. A larger request gets HTTP 431.
const HEAD_BYTES_MAX: usize = 16 * 1024; // limit: renewal
/// The bytes that fill a base64 line of 64 characters.
const BYTES_PER_LINE: usize = 48;
const NOT_FOUND: &str = "use /.well-known/est/[TENANT/]cacerts, simpleenroll or simplereenroll\n";

/// Serves a connection to the EST listener. It needs no gate, because the control plane checks the client's
/// credential on every request.
pub(in crate::connection) async fn serve(
    server: Arc<MqttServer>,
    incoming: IncomingConnection,
    permit: ConnectionPermit,
    options: EstOptions,
) {
    let connection = async {
        let Some((TransportStream::Tls(stream), peer)) = server.handshaker.perform(&permit, incoming).await
        else {
            return;
        };
        let client = &EstClient { server: &server, peer, options };
        let service = service_fn(|request: Request<Incoming>| async move {
            Ok::<_, !>(client.respond(request.map(Body::new)).await)
        });
        // Embedded clients may compare header names case-sensitively.
        let http = http1::Builder::new()
            .title_case_headers(true)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        if let Ok(Err(error)) = tokio::time::timeout(server.handshaker.timeout, http).await {
            tracing::debug!(%error, "an EST connection failed");
        }
    };
    tokio::select! {
        biased;
        () = server.access.stopping.cancelled() => {}
        () = permit.replaced() => {}
        () = Box::pin(connection) => {}
    }
}

struct EstClient<'a> {
    server: &'a MqttServer,
    peer: PeerInfo,
    options: EstOptions,
}

impl EstClient<'_> {
    async fn respond(&self, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let (tenant, operation) = route(head.uri.path()).unwrap_or_default();
        let only = |method| (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, method)]).into_response();
        let result = match (operation, head.method) {
            ("cacerts", Method::GET) => self.issuers(tenant).await,
            ("simpleenroll", Method::POST) => self.enrol(tenant, token(&head.headers), body).await,
            ("simplereenroll", Method::POST) => self.enrol(tenant, None, body).await,
            ("csrattrs", Method::GET) => return StatusCode::NO_CONTENT.into_response(),
            ("cacerts" | "csrattrs", _) => return only("GET"),
            ("simpleenroll" | "simplereenroll", _) => return only("POST"),
            _ => return (StatusCode::NOT_FOUND, NOT_FOUND).into_response(),
        };
        result.map(|certificates| certs_only(&certificates, self.options)).into_response()
    }

    async fn issuers(&self, tenant: &str) -> RenewalResult {
        match tenant {
            "" => self.server.renewals.issuers(self.principal().await?.tenant.as_str()).await,
            named => self.server.renewals.issuers(named).await,
        }
    }

    /// Returns the new certificate without its chain (RFC 7030 section 4.2.3).
    async fn enrol(&self, tenant: &str, token: Option<String>, body: Body) -> RenewalResult {
        let renewals = &self.server.renewals;
        let mut client = None;
        let request = async {
            let csr = to_bytes(body, CSR_BYTES_MAX).await.map_err(|_| RenewalError::TooLarge)?;
            let Some(token) = token else {
                return renewals.renew(client.insert(self.principal().await?), tenant, csr).await;
            };
            let enrolled = renewals.enrol(None, Proof::Token(token), tenant, csr.clone()).await;
            if !self.is_renewal(&enrolled) {
                return enrolled;
            }
            match renewals.renew(client.insert(self.principal().await?), tenant, csr).await {
                // A denied certificate does not invalidate the token.
                Err(RenewalError::Denied(_)) if enrolled.is_ok() => enrolled,
                renewed => renewed,
            }
        };
        let result = request.await;
        self.server.record_renewal(self.peer.address, None, client.as_ref(), &result);
        Ok(result?.into_iter().take(1).collect())
    }

    /// Whether a client with a certificate gained nothing by its token. Some clients send their used token
    /// with every renewal. If they also keep their key, the token yields their first certificate again.
    fn is_renewal(&self, enrolled: &RenewalResult) -> bool {
        match (enrolled, &self.peer.identity) {
            (Err(RenewalError::Denied(_)), identity) => !matches!(identity, HandshakeIdentity::Anonymous),
            (Ok(chain), HandshakeIdentity::Issued(client, _)) => {
                chain.first().is_some_and(|leaf| is_current_or_earlier(leaf, client))
            }
            _ => false,
        }
    }

    /// Identifies the client as MQTT does, which registers a manufacturer's certificate on first use.
    async fn principal(&self) -> Result<Principal, RenewalError> {
        let identified = admission::principal(&self.server.access, &self.peer.identity).await;
        identified.map_err(|rejection| match rejection.reason {
            ReasonCode::NotAuthorized => RenewalError::Denied(rejection.why.summary),
            _ => NO_CONTROL_PLANE,
        })
    }
}

/// Whether `leaf` belongs to the client's device, and is no newer than the certificate that it presented.
fn is_current_or_earlier(leaf: &[u8], client: &Principal) -> bool {
    let (Ok(leaf), TransportCredential::Certificate { not_before, .. }) =
        (x509::parse(leaf), &client.credential)
    else {
        return false;
    };
    leaf.not_before <= *not_before
        && leaf
            .device_uri()
            .is_some_and(|uri| uri.tenant == client.tenant && Some(uri.device) == client.device)
}

/// Splits a path into the tenant, which may be empty, and the operation. The tenant is the label of RFC 7030
/// section 3.2.2, or a prefix for clients that cannot send a label, such as strongSwan 5.9.8.
fn route(path: &str) -> Option<(&str, &str)> {
    match path.split_once("/.well-known/est/")? {
        ("", rest) => Some(rest.split_once('/').unwrap_or(("", rest))),
        (prefix, operation) => Some((prefix.trim_matches('/'), operation)),
    }
}

/// Returns the password of HTTP Basic authentication. The token alone identifies the device.
fn token(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    // Device names may contain colons, and tokens do not.
    let (_, password) = decoded.rsplit_once(':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| password.trim().to_owned())
}

/// Builds a response with a certs-only CMS message.
fn certs_only(certificates: &[Bytes], options: EstOptions) -> Response {
    let parsed: der::Result<Vec<_>> = certificates.iter().map(|der| Certificate::from_der(der)).collect();
    let der = match parsed.and_then(ContentInfo::try_from).and_then(|content| content.to_der()) {
        Ok(der) => der,
        Err(error) => {
            tracing::warn!(%error, "cannot encode the certificates of an EST response");
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        }
    };
    let body = match options.wraps_lines {
        true => der.chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line) + "\n").collect(),
        false => STANDARD.encode(der),
    };
    let content_type = "application/pkcs7-mime; smime-type=certs-only";
    ([("content-type", content_type), ("content-transfer-encoding", "base64")], body).into_response()
}

impl IntoResponse for RenewalError {
    fn into_response(self) -> Response {
        let (status, header) = match self {
            RenewalError::Invalid(_) => (StatusCode::BAD_REQUEST, None),
            RenewalError::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, None),
            RenewalError::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, Some([(header::WWW_AUTHENTICATE, "Basic realm=\"revoq\"")]))
            }
            RenewalError::Denied(_) => (StatusCode::FORBIDDEN, None),
            RenewalError::Unavailable(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, Some([(header::RETRY_AFTER, "60")]))
            }
        };
        (status, header, format!("{self}\n")).into_response()
    }
}

//! CRLs (RFC 2585) and OCSP (RFC 6960 appendix A) over HTTP.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use parking_lot::Mutex;
use revoq_limits::{Rate, RateLimiter};
use revoq_operations::{AuthorityId, StatusPublisher};
use revoq_pki::signer::ocsp::OcspFailure;
use revoq_replica::Error;
use revoq_replica::counts::LimitKind;
use tokio::time::timeout;
use tracing::{debug, error};

use super::{REQUEST_BYTES_MAX, REQUEST_TIMEOUT};
use crate::metrics::Metrics;

struct Responder {
    publisher: Arc<StatusPublisher>,
    rate: Rate,
    limiter: Mutex<RateLimiter>,
    started: Instant,
    metrics: Arc<Metrics>,
}

type Shared = State<Arc<Responder>>;

pub(super) fn router(publisher: Arc<StatusPublisher>, per_second: usize, metrics: Arc<Metrics>) -> Router {
    let rate = Rate::per_second(per_second as u64);
    Router::new()
        .route("/crl/{tenant}/{file}", get(crl))
        .route("/ocsp/{tenant}/{name}", post(ocsp_post))
        .route("/ocsp/{tenant}/{name}/", post(ocsp_post))
        .route("/ocsp/{tenant}/{name}/{*request}", get(ocsp_get))
        .fallback(async || {
            (StatusCode::NOT_FOUND, "use /crl/TENANT/AUTHORITY.crl or /ocsp/TENANT/AUTHORITY\n")
        })
        .with_state(Arc::new(Responder {
            publisher,
            rate,
            limiter: Mutex::default(),
            started: Instant::now(),
            metrics,
        }))
}

async fn crl(State(responder): Shared, Path((tenant, file)): Path<(String, String)>) -> Response {
    let signed = async {
        let id = responder.admit(&tenant, file.strip_suffix(".crl").unwrap_or_default())?;
        responder.publisher.crl(id).await.map_err(failure)
    };
    match responder.count("crl", signed.await) {
        Ok(crl) => content("application/pkix-crl", crl.der),
        Err(OcspFailure::Unauthorized) => {
            (StatusCode::NOT_FOUND, "no such issuing authority\n").into_response()
        }
        Err(_) => {
            let text = "this CRL is unavailable; try again, or run `revoqctl authority crl` to see why\n";
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
    }
}

async fn ocsp_post(
    State(responder): Shared,
    Path((tenant, name)): Path<(String, String)>,
    body: Body,
) -> Response {
    let request = timeout(REQUEST_TIMEOUT, to_bytes(body, REQUEST_BYTES_MAX)).await.ok().and_then(Result::ok);
    responder.ocsp(&tenant, &name, request.as_deref()).await
}

async fn ocsp_get(
    State(responder): Shared,
    Path((tenant, name, text)): Path<(String, String, String)>,
) -> Response {
    // Clients and proxies add a slash, drop the padding, or turn a plus sign into a space.
    let text = text.trim_start_matches('/').trim_end_matches('=').replace(' ', "+");
    responder.ocsp(&tenant, &name, STANDARD_NO_PAD.decode(text).ok().as_deref()).await
}

impl Responder {
    async fn ocsp(&self, tenant: &str, name: &str, request: Option<&[u8]>) -> Response {
        let signed = async {
            let id = self.admit(tenant, name)?;
            let request = request.ok_or(OcspFailure::MalformedRequest)?;
            self.publisher.ocsp(&id, request).await.map_err(failure)
        };
        let der = self.count("ocsp", signed.await).unwrap_or_else(|failure| failure.to_der().into());
        content("application/ocsp-response", der)
    }

    /// Applies the rate limit, and parses the authority in a path.
    fn admit(&self, tenant: &str, name: &str) -> Result<AuthorityId, OcspFailure> {
        let now = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if !self.limiter.lock().try_take(now, self.rate, 1_000) {
            self.metrics.counts.limit(LimitKind::RevocationRequests, 1);
            return Err(OcspFailure::TryLater);
        }
        tenant.parse().ok().zip(name.parse().ok()).ok_or(OcspFailure::Unauthorized)
    }

    fn count<T>(&self, protocol: &'static str, result: Result<T, OcspFailure>) -> Result<T, OcspFailure> {
        let outcome = match result {
            Ok(_) => "ok",
            Err(OcspFailure::MalformedRequest | OcspFailure::Unauthorized) => "invalid",
            Err(OcspFailure::TryLater | OcspFailure::InternalError) => "unavailable",
        };
        self.metrics.operations.revocation_request(protocol, outcome);
        result
    }
}

fn failure(error: Error) -> OcspFailure {
    match error {
        Error::Invalid { .. } => OcspFailure::MalformedRequest,
        Error::NotFound { .. } => OcspFailure::Unauthorized,
        error @ (Error::Read(_) | Error::Corrupt { .. } | Error::Signing(_)) => {
            error!(%error, "cannot publish the status of certificates");
            OcspFailure::InternalError
        }
        error => {
            debug!(%error, "the status of certificates is unavailable");
            OcspFailure::TryLater
        }
    }
}

/// A proxy must not answer from its cache, because that could hide a revocation.
fn content(media_type: &'static str, der: Bytes) -> Response {
    ([(header::CONTENT_TYPE, media_type), (header::CACHE_CONTROL, "no-cache")], der).into_response()
}

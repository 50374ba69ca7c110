//! Driver: serves health, metrics and root certificates over plain HTTP, for clients without gRPC.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::serve::ListenerExt as _;
use revoq_credentials::pem;
use revoq_replica::Error;
use revoq_replica::counts::LimitKind;
use revoq_replica::plane::ControlPlane;
use revoq_resources::open_files;
use revoq_resources::open_files::Peer;
use revoq_state::query;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::health::ReplicaHealth;
use crate::metrics::Metrics;

const PEM: (HeaderName, &str) = (header::CONTENT_TYPE, "application/x-pem-file");
const METRICS: (HeaderName, &str) =
    (header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8");

/// How long a scrape waits for the other replicas. After that, it returns the previous values of their
/// gauges.
const SURVEY_WAIT: Duration = Duration::from_millis(100);

/// The shared state of the handlers.
#[derive(Clone)]
pub(crate) struct HttpState {
    pub(crate) plane: Arc<ControlPlane>,
    pub(crate) health: Arc<ReplicaHealth>,
    pub(crate) metrics: Arc<Metrics>,
}

fn router(pages: HttpState) -> Router {
    Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route("/root.pem", get(root))
        .route("/authorities/{tenant}/{name}/root.pem", get(authority))
        .with_state(pages)
}

/// Serves until `shutdown`. Returns the server's task and the bound address.
pub(crate) async fn serve(
    pages: HttpState,
    listen: SocketAddr,
    shutdown: CancellationToken,
) -> Result<(JoinHandle<()>, SocketAddr), Error> {
    let failed = |cause| Error::Listen { address: listen.to_string(), cause };
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let counts = pages.metrics.counts.clone();
    let listener = listener.tap_io(move |socket| {
        counts.limit(LimitKind::Descriptors, usize::from(!open_files::admits(Peer::Monitor, socket)));
    });
    let server = tokio::spawn(async move {
        let serving = axum::serve(listener, router(pages)).with_graceful_shutdown(shutdown.cancelled_owned());
        if let Err(error) = serving.await {
            tracing::error!(%error, "the HTTP server failed");
        }
    });
    Ok((server, address))
}

/// Why a replica has no cluster yet.
#[derive(Default)]
pub(crate) struct Waiting {
    pub(crate) reason: String,
    /// Whether `/readyz?rollout=true` succeeds regardless, because the replica waits for one that a rollout
    /// replaces later.
    pub(crate) lets_rollout_pass: bool,
}

/// Serves the health endpoints of a replica that has no cluster yet, until `shutdown`.
pub(crate) async fn serve_waiting(
    listen: SocketAddr,
    waiting: watch::Receiver<Waiting>,
    shutdown: CancellationToken,
) -> Result<JoinHandle<()>, Error> {
    let failed = |cause| Error::Listen { address: listen.to_string(), cause };
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let router = Router::new().route("/healthz", get(async || "ok\n"));
    let router = router.route("/readyz", get(ready_waiting)).with_state(waiting);
    Ok(tokio::spawn(async move {
        let serving = axum::serve(listener, router).with_graceful_shutdown(shutdown.cancelled_owned());
        if let Err(error) = serving.await {
            tracing::error!(%error, "the HTTP server failed");
        }
    }))
}

#[derive(Deserialize)]
struct ReadyQuery {
    ignore: Option<IgnoredReadinessCheck>,
    /// The caller replaces the replicas in descending order of their names, each when the previous one is ready.
    #[serde(default)]
    rollout: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum IgnoredReadinessCheck {
    Messages,
}

async fn ready_waiting(
    State(waiting): State<watch::Receiver<Waiting>>,
    Query(query): Query<ReadyQuery>,
) -> Response {
    let waiting = waiting.borrow();
    let text = format!("this replica has no cluster yet: {}\n", waiting.reason);
    if query.rollout && waiting.lets_rollout_pass {
        return format!("the rollout may continue: {text}").into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {text}")).into_response()
}

async fn ready(State(pages): State<HttpState>, Query(query): Query<ReadyQuery>) -> Response {
    match pages.health.probe(matches!(query.ignore, Some(IgnoredReadinessCheck::Messages))) {
        None => "ready\n".into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")).into_response(),
    }
}

/// Updates the gauges that depend on the other replicas. Concurrent scrapes share one survey.
async fn survey(pages: &HttpState) {
    let Ok(running) = Arc::clone(&pages.metrics.survey).try_lock_owned() else { return };
    let plane = Arc::clone(&pages.plane);
    let metrics = Arc::clone(&pages.metrics);
    pages.plane.tasks.spawn(async move {
        match plane.cluster.survey().await {
            Ok(survey) => metrics.gauges.record(&survey, plane.state.group.status().node),
            Err(error) => tracing::debug!(%error, "cannot query the replicas"),
        }
        drop(running);
    });
    let _ = timeout(SURVEY_WAIT, pages.metrics.survey.lock()).await;
}

async fn metrics(State(pages): State<HttpState>) -> impl IntoResponse {
    tokio::join!(survey(&pages), pages.metrics.gauges.tenants.update(&pages.plane));
    let status = pages.plane.state.group.status();
    pages.metrics.storage.update(&pages.plane);
    let gauges = &pages.metrics.gauges;
    gauges.archive.update(&pages.plane);
    gauges.keys.update(&pages.plane.cluster);
    let count = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    gauges.leader.set(i64::from(status.leader == Some(status.node)));
    gauges.ready.set(i64::from(pages.health.probe(false).is_none()));
    gauges.term.set(count(status.term));
    gauges.expiry.update(&pages.plane.expiry);
    if let Ok(reader) = pages.plane.state.stale_read()
        && let (Ok(Some(last)), Ok(pruned)) = (query::audit_head(&reader), query::audit_pruned(&reader))
        && let Ok(aliases) = query::alias_count(&reader)
        && let Ok(pending) = query::pending_transition_count(&reader)
    {
        gauges.pending_transitions.set(count(pending));
        gauges.aliases.set(count(aliases));
        gauges.audit_entries.set(count(last.number - pruned.number));
    }
    gauges.applied.set(count(status.applied));
    gauges.committed.set(count(status.committed));
    gauges.members.set(i64::try_from(status.members.len()).unwrap_or(i64::MAX));
    gauges.differing.set(i64::try_from(status.differing.len()).unwrap_or(i64::MAX));
    gauges.watchers.set(i64::try_from(pages.plane.fencing.watchers.count()).unwrap_or(i64::MAX));
    gauges.usage_dropped.set(count(pages.plane.fencing.usage().dropped()));
    let messages = pages.plane.messages.status();
    let leads = messages.as_ref().is_some_and(|status| status.leader == Some(status.node));
    gauges.messages_leader.set(i64::from(leads));
    gauges.messages_term.set(count(messages.as_ref().map_or(0, |status| status.term)));
    gauges.messages_applied.set(count(messages.map_or(0, |status| status.applied)));
    pages.plane.state.counts.messages.measure_disk(&pages.plane.state.data.state());
    gauges.clock_skew.set(pages.plane.state.clock.skew() as f64 / 1_000.0);
    ([METRICS], pages.metrics.text())
}

async fn root(State(pages): State<HttpState>) -> Response {
    // The root can still change until a majority of the replicas are voters.
    if let Some(reason) = pages.health.awaiting_majority() {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response();
    }
    let read = || {
        let reader = pages.plane.state.stale_read()?;
        Ok(query::cluster(&reader)?.map(|cluster| cluster.authority_der))
    };
    certificate(read())
}

async fn authority(State(pages): State<HttpState>, Path((tenant, name)): Path<(String, String)>) -> Response {
    let read = || {
        let reader = pages.plane.state.stale_read()?;
        let (Ok(tenant), Ok(name)) = (tenant.parse(), name.parse()) else { return Ok(None) };
        Ok(query::authority(&reader, &tenant, &name)?.map(|authority| authority.der))
    };
    certificate(read())
}

fn certificate(found: Result<Option<Vec<u8>>, Error>) -> Response {
    match found {
        Ok(Some(der)) => ([PEM], pem::encode(pem::CERTIFICATE, &der)).into_response(),
        Ok(None) => (StatusCode::NOT_FOUND, "no such authority\n").into_response(),
        Err(error) => {
            tracing::error!(%error, "cannot read an authority");
            (StatusCode::INTERNAL_SERVER_ERROR, "internal error; see the replica's log\n").into_response()
        }
    }
}

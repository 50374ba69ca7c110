//! The HTTP listener for health checks and metrics.

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::ListenerExt as _;
use revoq_resources::open_files::{self, Peer};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::NodeComponents;
use crate::router::usage_metrics;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves requests until `stop` is cancelled.
pub(crate) async fn serve(listener: TcpListener, node: Arc<NodeComponents>, stop: CancellationToken) {
    let refused = node.metrics.limits.descriptors.clone();
    let router = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .with_state(node);
    let listener = listener.tap_io(move |socket| {
        if !open_files::admits(Peer::Monitor, socket) {
            refused.inc();
        }
    });
    let served = axum::serve(listener, router).with_graceful_shutdown(stop.cancelled_owned()).await;
    if let Err(error) = served {
        tracing::error!(%error, "the HTTP listener failed");
    }
}

/// Serves health checks while the node is joining, until `stop` is cancelled. The node is live, but not
/// ready.
pub(crate) async fn serve_joining(listener: TcpListener, stop: CancellationToken) {
    let ready = || async {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready: the node has not joined the cluster yet\n")
    };
    let router = Router::new().route("/healthz", get(|| async { "ok\n" })).route("/readyz", get(ready));
    let served = axum::serve(listener, router).with_graceful_shutdown(stop.cancelled_owned()).await;
    if let Err(error) = served {
        tracing::error!(%error, "the HTTP listener failed");
    }
}

/// Responds with 200 while new sessions are served, and otherwise with 503 and the reason. An outage of the
/// message log is reported on a second line. It affects all nodes alike, so it does not change the status
/// code.
///
/// With `?ignore=shutdown`, a node that is shutting down responds with 200. Kubernetes sends it no new clients anyway,
/// and would cut the QUIC connections of a pod that is not ready.
async fn ready(State(node): State<Arc<NodeComponents>>, RawQuery(query): RawQuery) -> impl IntoResponse {
    if query.as_deref() == Some("ignore=shutdown") && node.access.is_leaving() {
        return (StatusCode::OK, "shutting down\n".to_owned());
    }
    let outage = node.log_client.outage().map_or_default(|outage| outage + "\n");
    match node.not_ready_reason() {
        None => (StatusCode::OK, format!("ready\n{outage}")),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n{outage}")),
    }
}

async fn metrics(State(node): State<Arc<NodeComponents>>) -> impl IntoResponse {
    node.update_gauges();
    ([(header::CONTENT_TYPE, OPEN_METRICS)], node.metrics.encode(&usage_metrics(&node.router.usage())))
}

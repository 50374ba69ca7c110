//! Driver: moves the connections of the message log to its runtime.
//!
//! On the main runtime, each of their frames would wake a thread of both runtimes, and their encryption would
//! compete with credential changes. Nodes mark these connections with [`MESSAGE_LOG_FRAME_SIZE`]. The mark
//! grants nothing: both runtimes serve the same services with the same access control.
//!
//! This lowers the p99 of `revoq-bench revoke --scenario flood` from 8.6 to 6.9 ms, and the CPU time of
//! `persistent --workloads steady` from 144 to 130 µs (medians of five release runs on two cores).

use std::io;
use std::sync::Arc;

use revoq_pki::signer::ClusterRole;
use revoq_proto::client::MESSAGE_LOG_FRAME_SIZE;
use revoq_replica::message_log::MessageLogHost;
use tonic::transport::server::Connected as _;
use tracing::debug;

use crate::listener::TlsConnection;

/// A client begins with a fixed string and a SETTINGS frame (RFC 9113 section 3.4).
const MAGIC_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 4;
const SETTINGS_MAX_FRAME_SIZE: [u8; 2] = [0, 5];

/// Passes a connection of the message log to `serve` on that log's runtime, and returns any other connection.
pub(super) async fn place<F: Future<Output = ()> + Send>(
    mut connection: TlsConnection,
    messages: Arc<MessageLogHost>,
    serve: impl FnOnce(TlsConnection) -> F + Send + 'static,
) -> io::Result<Option<TlsConnection>> {
    if !is_marked(&mut connection).await? {
        return Ok(Some(connection));
    }
    // The connection is closed when the log is opened or closed, so that its successor is placed correctly.
    let (runtime, replaced) = messages.runtime();
    connection.abort_after(replaced);
    let Some(runtime) = runtime else { return Ok(Some(connection)) };
    runtime.spawn(async move {
        if let Err(error) = connection.move_to_current_runtime() {
            debug!(%error, "cannot move a socket to the message log's threads");
        }
        serve(connection).await;
    });
    Ok(None)
}

async fn is_marked(connection: &mut TlsConnection) -> io::Result<bool> {
    let role = connection.connect_info().certificate.and_then(|certificate| certificate.role);
    if !matches!(role, Some(ClusterRole::Broker | ClusterRole::Replica)) {
        return Ok(false);
    }
    let start = MAGIC_BYTES + FRAME_HEADER_BYTES;
    let [0, 0, length, SETTINGS, ..] = connection.peek(start).await?[MAGIC_BYTES..] else { return Ok(false) };
    let (settings, _) = connection.peek(start + usize::from(length)).await?[start..].as_chunks::<6>();
    let size = MESSAGE_LOG_FRAME_SIZE.to_be_bytes();
    Ok(settings.iter().any(|setting| setting[..2] == SETTINGS_MAX_FRAME_SIZE && setting[2..] == size))
}

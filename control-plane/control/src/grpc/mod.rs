//! Driver: the gRPC server over the listener.

mod access;
mod admin;
mod backups;
mod denials;
mod enrolment;
mod identity;
mod join_tokens;
mod jwt_login;
mod lookups;
mod new_fields;
mod node;
mod placement;
mod recovery;
mod requirement;
mod uploads;

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{TryStreamExt as _, stream};
use revoq_api::Api;
use revoq_operations::NodeOperations;
use revoq_pki::AcceptedSecrets;
use revoq_proto::client::{MESSAGE_LOG_FRAME_SIZE, ping_timeout};
use revoq_proto::v1::backups_server::BackupsServer;
use revoq_proto::v1::enrolment_server::EnrolmentServer;
use revoq_proto::v1::expiry_reports_server::ExpiryReportsServer;
use revoq_proto::v1::founding_server::FoundingServer;
use revoq_proto::v1::joining_server::JoiningServer;
use revoq_proto::v1::jwt_login_server::JwtLoginServer;
use revoq_proto::v1::load_reports_server::LoadReportsServer;
use revoq_proto::v1::lookups_server::LookupsServer;
use revoq_proto::v1::node_renewal_server::NodeRenewalServer;
use revoq_proto::v1::node_server::NodeServer;
use revoq_proto::v1::notices_server::NoticesServer;
use revoq_proto::v1::peer_archive_server::PeerArchiveServer;
use revoq_proto::v1::peer_jwks_server::PeerJwksServer;
use revoq_proto::v1::peer_keys_server::PeerKeysServer;
use revoq_proto::v1::peer_responses_server::PeerResponsesServer;
use revoq_proto::v1::peer_server::PeerServer;
use revoq_proto::v1::recovery_server::RecoveryServer;
use revoq_proto::v1::segments_server::SegmentsServer;
use revoq_proto::v1::tunnels_server::TunnelsServer;
use revoq_proto::{FILE_DESCRIPTOR_SET, GRPC_MESSAGE_MAX};
use revoq_replica::Error;
use revoq_replica::cluster::keys::PeerKeysService;
use revoq_replica::message_log::{MessageLogHost, MessagesService, RaftRouter};
use revoq_replica::notice_service::NoticeService;
use revoq_replica::peer_service::PeerService;
use revoq_replica::peers::ReplicaIdentity;
use revoq_replica::plane::ControlPlane;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tracing::error;

use crate::discovery::DiscoveryService;
use crate::health::ReplicaHealth;
use crate::listener::TlsListener;
use access::AccessLayer;
pub(crate) use access::GrpcAccess;
use backups::BackupService;
use enrolment::EnrolmentService;
use join_tokens::JoinTokenService;
use node::NodeService;

/// A peer that does not respond to a ping is disconnected.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent calls per connection.
const STREAMS_MAX: u32 = 1_024;
const STREAM_WINDOW: u32 = 4 * 1_024 * 1_024;
const CONNECTION_WINDOW: u32 = 16 * 1_024 * 1_024;

/// The services of the gRPC server.
pub(crate) struct GrpcServices {
    pub(crate) api: Api,
    pub(crate) nodes: NodeOperations,
    /// The replicas' secret.
    pub(crate) secret: Option<AcceptedSecrets>,
    /// Serves replicas that are discovering their cluster.
    pub(crate) discovery: Option<DiscoveryService>,
    /// The secret with which broker nodes join.
    pub(crate) broker_secret: Option<AcceptedSecrets>,
    pub(crate) plane: Arc<ControlPlane>,
    pub(crate) access: Arc<GrpcAccess>,
    pub(crate) health: Arc<ReplicaHealth>,
}

/// Serves until `shutdown`, and then until open calls have ended.
pub(crate) fn serve(
    services: GrpcServices,
    listener: TlsListener,
    shutdown: CancellationToken,
) -> Result<JoinHandle<()>, Error> {
    let (reporter, health) = tonic_health::server::health_reporter();
    tokio::spawn(services.health.report(reporter, shutdown.clone()));
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let failed = |error: tonic_reflection::server::Error| Error::Transport(error.to_string());
    let current = reflection().build_v1().map_err(failed)?;
    let older = reflection().build_v1alpha().map_err(failed)?;
    let peer = PeerServer::new(PeerService::new(services.plane.clone()))
        .max_decoding_message_size(GRPC_MESSAGE_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_MAX);
    let ControlPlane { state, fencing, messages, .. } = &*services.plane;
    let node = NodeServer::new(NodeService { nodes: services.nodes.clone(), fencing: fencing.clone() })
        .max_decoding_message_size(GRPC_MESSAGE_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_MAX);
    let (log, log_reads) = MessagesService::servers(messages, &state.counts);
    let backups = Arc::new(BackupService { api: services.api, secret: services.secret });
    let routes = admin::routes(&backups.api)
        .add_service(node)
        .add_service(EnrolmentServer::new(EnrolmentService(services.nodes.clone())))
        .add_service(JwtLoginServer::new(jwt_login::JwtLoginService(services.nodes.clone())))
        .add_service(LookupsServer::new(lookups::LookupService(services.nodes.clone())))
        .add_service(peer)
        .add_service(NoticesServer::new(NoticeService(services.plane.clone())))
        .add_service(RecoveryServer::new(recovery::RecoveryService(services.nodes.clone())))
        .add_service(PeerJwksServer::new(services.plane.jwks.clone()))
        .add_service(ExpiryReportsServer::from_arc(services.plane.expiry.reports.clone()))
        .add_service(NodeRenewalServer::new(services.plane.expiry.renewal_service()))
        .add_service(LoadReportsServer::from_arc(services.plane.brokers.load.clone()))
        .add_service(PeerKeysServer::new(PeerKeysService(services.plane.cluster.clone())))
        .add_service(PeerResponsesServer::from_arc(services.plane.responses.clone()))
        .add_service(PeerArchiveServer::from_arc(services.plane.archiver.clone()))
        .add_service(services.plane.brokers.clone().inquiry_service())
        .add_service(services.plane.brokers.clone().relay_service())
        .add_service(log)
        .add_service(log_reads)
        .add_service(TunnelsServer::from_arc(Arc::clone(messages)))
        .add_service(RaftRouter::new(messages))
        .add_service(BackupsServer::from_arc(backups.clone()))
        .add_service(SegmentsServer::from_arc(backups))
        .add_service(health)
        .add_service(current)
        .add_service(older);
    let routes = match services.discovery {
        Some(host) => routes.add_service(FoundingServer::new(host)),
        None => routes,
    };
    let routes = match services.broker_secret {
        Some(secret) => {
            routes.add_service(JoiningServer::new(JoinTokenService { nodes: services.nodes, secret }))
        }
        None => routes,
    };
    let identity = services.plane.expiry.identity.clone();
    Ok(tokio::spawn(serve_routes(
        routes,
        services.access,
        identity,
        Arc::clone(messages),
        listener,
        shutdown,
    )))
}

async fn serve_routes(
    routes: Routes,
    access: Arc<GrpcAccess>,
    identity: ReplicaIdentity,
    messages: Arc<MessageLogHost>,
    listener: TlsListener,
    shutdown: CancellationToken,
) {
    let routes = routes.prepare();
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(ping_timeout(KEEPALIVE_TIMEOUT)))
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .layer(AccessLayer::new(access));
    let router = server.clone().add_routes(routes.clone());
    let bulk = server.max_frame_size(MESSAGE_LOG_FRAME_SIZE);
    let serve_one = move |connection| async move {
        // This returns once it has spawned the connection's task.
        let incoming = stream::iter([io::Result::Ok(connection)]);
        log_failure(bulk.serve_with_incoming(routes, incoming).await);
    };
    let incoming = listener
        .incoming(shutdown.clone())
        .inspect_ok(move |connection| connection.abort_when_distrusted(&identity))
        .map_ok(move |connection| placement::place(connection, Arc::clone(&messages), serve_one.clone()))
        // The listener limits the number of connections.
        .try_buffer_unordered(usize::MAX)
        .try_filter_map(|connection| ready(Ok(connection)));
    log_failure(router.serve_with_incoming_shutdown(incoming, shutdown.cancelled_owned()).await);
}

fn log_failure(served: Result<(), tonic::transport::Error>) {
    if let Err(error) = served {
        error!(%error, "the gRPC server failed");
    }
}

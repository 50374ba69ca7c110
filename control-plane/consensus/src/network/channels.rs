//! gRPC channels to the other replicas.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use revoq_proto::v1::RaftCall;
use revoq_proto::v1::raft_call::Kind;
use revoq_proto::v1::raft_client::RaftClient;
use tokio::runtime::Handle;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::config::MESSAGE_SIZE_MAX;
use crate::types::encode;
use crate::{Error, Features};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEPALIVE: Duration = Duration::from_secs(2);
const STREAM_WINDOW: u32 = 2 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// Creates channels to other replicas. The host process implements it to supply its TLS identity and trust
/// roots.
pub trait Dial: Send + Sync + 'static {
    /// Returns a channel that connects on first use and reconnects after a failure.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    fn channel(&self, address: &str) -> Result<Channel, Error>;

    /// Like [`Dial::channel`], for snapshots. Its keepalive pings must be allowed to wait behind bulk data.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    fn bulk_channel(&self, address: &str) -> Result<Channel, Error> {
        self.channel(address)
    }

    /// Returns a number that changes when earlier channels must be replaced, such as after a certificate renewal.
    fn generation(&self) -> u64 {
        0
    }
}

/// Configures an endpoint for replica traffic: no delay for small messages, and keepalives to detect dead
/// peers.
#[must_use]
pub fn tune_endpoint(endpoint: Endpoint) -> Endpoint {
    endpoint
        .tcp_nodelay(true)
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
}

/// A class of traffic with its own connection, so that bulk transfers do not delay anything else.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TrafficClass {
    Log,
    Heartbeat,
    Snapshot,
}

/// The channels of one group, created on first use.
pub(crate) struct ReplicaChannels {
    pub(crate) group: u32,
    dial: Arc<dyn Dial>,
    features: Arc<Features>,
    /// The group's runtime. A channel runs where it was created, which must not depend on its first user.
    runtime: Handle,
    open: Mutex<HashMap<(String, TrafficClass, u64), RaftClient<Channel>>>,
}

impl ReplicaChannels {
    pub(crate) fn new(group: u32, dial: Arc<dyn Dial>, features: Arc<Features>) -> Self {
        Self { group, dial, features, runtime: Handle::current(), open: Mutex::new(HashMap::new()) }
    }

    pub(crate) fn client(
        &self,
        address: &str,
        class: TrafficClass,
    ) -> Result<RaftClient<Channel>, CallError> {
        let mut open = self.open.lock();
        let generation = self.dial.generation();
        let key = (address.to_owned(), class, generation);
        if let Some(client) = open.get(&key) {
            return Ok(client.clone());
        }
        let _runtime = self.runtime.enter();
        let channel = match class {
            TrafficClass::Snapshot => self.dial.bulk_channel(address),
            TrafficClass::Log | TrafficClass::Heartbeat => self.dial.channel(address),
        };
        let channel = channel.map_err(|e| CallError::Unsent(e.to_string()))?;
        let client = RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_SIZE_MAX)
            .max_encoding_message_size(MESSAGE_SIZE_MAX);
        open.retain(|(.., created_in), _| *created_in == generation);
        open.insert(key, client.clone());
        Ok(client)
    }

    /// Checks that a replica can receive a snapshot. A replica that lacks a required feature would
    /// misinterpret it, and exporting the state for an unreachable replica is wasted work.
    pub(crate) async fn probe(&self, address: &str, node: u64, timeout: Duration) -> Result<(), CallError> {
        let payload = encode(&0_u64).map_err(|e| CallError::Unsent(e.to_string()))?;
        self.call(address, node, TrafficClass::Snapshot, Kind::Digest, payload, timeout).await.map(drop)
    }

    /// Sends one request to this group's replica at `address`.
    pub(crate) async fn call(
        &self,
        address: &str,
        node: u64,
        class: TrafficClass,
        kind: Kind,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let reply = self.send(address, class, self.request(node, kind, payload));
        tokio::time::timeout(timeout, reply).await.unwrap_or(Err(CallError::Timeout(timeout)))
    }

    /// Addresses a request to the replica `node` of this group.
    pub(crate) fn request(&self, node: u64, kind: Kind, payload: Vec<u8>) -> RaftCall {
        let group = self.group;
        let kind = kind.into();
        let payload = payload.into();
        self.features.guard(RaftCall { group, kind, payload, node, ..RaftCall::default() })
    }

    /// Like [`ReplicaChannels::call`], without a timeout.
    pub(crate) async fn send(
        &self,
        address: &str,
        class: TrafficClass,
        call: RaftCall,
    ) -> Result<Bytes, CallError> {
        Ok(self.client(address, class)?.call(call).await?.into_inner().payload)
    }
}

/// The target node id of a request that any replica at the address may handle.
pub(crate) const ANY_NODE: u64 = 0;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was never sent.
    #[error("not reachable: {0}")]
    Unsent(String),
    /// The peer rejected the request without executing it.
    #[error("rejected: {0}")]
    Rejected(String),
    /// The peer or the connection failed, possibly after the request was sent.
    #[error("failed: {0}")]
    Broken(String),
    /// No response arrived in time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
}

impl From<tonic::Status> for CallError {
    fn from(status: tonic::Status) -> Self {
        let mut source = std::error::Error::source(&status);
        while let Some(error) = source {
            if error.is::<tonic::ConnectError>() {
                return Self::Unsent(error.to_string());
            }
            source = error.source();
        }
        let text = format!("{}: {}", status.code(), status.message());
        match status.code() {
            Code::NotFound
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::InvalidArgument
            | Code::Unimplemented => Self::Rejected(text),
            _ => Self::Broken(text),
        }
    }
}

//! Calls between the nodes of a cluster.
mod dial;
mod identity;
mod probes;

use std::collections::HashMap;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::Dial;
use revoq_proto::GRPC_MESSAGE_MAX;
use revoq_proto::v1::PeerRecoverMessagesRequest;
use revoq_proto::v1::peer_client::PeerClient;
use tokio::runtime::Handle;
use tonic::transport::Channel;
use tonic::{Request, Status};

pub use dial::MutualTlsDialer;
pub use identity::ReplicaIdentity;

/// The metadata key that marks a refusal as due to an unknown caller, regardless of any clock.
pub const UNKNOWN_CALLER: &str = "unknown-caller";

/// The maximum number of cached connections. It exceeds any cluster's size, so only stale addresses fill it.
const CHANNELS_MAX: usize = 64;

/// Clients for the other replicas, with one lazily opened connection each.
pub struct PeerClients {
    dial: Arc<dyn Dial>,
    /// Runs the connections, even those that a task of the message log uses first.
    runtime: Handle,
    channels: Mutex<HashMap<(String, u64), Channel>>,
    probes: probes::Probes,
}

impl PeerClients {
    pub fn new(dial: Arc<dyn Dial>) -> PeerClients {
        PeerClients {
            dial,
            runtime: Handle::current(),
            channels: Mutex::default(),
            probes: Default::default(),
        }
    }

    /// Makes the replica at `address` the only member of the message log, in a term after `term`.
    #[boxed]
    pub async fn recover_messages(&self, address: &str, term: u64) -> Result<(), Status> {
        self.client(address)?.recover_messages(PeerRecoverMessagesRequest { term }).await.map(drop)
    }

    pub fn client(&self, address: &str) -> Result<PeerClient<Channel>, Status> {
        Ok(PeerClient::new(self.channel(address)?)
            .max_decoding_message_size(GRPC_MESSAGE_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_MAX))
    }

    pub(crate) fn channel(&self, address: &str) -> Result<Channel, Status> {
        let key = (address.to_owned(), self.dial.generation());
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let _runtime = self.runtime.enter();
        let channel = self.dial.channel(address).map_err(|error| Status::unavailable(error.to_string()))?;
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.retain(|(_, generation), _| *generation == key.1);
        channels.insert(key, channel.clone());
        Ok(channel)
    }
}

/// Returns the caller of a request.
pub fn caller<T>(request: &Request<T>) -> AuthenticatedCaller {
    request.extensions().get::<AuthenticatedCaller>().cloned().unwrap_or(AuthenticatedCaller::Anonymous)
}

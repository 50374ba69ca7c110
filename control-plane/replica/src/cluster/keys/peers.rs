//! Both sides of the `PeerKeys` service.

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use revoq_consensus::Member;
use revoq_pki::{KeyEncryptionKey, SealingKey};
use revoq_proto::v1;
use revoq_proto::v1::peer_keys_client::PeerKeysClient;
use revoq_proto::v1::peer_keys_server::PeerKeys;
use revoq_state::cluster::key_rotation::SealingKeyId;
use revoq_state::query;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tracing::debug;

use crate::cluster::Cluster;
use crate::error::Error;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves the other replicas. The access layer requires a replica's certificate.
pub struct PeerKeysService(pub Arc<Cluster>);

#[tonic::async_trait]
impl PeerKeys for PeerKeysService {
    async fn store(&self, request: Request<v1::PeerKey>) -> Result<Response<v1::StoreKeyResponse>, Status> {
        self.0.store_pending_key(from_wire(request.get_ref())?).await?;
        Ok(Response::new(v1::StoreKeyResponse {}))
    }

    async fn fetch(&self, request: Request<v1::FetchKeyRequest>) -> Result<Response<v1::PeerKey>, Status> {
        let key = self.0.seal.key(SealingKeyId(request.get_ref().id)).map_err(Error::from)?;
        Ok(Response::new(to_wire(&key)))
    }

    async fn inventory(&self, _: Request<v1::ShowKeysRequest>) -> Result<Response<v1::KeyInventory>, Status> {
        Ok(Response::new(self.0.key_inventory()))
    }
}

impl Cluster {
    /// Returns the keys and secrets of every replica that responds, with its node number.
    #[boxed]
    pub async fn key_inventories(&self) -> Vec<(u64, v1::KeyInventory)> {
        let others =
            self.call_key_peers(|mut peer| async move { peer.inventory(v1::ShowKeysRequest {}).await });
        let others =
            others.await.into_iter().filter_map(|(member, inventory)| Some((member.node, inventory?)));
        others.chain([(self.state.group.status().node, self.key_inventory())]).collect()
    }

    /// Warns if a secret that admits broker nodes also admits replicas.
    pub fn secrets_warning(&self) -> Option<&'static str> {
        self.secrets.brokers.iter().any(|digest| self.secrets.replicas.contains(digest)).then_some(
            "`broker_secret` equals `secret`, or one of their previous values, so every broker node can administer the \
             cluster and open its backups: rotate both to different values",
        )
    }

    fn key_inventory(&self) -> v1::KeyInventory {
        let keys = self.seal.ids().iter().map(|id| id.0).collect();
        let signer_problems = self.signer.problems().into_iter().collect();
        v1::KeyInventory { keys, secrets: Some(self.secrets.clone()), signer_problems }
    }

    /// Stores the pending key on all replicas. Returns the node numbers of those that have confirmed it.
    pub(super) async fn distribute_key(&self, key: &SealingKey) -> Result<Vec<u64>, Error> {
        self.store_pending_key(key.clone()).await?;
        let others = self.call_key_peers(|mut peer| async move { peer.store(to_wire(key)).await }).await;
        let others = others.into_iter().filter_map(|(member, stored)| stored.map(|_| member.node));
        Ok(others.chain([self.state.group.status().node]).collect())
    }

    /// Stores a key only if the log has announced it, which bounds the size of the keyring.
    async fn store_pending_key(&self, key: SealingKey) -> Result<(), Error> {
        self.state.group.wait_applied(key.id.0, RESPONSE_TIMEOUT).await?;
        if query::sealing_keys(&self.state.stale_read()?)?.pending != Some(key.id) {
            let text = "another request is rotating the key-encryption key; see `revoqctl cluster keys`";
            return Err(Error::Precondition(text.to_owned()));
        }
        self.store_key(key).await
    }

    /// Fetches a key from any replica that has it.
    pub(super) async fn fetch_key(&self, id: SealingKeyId) -> Result<SealingKey, Error> {
        let request = v1::FetchKeyRequest { id: id.0 };
        let responses = self.call_key_peers(|mut peer| async move { peer.fetch(request).await }).await;
        from_wire(&responses.into_iter().find_map(|(_, key)| key).ok_or(revoq_pki::Error::MissingKey(id))?)
    }

    /// Calls all other replicas concurrently. A response is `None` if the call failed.
    async fn call_key_peers<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call: impl Fn(PeerKeysClient<Channel>) -> F,
    ) -> Vec<(Member, Option<T>)> {
        let mut status = self.state.group.status();
        status.members.retain(|member| member.node != status.node);
        let calls = status.members.into_iter().map(|member| {
            let call = self.state.peers.channel(&member.address).map(PeerKeysClient::new).map(&call);
            async move {
                let response = timeout(RESPONSE_TIMEOUT, async { call?.await }).await;
                let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
                let response =
                    response.inspect_err(|status| debug!(member.node, %status, "a key request failed"));
                (member, response.ok().map(Response::into_inner))
            }
        });
        join_all(calls).await
    }
}

fn to_wire(key: &SealingKey) -> v1::PeerKey {
    v1::PeerKey { id: key.id.0, key: key.key.bytes().to_vec().into() }
}

fn from_wire(wire: &v1::PeerKey) -> Result<SealingKey, Error> {
    Ok(SealingKey { id: SealingKeyId(wire.id), key: KeyEncryptionKey::from_bytes(&wire.key)?.into() })
}

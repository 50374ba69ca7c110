//! The key-encryption key and the shared secrets.

use std::collections::BTreeMap;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::NodeKind;
use revoq_proto::v1;
use revoq_proto::v1::show_keys_response::Replica;
use revoq_replica::Error;
use revoq_state::query;

use crate::admin::AdminOperations;

impl AdminOperations {
    /// Reports the current key, and which keys and secrets each replica has.
    pub(crate) async fn show_keys(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::ShowKeysRequest,
    ) -> Result<v1::ShowKeysResponse, Error> {
        let reader = self.read(self.access.permit(caller, AdminAction::ShowKeys)?).await?;
        let (keys, nodes) = (query::sealing_keys(&reader)?, query::nodes(&reader)?);
        let mut inventories = BTreeMap::from_iter(self.cluster.key_inventories().await);
        let replicas = nodes.iter().filter(|node| node.kind == NodeKind::Replica).map(|node| Replica {
            node: node.id.0,
            name: node.name.to_string(),
            inventory: inventories.remove(&node.id.0),
        });
        Ok(v1::ShowKeysResponse {
            revision: reader.applied(),
            key: keys.current.0,
            rotated_ms: keys.rotated.map_or(0, |time| time.0),
            previous_key: keys.previous.map(|id| id.0),
            replicas: replicas.collect(),
        })
    }

    /// Replaces the key-encryption key.
    pub(crate) async fn rotate_key(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::RotateKeyRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        self.access.permit(caller, AdminAction::RotateKey)?;
        self.cluster.rotate_key(&caller.to_string()).await
    }
}

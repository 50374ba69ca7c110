//! The key-encryption key, the shared secrets and the external keys of authorities.

use std::collections::BTreeMap;

use revoq_api::AdminAction;
use revoq_credentials::{NodeId, NodeKind};
use revoq_proto::v1;
use revoq_proto::v1::show_keys_response::Replica;
use revoq_replica::Error;
use revoq_state::query;

use super::warnings::{first_few, format_truncated_list};
use crate::admin::AdminOperations;

impl AdminOperations {
    /// Reports the current key, and which keys and secrets each replica has.
    pub(crate) async fn show_keys(&self, _: v1::ShowKeysRequest) -> Result<v1::ShowKeysResponse, Error> {
        let reader = self.read(self.permit(AdminAction::ShowKeys)?).await?;
        let keys = query::sealing_keys(&reader)?;
        let nodes = query::nodes(&reader)?;
        let mut inventories = BTreeMap::from_iter(self.cluster.key_inventories().await);
        let replicas = nodes.iter().filter(|node| node.kind == NodeKind::Replica).map(|node| Replica {
            node: node.id.0,
            name: node.name.to_string(),
            inventory: inventories.remove(&node.id.0),
        });
        let external_keys = query::external_keys(&reader)?.into_iter().map(|row| v1::ExternalKey {
            name: row.key.name,
            tenant: row.tenant.to_string(),
            authority: row.authority.to_string(),
        });
        Ok(v1::ShowKeysResponse {
            external_keys: external_keys.collect(),
            revision: reader.applied(),
            key: keys.current.0,
            rotated_ms: keys.rotated.map_or(0, |time| time.0),
            previous_key: keys.previous.map(|id| id.0),
            replicas: replicas.collect(),
        })
    }

    /// Returns why replicas cannot use external keys.
    pub(super) async fn signer_warnings(&self) -> Result<Vec<String>, Error> {
        if query::external_keys(&self.state.stale_read()?)?.is_empty() {
            return Ok(Vec::new());
        }
        let mut replicas = BTreeMap::<_, Vec<_>>::new();
        for (node, inventory) in self.cluster.key_inventories().await {
            let Some(node) = query::node(&self.state.stale_read()?, NodeId(node))? else { continue };
            for problem in inventory.signer_problems {
                replicas.entry(problem).or_default().push(node.name.clone());
            }
        }
        let each = replicas.into_iter().map(|((key, problem), mut names)| {
            names.sort();
            let names = format_truncated_list(names.iter());
            format!("the external key `{key}` cannot sign on {names}, so its authority issues nothing there: {problem}")
        });
        Ok(first_few(each, "external keys cannot sign; `revoqctl cluster keys --output json` lists them"))
    }

    /// Replaces the key-encryption key.
    pub(crate) async fn rotate_key(&self, _: v1::RotateKeyRequest) -> Result<v1::ChangeResponse, Error> {
        self.permit(AdminAction::RotateKey)?;
        self.cluster.rotate_key(&self.caller().to_string()).await
    }
}

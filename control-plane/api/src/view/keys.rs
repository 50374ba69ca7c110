//! The key-encryption keys and shared secrets of the replicas.
use std::collections::BTreeMap;

use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, from_wire};

/// The cluster's key-encryption key. A key's id is the revision at which its rotation began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ClusterKeys {
    /// The revision that the responding replica had applied.
    pub revision: u64,
    /// The id of the current key.
    pub key: u64,
    /// When the key was last rotated.
    pub rotated: Timestamp,
    /// The id of the previous key, until the rotation has finished.
    pub previous_key: Option<u64>,
    /// The keys and secrets of each replica.
    pub replicas: Vec<ReplicaKeys>,
    /// The keys of authorities that are in the signer.
    pub external_keys: Vec<ExternalKey>,
}

impl From<v1::ShowKeysResponse> for ClusterKeys {
    fn from(wire: v1::ShowKeysResponse) -> ClusterKeys {
        from_wire!(wire => ClusterKeys {
            revision, key, previous_key;
            rotated: wire.rotated_ms.into(),
            replicas: wire.replicas.into_iter().map(Into::into).collect(),
            external_keys: wire.external_keys.into_iter().map(Into::into).collect(),
        })
    }
}

impl Tabular for ClusterKeys {
    const COLUMNS: &'static [&'static str] = &["key", "rotated", "previous_key"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self: key, rotated, [previous_key] }
    }
}

/// The keys and secrets of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ReplicaKeys {
    /// The node number.
    pub node: u64,
    /// The node name.
    pub name: String,
    /// Whether the replica responded. If not, the lists are empty.
    pub responded: bool,
    /// The ids of the keys in its data directory.
    pub keys: Vec<u64>,
    /// Short digests of `secret` and `previous_secret`.
    pub secrets: Vec<String>,
    /// Short digests of `broker_secret` and `previous_broker_secret`.
    pub broker_secrets: Vec<String>,
    /// Why the replica cannot sign with an external key, by the name of the key.
    pub signer_problems: BTreeMap<String, String>,
}

impl From<v1::show_keys_response::Replica> for ReplicaKeys {
    fn from(wire: v1::show_keys_response::Replica) -> ReplicaKeys {
        let responded = wire.inventory.is_some();
        let v1::KeyInventory { keys, secrets, signer_problems } = wire.inventory.unwrap_or_default();
        let v1::SecretDigests { replicas: secrets, brokers: broker_secrets } = secrets.unwrap_or_default();
        let signer_problems = signer_problems.into_iter().collect();
        ReplicaKeys {
            node: wire.node,
            name: wire.name,
            responded,
            keys,
            secrets,
            broker_secrets,
            signer_problems,
        }
    }
}

impl Tabular for ReplicaKeys {
    const COLUMNS: &'static [&'static str] = &["node", "name", "keys", "secrets", "broker_secrets"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let keys: Vec<_> = self.keys.iter().map(u64::to_string).collect();
        let keys = if self.responded { keys.join(", ") } else { "no response".to_owned() };
        fields! { self:
            node, name,
            "keys" => keys,
            "secrets" => self.secrets.join(", "),
            "broker_secrets" => self.broker_secrets.join(", "),
        }
    }
}

/// A key in the replicas' signer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ExternalKey {
    /// The name of the key in the signer.
    pub name: String,
    /// The tenant.
    pub tenant: String,
    /// The authority, or the request for one.
    pub authority: String,
}

impl From<v1::ExternalKey> for ExternalKey {
    fn from(wire: v1::ExternalKey) -> ExternalKey {
        ExternalKey { name: wire.name, tenant: wire.tenant, authority: wire.authority }
    }
}

impl Tabular for ExternalKey {
    const COLUMNS: &'static [&'static str] = &["external_key", "tenant", "authority"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self: "external_key" => self.name.clone(), tenant, authority }
    }
}

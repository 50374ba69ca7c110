//! Stored rows for the cluster.

use std::fmt;

use minicbor::{Decode, Encode};
use revoq_credentials::{Millis, NodeKind, NodeName, Shown, TenantName};

/// The cluster's identity, stored in a single row.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Cluster {
    /// The cluster name.
    #[n(0)]
    pub name: String,
    /// The certificate of the cluster authority, DER.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub authority_der: Vec<u8>,
    /// The cluster authority's private key, sealed with the replicas' key-encryption key.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sealed_authority_key: Vec<u8>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A replica in the desired membership.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Seat {
    /// The node name.
    #[n(0)]
    pub name: NodeName,
    /// The `host:port` at which other replicas reach this one.
    #[n(1)]
    pub address: String,
}

/// The label that precedes an administrator's fingerprint in the audit log. The text is frozen.
pub(crate) fn audit_credential_label(shows: Option<Shown>) -> &'static str {
    match shows {
        None => "fingerprint",
        Some(Shown::Token) => "token",
    }
}

/// A token that authorizes nodes to join. The secret is displayed once and never stored.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JoinToken {
    /// SHA-256 of the secret.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    /// The kind of node that may join.
    #[n(1)]
    pub kind: NodeKind,
    /// The remaining uses. `None` means unlimited, and is allowed only for broker nodes.
    #[n(2)]
    pub uses_left: Option<u32>,
    /// When the token expires.
    #[n(3)]
    pub expires: Millis,
}

/// The value of a tenant or of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct EventSettingRow {
    #[n(0)]
    pub(crate) tenant: Option<TenantName>,
    /// The number of the audit entry that enabled events; `None` if they are disabled.
    #[n(1)]
    pub(crate) since: Option<u64>,
}

//! The cluster authority and its renewal.

use revoq_credentials::Fingerprint;
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, from_wire};

/// The cluster authority, and the progress of an overlap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ClusterAuthority {
    /// The revision that the responding replica had applied.
    pub revision: u64,
    /// Whether this request changed the authority.
    pub changed: bool,
    /// 1 for the authority with which the cluster was bootstrapped.
    pub generation: u32,
    /// The SHA-256 fingerprint of the root certificate.
    pub root: String,
    /// When the authority expires.
    pub not_after: Timestamp,
    /// The fingerprint of the previous root certificate, during an overlap.
    pub previous_root: Option<String>,
    /// When clients that trust only the previous root stop connecting, unless it is retired earlier.
    pub overlap_ends: Timestamp,
    /// The nodes that still need the previous authority.
    pub pending_nodes: Vec<String>,
    /// The administrators whose certificates must be reissued.
    pub pending_administrators: Vec<String>,
}

impl From<v1::ClusterAuthorityStatus> for ClusterAuthority {
    fn from(wire: v1::ClusterAuthorityStatus) -> ClusterAuthority {
        from_wire!(wire => ClusterAuthority {
            revision, changed, generation, pending_nodes, pending_administrators;
            root: Fingerprint::of(&wire.root).to_string(),
            not_after: wire.not_after_ms.into(),
            previous_root: (!wire.previous_root.is_empty()).then(|| Fingerprint::of(&wire.previous_root).to_string()),
            overlap_ends: wire.overlap_ends_ms.into(),
        })
    }
}

impl Tabular for ClusterAuthority {
    const COLUMNS: &'static [&'static str] = &["generation", "root", "not_after"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            generation, root, not_after, [previous_root], overlap_ends,
            "pending_nodes" => self.pending_nodes.join(", "),
            "pending_administrators" => self.pending_administrators.join(", "),
        }
    }
}

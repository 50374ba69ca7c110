//! The numbers of the cluster's rows.

use minicbor::{Decode, Encode};
use revoq_credentials::NodeId;
use revoq_rows::{ReadError, Reader};

use crate::keys;
use crate::read::row;

/// The cluster's row counts.
pub fn counts(reader: &dyn Reader) -> Result<ClusterRowCounts, ReadError> {
    Ok(row(reader, &keys::counts())?.unwrap_or_default())
}

/// The cluster's row counts, excluding deleted objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct ClusterRowCounts {
    #[n(0)]
    pub tenants: u64,
    #[n(1)]
    pub authorities: u64,
    #[n(2)]
    pub devices: u64,
    #[n(3)]
    pub certificates: u64,
    /// The size of the denied set.
    #[n(4)]
    pub denied: u64,
    #[n(5)]
    pub nodes: u64,
    #[n(6)]
    pub administrators: u64,
    #[n(7)]
    pub join_tokens: u64,
    /// The highest node id assigned so far.
    #[n(8)]
    pub last_node: NodeId,
    /// Absent from rows written before passwords were supported.
    #[cbor(n(9), default)]
    pub passwords: u64,
}

//! Nodes, their fences and join tokens.

use revoq_credentials::{Drained, Fingerprint, Node, NodeFence, NodeId};
use revoq_rows::{ReadError, Reader};

use crate::cluster::keys;
use crate::cluster::rows::{JoinToken, Seat};
use crate::keys::table;
use crate::limits::{DRAINED_MAX, JOIN_TOKENS_MAX};
use crate::read::{row, rows};

/// Looks up a node.
pub fn node(reader: &dyn Reader, id: NodeId) -> Result<Option<Node>, ReadError> {
    row(reader, &keys::node(id))
}

/// All nodes, ordered by id. A limit bounds their number.
pub fn nodes(reader: &dyn Reader) -> Result<Vec<Node>, ReadError> {
    rows(reader, table(keys::NODES), usize::MAX)
}

/// Looks up whether a broker node is fenced.
pub fn node_fence(reader: &dyn Reader, id: NodeId) -> Result<Option<NodeFence>, ReadError> {
    row(reader, &keys::node_fence(id))
}

/// The broker nodes that get no lease, ordered by id. Removed nodes are among them until they have stopped.
pub fn node_fences(reader: &dyn Reader) -> Result<Vec<NodeFence>, ReadError> {
    rows(reader, table(keys::NODE_FENCES), usize::MAX)
}

/// The broker nodes that are drained, by name.
pub fn drained(reader: &dyn Reader) -> Result<Vec<Drained>, ReadError> {
    rows(reader, table(keys::DRAINED), DRAINED_MAX)
}

/// The node with this certificate.
pub fn node_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Node>, ReadError> {
    let id: Option<NodeId> = row(reader, &keys::node_fingerprint(fingerprint))?;
    id.map_or(Ok(None), |id| node(reader, id))
}

/// The replica that bootstraps the message log; `None` until there is a log. It may have been removed since.
pub fn message_log_bootstrap_replica(reader: &dyn Reader) -> Result<Option<NodeId>, ReadError> {
    row(reader, &keys::message_log_bootstrap_replica())
}

/// The desired replica membership; empty if it was never set.
pub fn desired_replicas(reader: &dyn Reader) -> Result<Vec<Seat>, ReadError> {
    Ok(row(reader, &keys::desired_replicas())?.unwrap_or_default())
}

/// A join token by the hash of its secret.
pub fn join_token(reader: &dyn Reader, hash: &[u8; 32]) -> Result<Option<JoinToken>, ReadError> {
    row(reader, &keys::join_token(hash))
}

/// All join tokens, so that the caller can compare them in constant time.
pub fn join_tokens(reader: &dyn Reader) -> Result<Vec<JoinToken>, ReadError> {
    rows(reader, table(keys::JOIN_TOKENS), usize::try_from(JOIN_TOKENS_MAX).unwrap_or(usize::MAX))
}

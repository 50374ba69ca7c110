//! The [renewals of the cluster authority](crate::cluster::authority).

use revoq_credentials::{Administrator, Millis, Node, NodeId};
use revoq_rows::{ReadError, Reader};

use crate::cluster::authority::{AuthorityRenewals, NodeRenewals};
use crate::cluster::keys;
use crate::read::row;

/// The renewals of the cluster authority.
pub fn authority_renewals(reader: &dyn Reader) -> Result<AuthorityRenewals, ReadError> {
    Ok(row(reader, &keys::authority_renewals())?.unwrap_or_default())
}

/// Whether an overlap waits for this node.
pub fn awaits_confirmation(
    reader: &dyn Reader,
    renewals: &AuthorityRenewals,
    node: NodeId,
) -> Result<bool, ReadError> {
    if renewals.previous.is_none() {
        return Ok(false);
    }
    let own: Option<NodeRenewals> = row(reader, &keys::node_renewals(node))?;
    Ok(own.is_none_or(|own| own.confirmed != renewals.generation()))
}

/// The nodes and administrators that the end of the overlap would lock out.
pub fn previous_authority_users(
    reader: &dyn Reader,
    now: Millis,
) -> Result<(Vec<Node>, Vec<Administrator>), ReadError> {
    let renewals = authority_renewals(reader)?;
    let mut nodes = Vec::new();
    for node in super::nodes(reader)? {
        if awaits_confirmation(reader, &renewals, node.id)? {
            nodes.push(node);
        }
    }
    let mut administrators = super::administrators(reader)?;
    administrators.retain(|one| one.not_after >= now && renewals.administrators.contains(&one.fingerprint));
    Ok((nodes, administrators))
}

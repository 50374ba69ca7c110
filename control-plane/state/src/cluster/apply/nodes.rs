//! The cluster's first command, nodes, and the tokens with which they join.

use revoq_credentials::{
    Administrator, Change, Node, NodeId, NodeKind, Peer, Refusal, SealedTicketKeys, TenantName,
};
use revoq_rows::ReadError;

use super::{administrators, authority, settings};
use crate::cluster::command::NewNode;
use crate::cluster::rows::{Cluster, JoinToken, Seat};
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::{ADDRESS_BYTES_MAX, JOIN_TOKENS_MAX, NODES_MAX, REPLICAS_MAX, SEALED_BYTES_MAX};
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{counts, tenants};

const CLUSTER_NAME_BYTES_MAX: usize = 64;

pub(crate) fn initialize(
    transaction: &mut CommandTransaction<'_>,
    cluster: &Cluster,
    node: &Node,
    administrator: &Administrator,
    ticket_keys: &SealedTicketKeys,
) -> Result<OperationResult, Error> {
    if let Some(other) = query::cluster(transaction)? {
        return Err(Refusal::exists("cluster", &other.name, "join it instead").into());
    }
    check_length("cluster name", cluster.name.len(), CLUSTER_NAME_BYTES_MAX)?;
    check_length("sealed key", cluster.sealed_authority_key.len(), SEALED_BYTES_MAX)?;
    check_address(node.kind, node.address.as_deref())?;
    if node.kind != NodeKind::Replica {
        return Err(Refusal::invalid("node kind", &node.kind, "the first node is a replica").into());
    }
    transaction.put(keys::cluster(), cluster);
    transaction
        .audit(format!("cluster {}", cluster.name))
        .detail(format!("first replica {} ({})", node.id, node.name));
    add_node(transaction, node)?;
    tenants::apply::create_tenant(transaction, &TenantName::default())?;
    administrators::add(transaction, administrator)?;
    settings::rotate_ticket_keys(transaction, ticket_keys)?;
    Ok(OperationResult { node: Some(node.id), ..OperationResult::one() })
}

pub(crate) fn add_node(transaction: &mut CommandTransaction<'_>, node: &Node) -> Result<(), ReadError> {
    transaction.put(keys::node(node.id), node);
    transaction.put(keys::node_fingerprint(&node.fingerprint), &node.id);
    transaction.count(|counts| {
        counts.nodes += 1;
        counts.last_node = counts.last_node.max(node.id);
    })
}

pub(crate) fn create_token(
    transaction: &mut CommandTransaction<'_>,
    token: &JoinToken,
) -> Result<OperationResult, Error> {
    match (token.kind, token.uses_left) {
        (_, Some(0)) => return Err(Refusal::invalid("uses", &0, "give at least 1").into()),
        (NodeKind::Replica, None) => {
            return Err(
                Refusal::invalid("uses", "without limit", "a token for replicas needs a limit").into()
            );
        }
        _ => {}
    }
    if token.expires <= transaction.time {
        return Err(Refusal::invalid("expiry", &token.expires, "give a time to come").into());
    }
    remove_expired_tokens(transaction)?;
    if transaction.exists(&keys::join_token(&token.hash))? {
        return Err(Refusal::exists("join token", "", "draw another secret").into());
    }
    let existing = counts::counts(transaction)?.join_tokens;
    check_limit("join_tokens_max", existing, JOIN_TOKENS_MAX, "wait until some have expired")?;
    transaction.put(keys::join_token(&token.hash), token);
    transaction.count(|counts| counts.join_tokens += 1)?;
    let uses = token.uses_left.map_or("without limit".to_owned(), |uses| format!("{uses} times"));
    transaction
        .audit(format!("join token for a {}", token.kind))
        .detail(format!("{uses}, until {}", token.expires));
    Ok(OperationResult::one())
}

fn remove_expired_tokens(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    for token in query::join_tokens(transaction)? {
        if token.expires <= transaction.time {
            remove_token(transaction, &token)?;
        }
    }
    Ok(())
}

pub(crate) fn remove_token(
    transaction: &mut CommandTransaction<'_>,
    token: &JoinToken,
) -> Result<(), ReadError> {
    transaction.delete(keys::join_token(&token.hash));
    transaction.count(|counts| counts.join_tokens -= 1)
}

pub(crate) fn join(
    transaction: &mut CommandTransaction<'_>,
    hash: &[u8; 32],
    new: &NewNode,
) -> Result<OperationResult, Error> {
    let token = query::join_token(transaction, hash)?
        .ok_or_else(|| Refusal::token("is unknown, or has been used up"))?;
    check_token(transaction, &token, new)?;
    check_node(transaction, new)?;
    consume_token(transaction, token)?;
    let id = NodeId(counts::counts(transaction)?.last_node.0 + 1);
    let node = Node {
        id,
        name: new.name.clone(),
        kind: new.kind,
        address: new.address.clone(),
        fingerprint: new.fingerprint,
        joined: transaction.time,
        revision: Some(transaction.revision),
    };
    add_node(transaction, &node)?;
    add_desired_replica(transaction, &node)?;
    transaction
        .audit(format!("{} {}", node.kind, node.name))
        .detail(format!("node {id}, fingerprint {}", node.fingerprint));
    Ok(OperationResult { node: Some(id), ..OperationResult::one() })
}

/// Adds a joining replica to the desired membership. Its join token overrides any earlier resize.
fn add_desired_replica(transaction: &mut CommandTransaction<'_>, node: &Node) -> Result<(), ReadError> {
    let mut seats = query::desired_replicas(transaction)?;
    let is_there = seats.iter().any(|seat| seat.name == node.name);
    if node.kind == NodeKind::Replica && !seats.is_empty() && !is_there {
        let address = node.address.clone().unwrap_or_default();
        seats.push(Seat { name: node.name.clone(), address });
        transaction.put(keys::desired_replicas(), &seats);
    }
    Ok(())
}

fn check_token(
    transaction: &CommandTransaction<'_>,
    token: &JoinToken,
    new: &NewNode,
) -> Result<(), Refusal> {
    if token.expires <= transaction.time {
        return Err(Refusal::token(format!("expired at {}", token.expires)));
    }
    if token.kind != new.kind {
        return Err(Refusal::token(format!("is for a {}, and this is a {}", token.kind, new.kind)));
    }
    Ok(())
}

fn check_node(transaction: &CommandTransaction<'_>, new: &NewNode) -> Result<(), Error> {
    check_address(new.kind, new.address.as_deref())?;
    if transaction.exists(&keys::node_fingerprint(&new.fingerprint))? {
        let remedy = "ask for a new certificate";
        return Err(Refusal::exists("node with fingerprint", &new.fingerprint, remedy).into());
    }
    // A broker node stores nothing on disk, so it restarts as a new node with the same name.
    if new.kind == NodeKind::Replica {
        let nodes = query::nodes(transaction)?;
        if nodes.iter().any(|node| node.kind == NodeKind::Replica && node.name == new.name) {
            return Err(Refusal::exists("replica", &new.name, "remove it first, or give another name").into());
        }
    }
    let existing = counts::counts(transaction)?.nodes;
    Ok(check_limit("nodes_max", existing, NODES_MAX, "remove nodes that are gone")?)
}

fn check_address(kind: NodeKind, address: Option<&str>) -> Result<(), Refusal> {
    let address = address.unwrap_or_default();
    check_length("address", address.len(), ADDRESS_BYTES_MAX)?;
    if kind == NodeKind::Replica && address.is_empty() {
        return Err(Refusal::invalid("address", "", "give host:port at which other replicas reach this one"));
    }
    Ok(())
}

fn consume_token(transaction: &mut CommandTransaction<'_>, mut token: JoinToken) -> Result<(), ReadError> {
    match &mut token.uses_left {
        None => Ok(()),
        Some(uses) if *uses > 1 => {
            *uses -= 1;
            transaction.put(keys::join_token(&token.hash), &token);
            Ok(())
        }
        Some(_) => remove_token(transaction, &token),
    }
}

pub(crate) fn remove(transaction: &mut CommandTransaction<'_>, id: NodeId) -> Result<OperationResult, Error> {
    let node = expect_found(query::node(transaction, id)?, "node", &id.to_string())?;
    if node.kind == NodeKind::Replica {
        let nodes = query::nodes(transaction)?;
        if nodes.iter().filter(|node| node.kind == NodeKind::Replica).count() == 1 {
            let remedy = "let another replica join first";
            return Err(Refusal::precondition(format!("node {id}"), "is the last replica", remedy).into());
        }
    }
    transaction.delete(keys::node(id));
    if query::node_fence(transaction, id)?.is_some() {
        transaction.delete(keys::node_fence(id));
    }
    transaction.delete(keys::node_fingerprint(&node.fingerprint));
    authority::forget_node(transaction, id)?;
    transaction.count(|counts| counts.nodes -= 1)?;
    transaction.changes.push(Change::NodeRemoved(id));
    transaction.audit(format!("node {id}")).before(format!("{} {}", node.kind, node.name));
    Ok(OperationResult { node: Some(id), ..OperationResult::one() })
}

pub(crate) fn resize(
    transaction: &mut CommandTransaction<'_>,
    seats: &[Seat],
) -> Result<OperationResult, Error> {
    check_desired_replicas(seats)?;
    let mut kept = query::nodes(transaction)?;
    kept.retain(|node| node.kind == NodeKind::Replica && seats.iter().any(|seat| seat.name == node.name));
    if kept.is_empty() {
        let remedy = "name one at least that is there: it has everything";
        return Err(Refusal::precondition("the cluster", "has none of these replicas", remedy).into());
    }
    for node in &kept {
        let address = node.address.as_deref().unwrap_or_default();
        if !seats.iter().any(|seat| seat.name == node.name && seat.address == address) {
            let what = format!("replica {}", node.name);
            let remedy = "a replica keeps its address; give that";
            return Err(Refusal::precondition(what, format!("is reached at {address}"), remedy).into());
        }
    }
    let before = query::desired_replicas(transaction)?;
    let names = |seats: &[Seat]| seats.iter().map(|seat| seat.name.as_str()).collect::<Vec<_>>().join(", ");
    transaction.audit("replicas".to_owned()).before(names(&before)).after(names(seats));
    transaction.put(keys::desired_replicas(), &seats.to_vec());
    Ok(OperationResult::one_if(before != seats))
}

fn check_desired_replicas(seats: &[Seat]) -> Result<(), Refusal> {
    if !(1..=REPLICAS_MAX).contains(&seats.len()) {
        let remedy = format!("name 1 to {REPLICAS_MAX} replicas");
        return Err(Refusal::invalid("replicas", &seats.len(), remedy));
    }
    for (at, seat) in seats.iter().enumerate() {
        check_address(NodeKind::Replica, Some(&seat.address))?;
        if seats[..at].iter().any(|other| other.name == seat.name || other.address == seat.address) {
            return Err(Refusal::invalid("replicas", &seat.name, "give each its own name and address"));
        }
    }
    Ok(())
}

pub(crate) fn set_address(
    transaction: &mut CommandTransaction<'_>,
    id: NodeId,
    address: Option<&str>,
) -> Result<OperationResult, Error> {
    let before = expect_found(query::node(transaction, id)?, "node", &id.to_string())?;
    if before.kind != NodeKind::Broker {
        let remedy = "let it join anew to change its address";
        return Err(Refusal::precondition(format!("node {id}"), "is a replica", remedy).into());
    }
    check_address(before.kind, address)?;
    let address = address.filter(|address| !address.is_empty()).map(str::to_owned);
    let node = Node { address, ..before.clone() };
    transaction
        .audit(format!("node {id}"))
        .before(before.address.clone().unwrap_or_default())
        .after(node.address.clone().unwrap_or_default())
        .detail(format!("{} {}", node.kind, node.name));
    if node == before {
        return Ok(OperationResult { unchanged: 1, ..OperationResult::default() });
    }
    transaction.put(keys::node(id), &node);
    transaction.changes.push(Peer::of(&node).map_or(Change::PeerGone(id), Change::Peer));
    Ok(OperationResult { node: Some(id), ..OperationResult::one() })
}

pub(crate) fn bootstrap_message_log(
    transaction: &mut CommandTransaction<'_>,
    replica: NodeId,
) -> Result<OperationResult, Error> {
    if let Some(founder) = query::message_log_bootstrap_replica(transaction)? {
        let remedy = "every replica joins it by itself";
        return Err(Refusal::exists("log of messages, begun by node", &founder, remedy).into());
    }
    let node = expect_found(query::node(transaction, replica)?, "node", &replica.to_string())?;
    if node.kind != NodeKind::Replica {
        let remedy = "name a replica";
        return Err(Refusal::precondition(format!("node {replica}"), "is a broker node", remedy).into());
    }
    transaction.put(keys::message_log_bootstrap_replica(), &replica);
    transaction.audit("messages".to_owned()).detail(format!("begun by replica {replica} ({})", node.name));
    Ok(OperationResult::one())
}

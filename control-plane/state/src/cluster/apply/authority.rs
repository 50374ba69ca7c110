//! Applies the steps of a [renewal of the cluster authority](crate::cluster::authority).

use revoq_credentials::{Fingerprint, NodeId, NodeKind, Refusal};
use revoq_rows::ReadError;

use crate::cluster::authority::{AuthorityRenewals, AuthorityStep, NodeRenewals, RenewedAuthority, SUBJECT};
use crate::cluster::key_rotation::SealingKeys;
use crate::cluster::{key_rotation, keys, query};
use crate::error::Error;
use crate::limits::SEALED_BYTES_MAX;
use crate::read;
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length};

pub(crate) fn step(
    transaction: &mut CommandTransaction<'_>,
    step: &AuthorityStep,
) -> Result<OperationResult, Error> {
    let renewals = query::authority_renewals(transaction)?;
    let overlap = renewals.previous.as_ref().map(|_| renewals.generation());
    match step {
        AuthorityStep::Renew(new) if overlap.is_none() && new.generation == renewals.generation() + 1 => {
            renew(transaction, new)?;
        }
        AuthorityStep::RenewBroker { node, current, renewed, not_after }
            if !transaction.exists(&keys::node_fingerprint(renewed))? =>
        {
            renew_broker(transaction, *node, *current, *renewed)?;
            transaction
                .audit(format!("node {node}"))
                .detail(format!("fingerprint {renewed}, until {not_after}"));
        }
        AuthorityStep::Confirm { node, generation } if overlap == Some(*generation) => {
            expect_found(query::node(transaction, *node)?, "node", &node.to_string())?;
            let own: NodeRenewals = read::row(transaction, &keys::node_renewals(*node))?.unwrap_or_default();
            transaction.put(keys::node_renewals(*node), &NodeRenewals { confirmed: *generation, ..own });
            return Ok(OperationResult::default());
        }
        AuthorityStep::Retire { generation, force } if overlap == Some(*generation) => {
            retire(transaction, renewals, *force)?;
        }
        _ => return Ok(OperationResult::one_if(false)),
    }
    Ok(OperationResult::one())
}

fn renew(transaction: &mut CommandTransaction<'_>, new: &RenewedAuthority) -> Result<(), Error> {
    check_length("sealed key", new.cluster.sealed_authority_key.len(), SEALED_BYTES_MAX)?;
    let sealing = query::sealing_keys(transaction)?;
    if sealing.current != new.sealed_with {
        let problem = "was rotated during the request";
        return Err(Refusal::precondition(key_rotation::SUBJECT, problem, "repeat the request").into());
    }
    // The activation of a pending key would write back the previous issuing key.
    if sealing.pending.is_some() {
        transaction.put(keys::sealing_keys(), &SealingKeys { pending: None, ..sealing });
    }
    let with_certificates = query::administrators(transaction)?.into_iter().filter(|one| one.shows.is_none());
    let renewals = AuthorityRenewals {
        count: new.generation - 1,
        previous: Some(new.previous.clone()),
        administrators: with_certificates.map(|one| one.fingerprint).collect(),
    };
    transaction.put(keys::authority_renewals(), &renewals);
    transaction.put(keys::cluster(), &new.cluster);
    transaction
        .audit(SUBJECT.to_owned())
        .before(Fingerprint::of(&new.previous.root).to_string())
        .after(Fingerprint::of(&new.cluster.authority_der).to_string());
    Ok(())
}

fn retire(
    transaction: &mut CommandTransaction<'_>,
    mut renewals: AuthorityRenewals,
    force: bool,
) -> Result<(), Error> {
    let (nodes, administrators) = query::previous_authority_users(transaction, transaction.time)?;
    let refuse = |users: &str, remedy: &str| {
        let problem = format!("is still needed by {users}");
        Error::from(Refusal::precondition("the previous cluster authority", problem, remedy))
    };
    if let Some(replica) = nodes.iter().find(|node| node.kind == NodeKind::Replica) {
        return Err(refuse(&format!("replica {}", replica.name), "start it and try again, or remove it"));
    }
    let users =
        format!("{} of the broker nodes and {} of the administrators", nodes.len(), administrators.len());
    if !force && nodes.len() + administrators.len() > 0 {
        return Err(refuse(&users, "see `revoqctl cluster authority show`, or lock them out with --force"));
    }
    let root = renewals.previous.take().map(|previous| Fingerprint::of(&previous.root).to_string());
    renewals.administrators.clear();
    transaction.put(keys::authority_renewals(), &renewals);
    transaction
        .audit(SUBJECT.to_owned())
        .before(root.unwrap_or_default())
        .detail(format!("locked out {users}"));
    Ok(())
}

fn renew_broker(
    transaction: &mut CommandTransaction<'_>,
    id: NodeId,
    current: Fingerprint,
    renewed: Fingerprint,
) -> Result<(), Error> {
    let holder = query::node_by_fingerprint(transaction, &current)?;
    let holder = holder.filter(|node| node.id == id && node.kind == NodeKind::Broker);
    expect_found(holder, "broker node with fingerprint", &current.to_string())?;
    let mut own: NodeRenewals = read::row(transaction, &keys::node_renewals(id))?.unwrap_or_default();
    for unused in own.certificates.extract_if(.., |one| *one != current) {
        transaction.delete(keys::node_fingerprint(&unused));
    }
    own.certificates.push(renewed);
    transaction.put(keys::node_fingerprint(&renewed), &id);
    transaction.put(keys::node_renewals(id), &own);
    Ok(())
}

/// Deletes the rows of a node that is being removed.
pub(crate) fn forget_node(transaction: &mut CommandTransaction<'_>, id: NodeId) -> Result<(), ReadError> {
    if let Some(own) = read::row::<NodeRenewals>(transaction, &keys::node_renewals(id))? {
        for certificate in &own.certificates {
            transaction.delete(keys::node_fingerprint(certificate));
        }
        transaction.delete(keys::node_renewals(id));
    }
    Ok(())
}

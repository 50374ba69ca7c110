//! The index of device certificates by expiry time, and new certificates for replicas and administrators.

use revoq_credentials::{
    Administrator, Certificate, Feature, Fingerprint, Node, NodeId, NodeKind, Refusal, State,
};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::certificates::ExpiryCommand;
use crate::certificates::query::expiry;
use crate::cluster::apply::administrators;
use crate::command::Operation;
use crate::error::Error;
use crate::limits::REPAIR_MAX;
use crate::read::{expect_found, successor};
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{certificates, cluster};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    command: &ExpiryCommand,
) -> Result<OperationResult, Error> {
    let (fingerprint, not_after) = match command {
        ExpiryCommand::BuildIndex => return Ok(build_index(transaction)?),
        ExpiryCommand::RenewReplica { node, fingerprint, not_after } => {
            renew_replica(transaction, *node, *fingerprint)?;
            (fingerprint, not_after)
        }
        ExpiryCommand::ReissueAdministrator(new) => {
            reissue_administrator(transaction, new)?;
            (&new.fingerprint, &new.not_after)
        }
    };
    let subject = Operation::Expiry(command.clone()).subject();
    transaction.audit(subject).detail(format!("fingerprint {fingerprint}, until {not_after}"));
    Ok(OperationResult::one())
}

pub(super) fn index(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if transaction.uses(Feature::ExpiryIndex)? {
        transaction.put_index_entry(index_key(certificate));
    }
    Ok(())
}

pub(super) fn unindex(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if transaction.uses(Feature::ExpiryIndex)? {
        transaction.delete(index_key(certificate));
    }
    Ok(())
}

fn index_key(certificate: &Certificate) -> Vec<u8> {
    certificates::keys::with_id(
        certificates::keys::expiring(&certificate.tenant, certificate.not_after),
        &certificate.id,
    )
}

/// The commands between two batches already maintain the index, because the first batch enables the feature.
fn build_index(transaction: &mut CommandTransaction<'_>) -> Result<OperationResult, ReadError> {
    let (from, to) = expiry::unindexed(transaction)?;
    if from < to {
        let rows = transaction.scan(&from, &to, REPAIR_MAX)?;
        for (key, bytes) in &rows {
            let certificate: Certificate = decode_row(key, bytes)?;
            if certificate.status.state != State::Deleted {
                transaction.put_index_entry(index_key(&certificate));
            }
        }
        let next = rows.get(REPAIR_MAX - 1).map_or(to, |(last, _)| successor(last));
        transaction.put_bytes(certificates::keys::expiry_index_progress(), next);
    }
    Ok(OperationResult::default())
}

/// Earlier fingerprints keep identifying the replica, because its open connections use them and it may crash
/// before it stores the new certificate. Once it is removed they lead nowhere: node ids are never reused.
fn renew_replica(
    transaction: &mut CommandTransaction<'_>,
    id: NodeId,
    fingerprint: Fingerprint,
) -> Result<(), Error> {
    let replica = cluster::query::node(transaction, id)?.filter(|node| node.kind == NodeKind::Replica);
    let replica = expect_found(replica, "replica", &id.to_string())?;
    if transaction.exists(&cluster::keys::node_fingerprint(&fingerprint))? {
        return Err(
            Refusal::exists("node with fingerprint", &fingerprint, "issue another certificate").into()
        );
    }
    transaction.put(cluster::keys::node_fingerprint(&fingerprint), &id);
    transaction.put(cluster::keys::node(id), &Node { fingerprint, ..replica });
    Ok(())
}

fn reissue_administrator(transaction: &mut CommandTransaction<'_>, new: &Administrator) -> Result<(), Error> {
    let Administrator { name, fingerprint, not_after, .. } = new;
    let old = cluster::query::administrator_within(transaction, new.tenant.as_ref(), name)?;
    let old = expect_found(old, "administrator", name.as_str())?;
    let subject = format!("administrator {name}");
    if old.shows.is_some() {
        let remedy = "create a new one with `revoqctl access create`";
        return Err(Refusal::precondition(subject, "is an API token", remedy).into());
    }
    if old.role != new.role {
        return Err(Refusal::precondition(subject, "has another role now", "try again").into());
    }
    if transaction.exists(&cluster::keys::administrator_fingerprint(fingerprint))? {
        let remedy = "issue another certificate";
        return Err(Refusal::exists("administrator with fingerprint", fingerprint, remedy).into());
    }
    let key = administrators::row_key(transaction, &old)?;
    transaction.delete(cluster::keys::administrator_fingerprint(&old.fingerprint));
    transaction.put(cluster::keys::administrator_fingerprint(fingerprint), name);
    transaction.put(key, &Administrator { fingerprint: *fingerprint, not_after: *not_after, ..old });
    Ok(())
}

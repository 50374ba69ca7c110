//! Applies the steps of a [key rotation](crate::cluster::key_rotation).

use revoq_credentials::{Authority, Change, Refusal, SealedTicketKeys};

use crate::authorities::AuthorityRequest;
use crate::cluster::Cluster;
use crate::cluster::apply::check_sealed;
use crate::cluster::key_rotation::{
    KeyRotationStep, SUBJECT, SealedTable, SealedValue, SealingKeyId, SealingKeys,
};
use crate::error::Error;
use crate::lifecycle::logins::jwt;
use crate::limits::SEALED_BYTES_MAX;
use crate::transaction::{CommandTransaction, OperationResult, check_length};
use crate::{authorities, cluster, lifecycle, read, sso, webhooks};

pub(crate) fn step(
    transaction: &mut CommandTransaction<'_>,
    step: &KeyRotationStep,
) -> Result<OperationResult, Error> {
    let state = cluster::query::sealing_keys(transaction)?;
    match step {
        KeyRotationStep::Begin if state.previous.is_some() => return Err(concurrent_rotation()),
        KeyRotationStep::Begin => {
            let pending = Some(SealingKeyId(transaction.revision.0));
            transaction.put(cluster::keys::sealing_keys(), &SealingKeys { pending, ..state });
        }
        KeyRotationStep::Activate { ticket_keys, cluster_authority } => {
            return activate(transaction, state, ticket_keys, cluster_authority);
        }
        KeyRotationStep::Reseal(values) => {
            values.iter().try_for_each(|(value, sealed)| reseal(transaction, value, sealed))?;
        }
        KeyRotationStep::Finish(key) if *key == state.current => {
            transaction.put(cluster::keys::sealing_keys(), &SealingKeys { previous: None, ..state });
        }
        KeyRotationStep::Finish(_) => {}
    }
    Ok(OperationResult::default())
}

fn activate(
    transaction: &mut CommandTransaction<'_>,
    state: SealingKeys,
    ticket_keys: &SealedTicketKeys,
    cluster_authority: &[u8],
) -> Result<OperationResult, Error> {
    check_length("sealed key", ticket_keys.0.len().max(cluster_authority.len()), SEALED_BYTES_MAX)?;
    let current = SealingKeyId::of(&ticket_keys.0);
    if state.pending != Some(current) {
        return Err(concurrent_rotation());
    }
    let previous = Some(state.current);
    let rotated = Some(transaction.time);
    transaction
        .put(cluster::keys::sealing_keys(), &SealingKeys { current, previous, pending: None, rotated });
    if let Some(cluster) = cluster::query::cluster(transaction)? {
        let sealed_authority_key = cluster_authority.to_vec();
        transaction.put(cluster::keys::cluster(), &Cluster { sealed_authority_key, ..cluster });
    }
    transaction.put(cluster::keys::ticket_keys(), ticket_keys);
    transaction.changes.push(Change::TicketKeys(ticket_keys.clone()));
    transaction.audit(SUBJECT.to_owned()).before(state.current.to_string()).after(current.to_string());
    Ok(OperationResult::one())
}

fn reseal(transaction: &mut CommandTransaction<'_>, value: &SealedValue, new: &[u8]) -> Result<(), Error> {
    check_length("sealed key", new.len(), SEALED_BYTES_MAX)?;
    check_sealed(transaction, new)?;
    let SealedValue { table, tenant, name, sealed } = value;
    match table {
        SealedTable::AuthorityRequests => {
            let key = authorities::keys::authority_request(tenant, name);
            let row = read::row::<AuthorityRequest>(transaction, &key)?;
            if let Some(row) = row.filter(|row| row.sealed_key == *sealed) {
                transaction.put(key, &AuthorityRequest { sealed_key: new.to_vec(), ..row });
            }
        }
        SealedTable::Bridges => lifecycle::bridges::reseal(transaction, value, new)?,
        SealedTable::Webhooks => webhooks::apply::reseal(transaction, value, new)?,
        SealedTable::JwtIssuers => jwt::reseal(transaction, tenant, name.as_str(), sealed, new)?,
        SealedTable::SsoProvider => sso::apply::reseal(transaction, sealed, new)?,
        SealedTable::Authorities => {
            let key = authorities::keys::authority(tenant, name);
            let row = read::row::<Authority>(transaction, &key)?;
            if let Some(row) = row.filter(|row| row.sealed_key.as_ref() == Some(sealed)) {
                transaction.put(key, &Authority { sealed_key: Some(new.to_vec()), ..row });
            }
        }
    }
    Ok(())
}

fn concurrent_rotation() -> Error {
    Refusal::precondition(SUBJECT, "is being rotated by another request", "see `revoqctl cluster keys`")
        .into()
}

//! Applies the commands for authorities whose key is in a signer.

use revoq_credentials::{Authority, AuthorityName, Fingerprint, ObjectKind, Refusal, TenantName};

use super::{create_authority, subordinates};
use crate::authorities::{
    EXTERNAL_KEYS_MAX, ExternalKey, ExternalKeyRow, NewResponder, SubordinateOperation, keys, query,
};
use crate::cluster;
use crate::command::ExternalKeyStep;
use crate::error::Error;
use crate::lifecycle::revocation::publication;
use crate::read::{expect_found, rows};
use crate::transaction::{CommandTransaction, OperationResult, check_limit};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    step: &ExternalKeyStep,
) -> Result<OperationResult, Error> {
    let (tenant, name) = step.authority();
    match step {
        ExternalKeyStep::Create(authority, key) => {
            create_authority(transaction, authority)?;
            assign(transaction, tenant, name, key)
        }
        ExternalKeyStep::Request(request, key) => {
            subordinates::apply(transaction, &SubordinateOperation::Request(request.clone()))?;
            assign(transaction, tenant, name, key)
        }
        ExternalKeyStep::Responder(new) => replace_responder(transaction, new),
        ExternalKeyStep::Crl(new, signature) => {
            let row = expect_row(transaction, tenant, name)?;
            let done = publication::add_edition(transaction, new)?;
            if done.changed > 0 {
                let row = ExternalKeyRow { crl_signature: Some(signature.clone()), ..row };
                transaction.put(keys::external_key(tenant, name), &row);
            }
            Ok(done)
        }
    }
}

/// A second authority with the key would accept the certificates of the first, whatever its state.
fn assign(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    key: &ExternalKey,
) -> Result<OperationResult, Error> {
    let all: Vec<ExternalKeyRow> = rows(transaction, keys::EXTERNAL_KEYS.to_vec(), usize::MAX)?;
    if let Some(other) = all.iter().find(|other| other.key.spki == key.spki) {
        let problem = format!("was already given to authority {}/{}", other.tenant, other.authority);
        let remedy = "a key serves one authority, so create another key";
        return Err(Refusal::precondition(format!("the key `{}`", key.name), problem, remedy).into());
    }
    check_limit("external_keys_max", all.len() as u64, EXTERNAL_KEYS_MAX, "use a sealed key")?;
    let row = ExternalKeyRow {
        tenant: tenant.clone(),
        authority: name.clone(),
        key: key.clone(),
        responder: None,
        crl_signature: None,
    };
    transaction.put(keys::external_key(tenant, name), &row);
    if let Some(entry) = transaction.entries.last_mut() {
        entry.detail += &format!(", external key {} ({})", key.name, Fingerprint::of(&key.spki));
    }
    Ok(OperationResult::one())
}

fn replace_responder(
    transaction: &mut CommandTransaction<'_>,
    new: &NewResponder,
) -> Result<OperationResult, Error> {
    let NewResponder { tenant, authority: name, certificate, sealed_key } = new;
    cluster::apply::check_sealed(transaction, sealed_key)?;
    let row =
        ExternalKeyRow { responder: Some(certificate.clone()), ..expect_row(transaction, tenant, name)? };
    let authority =
        expect_found(query::authority(transaction, tenant, name)?, ObjectKind::Authority, name.as_str())?;
    let authority = Authority { sealed_key: Some(sealed_key.clone()), ..authority };
    transaction.put(keys::external_key(tenant, name), &row);
    transaction.put(keys::authority(tenant, name), &authority);
    Ok(OperationResult { announce: false, ..OperationResult::one() })
}

fn expect_row(
    transaction: &CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<ExternalKeyRow, Error> {
    let row = query::external_key(transaction, tenant, name)?;
    Ok(expect_found(row, "authority with an external key", &format!("{tenant}/{name}"))?)
}

//! Applies the [steps](JwtStep) of JWT issuers.

pub(crate) mod identities;
pub(crate) mod issuers;
pub(crate) mod removal;

use revoq_credentials::login::jwt::JwtIssuer;
use revoq_credentials::{
    Denial, Feature, Fingerprint, JwtIssuerName, Refusal, RevocationReason, State, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use crate::error::Error;
use crate::lifecycle::revocation::{denials, transitions};
use crate::limits::{COMMENT_BYTES_MAX, JWT_CONNECTION_MS_MAX, JWT_TEXT_BYTES_MAX};
use crate::logins::query::jwt;
use crate::logins::revocation_filter::FilterEntry;
use crate::logins::{JwtStep, RevokedJwt};
use crate::read::expect_found;
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult, check_length};
use crate::{logins, read, revocation};
pub(crate) use removal::remove_all_of_tenant;

/// The audit entry of a step, without its subject; `None` if the step changed nothing that is audited.
type StepResult = Result<Option<AuditEntryDraft>, Error>;

pub(crate) fn step(
    txn: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &JwtIssuerName,
    step: &JwtStep,
) -> Result<OperationResult, Error> {
    let issuer = expect_found(jwt::issuer(txn, tenant, name)?, "JWT issuer", &format!("{tenant}/{name}"));
    let draft = match step {
        JwtStep::Create { config, keys } => issuers::create(txn, tenant, name, config, keys),
        JwtStep::Update { config, keys, expected } => {
            issuers::update(txn, &issuer?, config, keys.as_deref(), *expected)
        }
        JwtStep::Fetched { keys, expected } => issuers::set_fetched(txn, &issuer?, keys, *expected),
        JwtStep::FetchFailed { problem, expected } => issuers::set_problem(txn, issuer?, problem, *expected),
        JwtStep::RemoveKey { thumbprint } => issuers::remove_key(txn, &issuer?, thumbprint),
        JwtStep::Transition { transition, comment } => {
            issuers::change_state(txn, issuer?, *transition, comment)
        }
        JwtStep::RevokeId { id, reason, comment } => revoke_id(txn, &issuer?, id, *reason, comment),
        JwtStep::FirstUse { device } => identities::record_first_use(txn, &issuer?, device),
    }?;
    let Some(draft) = draft else { return Ok(OperationResult::one_if(false)) };
    // The digest comes first, because a long detail is truncated.
    let detail = format!("digest {}; {}", step.digest(), draft.detail);
    txn.entries.push(AuditEntryDraft { subject: step.subject(tenant, name), detail, ..draft });
    Ok(OperationResult::one())
}

fn revoke_id(
    transaction: &mut CommandTransaction<'_>,
    issuer: &JwtIssuer,
    id: &str,
    reason: RevocationReason,
    comment: &str,
) -> StepResult {
    check_text("jti", id)?;
    check_length("comment", comment.len(), COMMENT_BYTES_MAX)?;
    let key = logins::keys::revoked_jwt(issuer, id);
    if transaction.exists(&key)? {
        return Ok(None);
    }
    let fingerprint = issuer.id_fingerprint(id);
    if jwt::is_revocation_list_full(transaction, &issuer.tenant)? {
        let entry = FilterEntry(fingerprint);
        let key = logins::keys::revoked_jwt_block(&issuer.tenant, entry.block());
        let mut block = transaction.get(&key)?.unwrap_or_default();
        // A match alone may be a false positive, whose sessions have not been cut.
        if entry.is_in(&block) && revocation::query::denied(transaction, &fingerprint)?.is_some() {
            return Ok(None);
        }
        entry.add_to(&mut block);
        transaction.put_bytes(key, block);
    } else {
        let row = revoq_rows::encode(&RevokedJwt { id: id.to_owned(), reason, time: transaction.time });
        if transaction.uses(Feature::DerivedDenials)? {
            let counter = logins::keys::jwt_rows(logins::keys::REVOKED_JWT_BYTES, &issuer.tenant);
            let bytes: u64 = read::row(transaction, &counter)?.unwrap_or_default();
            transaction.put(counter, &(bytes + (key.len() + row.len()) as u64));
        }
        transaction.put_bytes(key, row);
    }
    withdraw(transaction, fingerprint, State::Revoked, Some(reason))?;
    let detail = transitions::detail(Transition::Revoke(reason), &OperationResult::one(), comment);
    Ok(described(format!("jti {id}; {detail}")))
}

/// Denies a fingerprint that replicas have stopped giving out, until its last connection has expired.
fn withdraw(
    transaction: &mut CommandTransaction<'_>,
    fingerprint: Fingerprint,
    state: State,
    reason: Option<RevocationReason>,
) -> Result<bool, ReadError> {
    let not_after = transaction.time.plus(JWT_CONNECTION_MS_MAX);
    denials::set(transaction, fingerprint, Some(Denial { fingerprint, state, reason, not_after }))
}

fn described(detail: String) -> Option<AuditEntryDraft> {
    Some(AuditEntryDraft { detail, ..AuditEntryDraft::default() })
}

fn check_text(field: &str, text: &str) -> Result<(), Refusal> {
    if text.is_empty() {
        return Err(Refusal::invalid(field, text, "it must not be empty"));
    }
    check_length(field, text.len(), JWT_TEXT_BYTES_MAX)
}

/// Replaces a sealed secret of an issuer, if the issuer still has it.
pub(crate) fn reseal(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &str,
    old: &[u8],
    new: &[u8],
) -> Result<(), ReadError> {
    let key = logins::keys::jwt_issuer(tenant, name);
    if let Some(mut issuer) = read::row::<JwtIssuer>(transaction, &key)? {
        for sealed in issuer.sealed_mut().filter(|sealed| sealed.as_slice() == old) {
            *sealed = new.to_vec();
        }
        transaction.put(key, &issuer);
    }
    Ok(())
}

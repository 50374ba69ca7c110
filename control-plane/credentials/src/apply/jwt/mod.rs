//! Applies the [steps](JwtStep) of JWT issuers.

pub(super) mod identities;
mod issuers;
pub(super) mod migration;

use revoq_rows::{ReadError, Reader};

use super::{OperationResult, check_length, denials, transitions};
use crate::event::Denial;
use crate::ids::Fingerprint;
use crate::jwt::{JwtIssuer, JwtKey, JwtStep, RevokedJwt};
use crate::keys;
use crate::limits::{COMMENT_BYTES_MAX, JWT_CONNECTION_MS_MAX, JWT_TEXT_BYTES_MAX};
use crate::names::{JwtIssuerName, TenantName};
use crate::outcome::{Error, Refusal};
use crate::query::{self, expect_found};
use crate::state::{RevocationReason, State, Transition};
use crate::transaction::{AuditEntryDraft, CommandTransaction};

/// Bounds the work of deleting a tenant. Further rows are unreachable, because its name is never reused.
const REMOVED_ROWS_MAX: usize = 100_000;

/// The audit entry of a step, without its subject; `None` if the step changed nothing that is audited.
type StepResult = Result<Option<AuditEntryDraft>, Error>;

pub(super) fn step(
    txn: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &JwtIssuerName,
    step: &JwtStep,
) -> Result<OperationResult, Error> {
    let issuer =
        expect_found(query::jwt::issuer(txn, tenant, name)?, "JWT issuer", &format!("{tenant}/{name}"));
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
    let key = keys::revoked_jwt(issuer, id);
    if transaction.exists(&key)? {
        return Ok(None);
    }
    transaction.put(key, &RevokedJwt { id: id.to_owned(), reason, time: transaction.time });
    withdraw(transaction, issuer.id_fingerprint(id), State::Revoked, Some(reason))?;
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
pub(super) fn reseal(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &str,
    old: &[u8],
    new: &[u8],
) -> Result<(), ReadError> {
    let key = keys::jwt_issuer(tenant, name);
    if let Some(mut issuer) = query::row::<JwtIssuer>(transaction, &key)? {
        for sealed in
            issuer.keys.iter_mut().filter_map(JwtKey::sealed_mut).filter(|sealed| sealed.as_slice() == old)
        {
            *sealed = new.to_vec();
        }
        transaction.put(key, &issuer);
    }
    Ok(())
}

/// Removes the rows of a tenant that has no devices left.
pub(super) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for issuer in query::jwt::issuers(transaction, tenant)? {
        withdraw(transaction, issuer.fingerprint(), State::Deleted, None)?;
    }
    for table in [
        keys::JWT_ISSUERS,
        keys::JWT_ISSUERS_CREATED,
        keys::JWT_IDENTITIES,
        keys::JWT_KEY_HISTORIES,
        keys::REVOKED_JWTS,
    ] {
        for (key, _) in transaction.scan_prefix(keys::jwt_rows(table, tenant), REMOVED_ROWS_MAX)? {
            transaction.delete(key);
        }
    }
    Ok(())
}

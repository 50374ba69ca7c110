//! Revoking a serial number that no registered certificate has.

use revoq_credentials::{Change, Refusal, RevokedSerial, State, Transition};

use super::crls::unseen;
use super::{exemptions, transitions};
use crate::error::Error;
use crate::limits::{
    CERTIFICATE_BYTES_MAX, COMMENT_BYTES_MAX, DISTINGUISHED_NAME_BYTES_MAX, REVOKED_SERIALS_PER_TENANT_MAX,
};
use crate::read::{expect_found, row};
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{format, revocation, tenants};

pub(crate) fn revoke_unseen(
    transaction: &mut CommandTransaction<'_>,
    revoked: &RevokedSerial,
    comment: &str,
) -> Result<OperationResult, Error> {
    check_length("comment", comment.len(), COMMENT_BYTES_MAX)?;
    expect_found(tenants::query::tenant(transaction, &revoked.tenant)?, "tenant", revoked.tenant.as_str())?;
    let done = OperationResult::one_if(unseen::revoke_unseen(transaction, revoked)?);
    if done.changed > 0 {
        let detail = transitions::detail(Transition::Revoke(revoked.reason), &done, comment);
        transaction.audit(revoked.to_string()).after(State::Revoked.to_string()).detail(detail);
    }
    Ok(done)
}

pub(crate) fn revoke(
    transaction: &mut CommandTransaction<'_>,
    revoked: &RevokedSerial,
    comment: &str,
) -> Result<OperationResult, Error> {
    check_length("comment", comment.len(), COMMENT_BYTES_MAX)?;
    check_length("issuer", revoked.issuer.len(), DISTINGUISHED_NAME_BYTES_MAX)?;
    check_length("issuer key", revoked.issuer_key.len(), CERTIFICATE_BYTES_MAX)?;
    expect_found(tenants::query::tenant(transaction, &revoked.tenant)?, "tenant", revoked.tenant.as_str())?;
    let key = revocation::keys::revoked_serial(revoked);
    let subject = revoked.to_string();
    if !exemptions::follow_serial(transaction, revoked, true)? {
        return Err(Refusal::Illegal { subject, from: State::Revoked, to: State::Revoked }.into());
    }
    if !transaction.exists(&key)? {
        let count_key = revocation::keys::revoked_serial_count(&revoked.tenant);
        let count: u64 = row(transaction, &count_key)?.unwrap_or_default();
        let remedy = "register the certificate and revoke it then, or revoke its authority";
        check_limit("revoked_serials_per_tenant_max", count, REVOKED_SERIALS_PER_TENANT_MAX, remedy)?;
        transaction.put(count_key, &(count + 1));
    }
    transaction.put(key, revoked);
    transaction.changes.push(Change::SerialRevoked(revoked.clone()));
    // The view denies a leaf with this number, but its successors inherit only from its row.
    if format::derives_denials(transaction)? {
        unseen::revoke_leaves(transaction, revoked)?;
    }
    let done = OperationResult::one();
    let detail = transitions::detail(Transition::Revoke(revoked.reason), &done, comment);
    transaction.audit(subject).after(State::Revoked.to_string()).detail(detail);
    Ok(done)
}

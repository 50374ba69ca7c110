//! Creates, consumes and removes enrolment tokens.

use revoq_credentials::{DeviceName, Refusal, Selector, TenantName, Transition};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::admission::renewals::{expect_enrollable, invalid_token};
use crate::certificates::NewCertificate;
use crate::certificates::query::renewals;
use crate::certificates::renewal::EnrolmentToken;
use crate::error::Error;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{certificates, tenants};

pub(super) fn create(
    transaction: &mut CommandTransaction<'_>,
    token: &EnrolmentToken,
) -> Result<OperationResult, Error> {
    let EnrolmentToken { tenant, device, fingerprint, not_after, .. } = token;
    expect_enrollable(transaction, tenant, device)?;
    remove(transaction, tenant, device)?;
    transaction.put(certificates::keys::enrolment_token(tenant, device), token);
    transaction.put(certificates::keys::enrolment_fingerprint(fingerprint), &(tenant, device));
    transaction.audit(format!("device {tenant}/{device}")).detail(format!("until {not_after}"));
    Ok(OperationResult::one())
}

pub(super) fn delete(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<OperationResult, Error> {
    if !remove(transaction, tenant, device)? {
        return Err(Refusal::not_found("enrolment token of device", &format!("{tenant}/{device}")).into());
    }
    transaction.audit(format!("device {tenant}/{device}"));
    Ok(OperationResult::one())
}

/// Marks a device's token as used. The row stays, so that a request whose response was lost can be repeated.
pub(super) fn consume(transaction: &mut CommandTransaction<'_>, new: &NewCertificate) -> Result<(), Error> {
    let unused = renewals::token(transaction, &new.tenant, &new.device)?
        .filter(|token| token.certificate.is_none())
        .ok_or_else(|| invalid_token("has already been used"))?;
    let used = EnrolmentToken { certificate: Some(new.id), ..unused };
    transaction.put(certificates::keys::enrolment_token(&new.tenant, &new.device), &used);
    Ok(())
}

/// Removes a device's token, and returns whether it had one.
pub(crate) fn remove(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<bool, ReadError> {
    let Some(token) = renewals::token(transaction, tenant, device)? else { return Ok(false) };
    transaction.delete(certificates::keys::enrolment_token(tenant, device));
    transaction.delete(certificates::keys::enrolment_fingerprint(&token.fingerprint));
    Ok(true)
}

/// Removes the tokens of the devices that are denied by label. Such a transition denies all their credentials
/// but leaves the devices active, so a token would still obtain a valid certificate.
pub(crate) fn remove_selected(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
) -> Result<(), ReadError> {
    if let Selector::Label { tenant, key, value } = selector
        && transition != Transition::Reactivate
        && !transaction.scan_prefix(certificates::keys::enrolment_tokens(tenant), 1)?.is_empty()
    {
        for (key, device) in
            transaction.scan_prefix(tenants::keys::labelled(tenant, key, value), usize::MAX)?
        {
            remove(transaction, tenant, &decode_row(&key, &device)?)?;
        }
    }
    Ok(())
}

/// Removes every token from a restored cluster, because any may have been used since the backup.
pub(crate) fn remove_all(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    for table in [certificates::keys::ENROLMENT_TOKENS, certificates::keys::ENROLMENT_FINGERPRINTS] {
        for (key, _) in transaction.scan_prefix(table.to_vec(), usize::MAX)? {
            transaction.delete(key);
        }
    }
    Ok(())
}

//! Undoes a change's suspension of one object.

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{Certificate, DeviceName, Refusal, Selector, TenantName, Transition};

use super::{cutoffs, suspensions, transitions};
use crate::error::Error;
use crate::lifecycle::logins::jwt::identities;
use crate::read::row;
use crate::revocation::suspension::{ChangeId, SuspensionTarget};
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{certificates, logins, tenants};

/// Lifts the suspension unless something else holds it. The audit entry is that of a reactivation.
pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    target: &SuspensionTarget,
    change: ChangeId,
    comment: &str,
) -> Result<OperationResult, Error> {
    let Some(rest) = suspensions::release(transaction, tenant, target, change)? else {
        // An overlapping undo has counted it.
        return Ok(OperationResult::default());
    };
    let lifted = Some(rest).filter(|rest| rest.holders.is_empty() && !rest.is_repeated);
    match (target, lifted) {
        (SuspensionTarget::Jwt(device), lifted) => lift_jwt(transaction, tenant, device, lifted.is_some()),
        (SuspensionTarget::Cutoff(_), None) => Ok(OperationResult::default()),
        (SuspensionTarget::Cutoff(authority), Some(_)) => {
            Ok(cutoffs::lift(transaction, tenant, authority.as_ref())?)
        }
        (_, None) => Ok(OperationResult::one_if(false)),
        (SuspensionTarget::Selected(Selector::Id(id)), Some(lifted)) if lifted.awaited_approval => {
            let certificate: Option<Certificate> = row(transaction, &certificates::keys::certificate(id))?;
            let Some((certificate, mut registration)) =
                certificate.zip(certificates::query::registration(transaction, id)?)
            else {
                return Ok(OperationResult::default());
            };
            registration.suspended_at = Some(certificate.revision);
            transaction.put(certificates::keys::registration(id), &registration);
            Ok(OperationResult { changed: 1, ..OperationResult::default() })
        }
        (SuspensionTarget::Selected(selector), Some(_)) => {
            match transitions::change(transaction, selector, Transition::Reactivate, comment) {
                // A CRL or a renewal has revoked or deleted it since.
                Err(Error::Refused(Refusal::Illegal { .. } | Refusal::NotFound { .. })) => {
                    Ok(OperationResult::default())
                }
                done => done.map(|_| OperationResult::one()),
            }
        }
    }
}

/// An identity counts only if it is among its device's credentials.
fn lift_jwt(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    device: &DeviceName,
    is_lifted: bool,
) -> Result<OperationResult, Error> {
    let Some(identity) = logins::query::jwt::identity(transaction, tenant, device)? else {
        if is_lifted {
            identities::record_omitted(transaction, tenant, device, Transition::Reactivate)?;
        }
        return Ok(OperationResult::default());
    };
    let before = identity.status;
    let Some(status) = before.apply(Transition::Reactivate).ok().filter(|_| is_lifted) else {
        return Ok(OperationResult::one_if(false));
    };
    let device_status = tenants::query::device_status(transaction, tenant, device)?;
    identities::set_status(transaction, identity, status, device_status)?;
    transaction
        .audit(format!("JWT identity of device {tenant}/{device}"))
        .target(AuditTarget::device(tenant, device))
        .before(before.state.to_string())
        .after(status.state.to_string());
    Ok(OperationResult::one())
}

//! Applies a denial by time of issue to the certificates that are presented later, from format 8 on.
//!
//! A cutoff belongs to the key of a CA, so it outlives the renewal and the deletion of its authority.

use revoq_credentials::x509::key_id;
use revoq_credentials::{
    Authority, AuthorityName, Feature, Fingerprint, Millis, Refusal, Selector, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use super::suspensions::Reached;
use crate::certificates::NewCertificate;
use crate::certificates::rows::authorities_above;
use crate::error::Error;
use crate::revocation::keys;
use crate::revocation::rows::Cutoff;
use crate::revocation::suspension::SuspensionTarget;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{authorities, read};

/// Stores or lifts the cutoff of a transition by time.
pub(super) fn note(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
) -> Result<(), ReadError> {
    let Selector::IssuedBefore { tenant, authority, time } = selector else { return Ok(()) };
    if !transaction.uses(Feature::Format8)?
        || authorities::query::list_authorities(transaction, tenant)?
            .iter()
            .all(|one| one.sealed_key.is_some())
    {
        return Ok(());
    }
    let key = authority.as_ref().map(|name| key_of(transaction, tenant, name)).transpose()?;
    if key == Some(None) {
        return Ok(());
    }
    let authority = key.flatten();
    // A certificate that does not exist yet was not issued before the command.
    let time = Some((*time).min(transaction.effective_time));
    let old = read::row(transaction, &keys::cutoff(tenant, authority.as_ref()))?;
    let mut cutoff = old.unwrap_or(Cutoff { authority, ..Cutoff::default() });
    match transition {
        Transition::Reactivate => return lift_up_to(transaction, tenant, authority, time),
        Transition::Suspend if cutoff.suspended.is_some() => {
            reached(tenant, authority).unchanged(transaction, transition)?;
        }
        Transition::Suspend => reached(tenant, authority).changed(transaction, transition)?,
        Transition::Revoke(_) | Transition::Delete => cutoff.revoked = cutoff.revoked.max(time),
    }
    cutoff.suspended = cutoff.suspended.max(time.filter(|_| transition == Transition::Suspend));
    store(transaction, tenant, cutoff);
    Ok(())
}

fn lift_up_to(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: Option<Fingerprint>,
    time: Option<Millis>,
) -> Result<(), ReadError> {
    for cutoff in read::rows::<Cutoff>(transaction, keys::cutoff(tenant, authority.as_ref()), usize::MAX)? {
        if cutoff.suspended <= time {
            reached(tenant, cutoff.authority).changed(transaction, Transition::Reactivate)?;
            store(transaction, tenant, Cutoff { suspended: None, ..cutoff });
        }
    }
    Ok(())
}

/// Lifts the cutoff of a suspension that is undone. It is no credential, so it is not counted.
pub(super) fn lift(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    authority: Option<&Fingerprint>,
) -> Result<OperationResult, ReadError> {
    let stored: Option<Cutoff> = read::row(transaction, &keys::cutoff(tenant, authority))?;
    store(
        transaction,
        tenant,
        Cutoff { authority: authority.copied(), suspended: None, ..stored.unwrap_or_default() },
    );
    let announce = authorities::query::registers_on_first_use(transaction, tenant)?;
    if announce {
        transaction.audit(format!("unregistered certificates of tenant {tenant}"));
    }
    Ok(OperationResult { announce, ..OperationResult::default() })
}

/// Refuses a registration on first use if a cutoff describes the certificate.
pub(crate) fn check(
    reader: &dyn Reader,
    new: &NewCertificate,
    remedy: impl Fn() -> String,
) -> Result<(), Error> {
    let cutoffs: Vec<Cutoff> = read::rows(reader, keys::cutoff(&new.tenant, None), usize::MAX)?;
    if cutoffs.is_empty() {
        return Ok(());
    }
    let mut above = vec![None];
    for name in authorities_above(new.authority.as_ref(), new.registration.as_ref()) {
        above.push(key_of(reader, &new.tenant, name)?);
    }
    for Cutoff { revoked, suspended, .. } in cutoffs.iter().filter(|one| above.contains(&one.authority)) {
        for (state, time) in [("revoked", revoked), ("suspended", suspended)] {
            if let Some(time) = time.filter(|time| new.not_before < *time) {
                let problem = format!("was issued before {time}, and such certificates are {state}");
                return Err(Refusal::precondition(
                    format!("certificate {}", new.fingerprint),
                    problem,
                    remedy(),
                )
                .into());
            }
        }
    }
    Ok(())
}

pub(super) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for cutoff in read::rows::<Cutoff>(transaction, keys::cutoff(tenant, None), usize::MAX)? {
        reached(tenant, cutoff.authority).changed(transaction, Transition::Delete)?;
        transaction.delete(keys::cutoff(tenant, cutoff.authority.as_ref()));
    }
    Ok(())
}

fn store(transaction: &mut CommandTransaction<'_>, tenant: &TenantName, cutoff: Cutoff) {
    let key = keys::cutoff(tenant, cutoff.authority.as_ref());
    match cutoff.revoked.or(cutoff.suspended) {
        Some(_) => transaction.put(key, &cutoff),
        None => transaction.delete(key),
    }
}

fn reached(tenant: &TenantName, authority: Option<Fingerprint>) -> Reached<'_> {
    Reached { tenant, target: SuspensionTarget::Cutoff(authority), is_one_of_several: true }
}

fn key_of(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Fingerprint>, ReadError> {
    let authority: Option<Authority> = read::row(reader, &authorities::keys::authority(tenant, name))?;
    Ok(authority.map(|authority| key_id(&authority.der).unwrap_or(authority.fingerprint)))
}

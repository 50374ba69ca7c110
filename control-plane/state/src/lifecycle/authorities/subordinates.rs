//! Requests, completes and renews subordinate authorities.

use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, Change, Fingerprint, Refusal, State, Status, TenantName, x509,
};
use revoq_rows::ReadError;

use crate::authorities::{AuthorityRequest, SignedChain, SubordinateOperation};
use crate::error::Error;
use crate::lifecycle::revocation::{compromised, crls};
use crate::limits::{
    AUTHORITY_ISSUERS_MAX, AUTHORITY_REQUESTS_PER_TENANT_MAX, CERTIFICATE_BYTES_MAX, SEALED_BYTES_MAX,
};
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{admission, authorities, cluster, tenants};

pub(crate) fn apply(
    transaction: &mut CommandTransaction<'_>,
    operation: &SubordinateOperation,
) -> Result<OperationResult, Error> {
    let subject = operation.subject();
    match operation {
        SubordinateOperation::Request(request) => {
            add_request(transaction, request)?;
            transaction.audit(subject).detail(format!("public key {}", Fingerprint::of(&request.spki)));
        }
        SubordinateOperation::Cancel(tenant, name) => {
            take_request(transaction, tenant, name, "authority request")?;
            // The key has signed nothing but the request, so it may serve another authority.
            if authorities::query::external_key(transaction, tenant, name)?.is_some() {
                transaction.delete(authorities::keys::external_key(tenant, name));
            }
            transaction.audit(subject);
        }
        SubordinateOperation::Complete(tenant, name, chain) => {
            complete(transaction, tenant, name, chain)?;
            // Replaces the entry of a new authority, which does not identify the whole chain.
            transaction.entries.clear();
            let fingerprint = Fingerprint::of(&chain.certificate);
            let end = chain.not_after;
            let detail = format!("fingerprint {fingerprint}, until {end}, chain {}", chain.digest());
            transaction.audit(subject).detail(detail);
        }
    }
    Ok(OperationResult::one())
}

fn add_request(transaction: &mut CommandTransaction<'_>, request: &AuthorityRequest) -> Result<(), Error> {
    let AuthorityRequest { tenant, name, csr, spki, sealed_key, .. } = request;
    check_length("signing request", csr.len().max(spki.len()), CERTIFICATE_BYTES_MAX)?;
    check_length("sealed key", sealed_key.len(), SEALED_BYTES_MAX)?;
    cluster::apply::check_sealed(transaction, sealed_key)?;
    tenants::apply::expect_usable(transaction, tenant)?;
    let key = authorities::keys::authority_request(tenant, name);
    if transaction.exists(&key)? || transaction.exists(&authorities::keys::authority(tenant, name))? {
        let remedy = "use another name; those of deleted authorities cannot be reused";
        return Err(Refusal::exists("authority", &format!("{tenant}/{name}"), remedy).into());
    }
    let pending = authorities::query::authority_requests(transaction, tenant)?.len() as u64;
    let remedy = "complete or cancel a pending request";
    check_limit("authority_requests_per_tenant_max", pending, AUTHORITY_REQUESTS_PER_TENANT_MAX, remedy)?;
    transaction.put(key, request);
    Ok(())
}

/// Removes a request. `what` names it in the refusal if it does not exist.
fn take_request(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    what: &str,
) -> Result<AuthorityRequest, Error> {
    let request = authorities::query::authority_request(transaction, tenant, name)?;
    transaction.delete(authorities::keys::authority_request(tenant, name));
    Ok(expect_found(request, what, &format!("{tenant}/{name}"))?)
}

pub(crate) fn remove_requests_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for request in authorities::query::authority_requests(transaction, tenant)? {
        transaction.delete(authorities::keys::authority_request(tenant, &request.name));
    }
    Ok(())
}

fn complete(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    chain: &SignedChain,
) -> Result<(), Error> {
    for (count, der) in (0..).zip(chain.issuers.iter()) {
        check_limit("authority_issuers_max", count, AUTHORITY_ISSUERS_MAX, "use a CA closer to the root")?;
        check_length("issuer certificate", der.len(), CERTIFICATE_BYTES_MAX)?;
        compromised::check(transaction, tenant, der)?;
    }
    let mut authority = Authority {
        tenant: tenant.clone(),
        name: name.clone(),
        status: Status::ACTIVE,
        der: chain.certificate.clone(),
        fingerprint: Fingerprint::of(&chain.certificate),
        not_before: chain.not_before,
        not_after: chain.not_after,
        created: transaction.time,
        sealed_key: None,
        first_use: None,
        changed: None,
        issuers: Some(chain.issuers.clone()),
    };
    match authorities::query::authority(transaction, tenant, name)?
        .filter(|current| current.sealed_key.is_some())
    {
        Some(current) => renew(transaction, current, authority.clone())?,
        None => {
            let request = take_request(transaction, tenant, name, "authority")?;
            check_key(&authority, &request.spki)?;
            authority.sealed_key = Some(request.sealed_key);
            super::create_authority(transaction, &authority)?;
        }
    }
    check_not_revoked(transaction, &authority)
}

/// Replaces the certificates of `current`, and keeps its key and state.
fn renew(transaction: &mut CommandTransaction<'_>, current: Authority, new: Authority) -> Result<(), Error> {
    check_key(&new, &x509::parse(&current.der).map_err(Refusal::from)?.spki)?;
    // Another chain would undo the revocation for every certificate issued so far.
    check_not_revoked(transaction, &current)?;
    crls::admit_authority(transaction, &new)?;
    if new.not_after < current.not_after {
        let remedy =
            format!("the current chain is valid until {}; a renewal must not end earlier", current.not_after);
        return Err(Refusal::invalid("notAfter", &new.not_after, remedy).into());
    }
    transaction.delete(authorities::keys::authority_fingerprint(&current.fingerprint));
    let index_key = authorities::keys::authority_fingerprint(&new.fingerprint);
    if transaction.exists(&index_key)? {
        let remedy = "it is trusted as an external authority; have the request signed again";
        return Err(Refusal::exists("authority with fingerprint", &new.fingerprint, remedy).into());
    }
    let Authority { status, created, sealed_key, changed, .. } = current;
    let renewed = Authority { status, created, sealed_key, changed, ..new };
    transaction.put(index_key, &(&renewed.tenant, &renewed.name));
    transaction.put(authorities::keys::authority(&renewed.tenant, &renewed.name), &renewed);
    transaction.changes.push(Change::Authority(AuthorityView::from(&renewed)));
    Ok(())
}

/// The request may have been replaced since the proposer verified the chain.
fn check_key(authority: &Authority, spki: &[u8]) -> Result<(), Refusal> {
    if x509::parse(&authority.der)?.spki != spki {
        return Err(Refusal::precondition(
            "the certificate",
            "is for another key",
            "have the current request signed",
        ));
    }
    Ok(())
}

fn check_not_revoked(transaction: &CommandTransaction<'_>, authority: &Authority) -> Result<(), Error> {
    match admission::authority_denial(transaction, authority)? {
        Some(denial) if denial.state() >= State::Revoked => {
            let subject = format!("the chain of authority {}/{}", authority.tenant, authority.name);
            let problem = format!("includes {denial}, which is {}", denial.state());
            Err(Refusal::precondition(subject, problem, "have a valid CA sign a new authority").into())
        }
        _ => Ok(()),
    }
}

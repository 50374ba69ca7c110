//! Matches new certificates and authorities against the stored entries.

use revoq_credentials::audit::CONTROL_PLANE_ACTOR;
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{Authority, CertificateId, Feature, Refusal, TenantName, Transition};
use revoq_rows::{ReadError, Reader};

use super::{entries, issuers, sources, unseen};
use crate::certificates::NewCertificate;
use crate::command::{Command, audit_entries};
use crate::error::Error;
use crate::revocation::crl::{CrlBatch, CrlEntry, CrlSource, CrlStep, ListedSerial};
use crate::revocation::query::crls;
use crate::transaction::CommandTransaction;
use crate::{authorities, certificates, lifecycle, recovery, tenants};

/// Refuses an external certificate if it or one of its intermediates is listed.
pub(crate) fn check_certificate(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<(), Error> {
    if new.authority.is_some() && new.registration.is_none() {
        return Ok(());
    }
    issuers::learn_from_registration(transaction, new)?;
    check_unlisted(transaction, &new.tenant, &new.der, "this certificate")?;
    for der in intermediates(new) {
        check_unlisted(transaction, &new.tenant, der, "a CA certificate above this certificate")?;
    }
    if new.taken.is_some() && transaction.uses(Feature::RevocationLists)? {
        check_first_use(transaction, new)?;
    }
    Ok(())
}

/// Refuses first use until every source on the path has a complete list.
fn check_first_use(reader: &dyn Reader, new: &NewCertificate) -> Result<(), Error> {
    let mut authorities = Vec::new();
    for name in new.authority.iter().chain(new.registration.iter().flat_map(|linked| &linked.authorities)) {
        authorities
            .extend(authorities::query::authority(reader, &new.tenant, name)?.map(|authority| authority.der));
    }
    for der in [&new.der].into_iter().chain(intermediates(new)).chain(&authorities) {
        let Some(summary) = CertificateSummary::of(der) else { continue };
        for (_, name) in crls::sources_named(reader, &new.tenant, &summary)? {
            let source = crls::expect_source(reader, &new.tenant, &name)?;
            if source.imported.is_none() && source.covers(der) {
                let remedy =
                    "certificates below its issuer are registered on first use once a list is imported";
                return Err(source.refusal("has not been loaded yet", remedy).into());
            }
        }
    }
    Ok(())
}

/// Denies a listed external authority. Refusing it would leave the leaves that were registered without their
/// chain allowed. A listed issuing authority is refused, except during a replay, when entries may be outdated.
pub(crate) fn admit_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), Error> {
    issuers::learn_from_authority(transaction, authority)?;
    for der in authority.chain() {
        if authority.sealed_key.is_some() && recovery::query::restored(transaction)?.is_none() {
            check_unlisted(transaction, &authority.tenant, der, "this CA certificate")?;
        }
        deny_if_listed(transaction, &authority.tenant, der)?;
    }
    Ok(())
}

/// Applies the stored entries to a DER CA certificate.
pub(super) fn deny_if_listed(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), Error> {
    for (source, entry) in crls::entries_for(transaction, tenant, der)? {
        record_revocation(transaction, &source, entry)?;
    }
    Ok(unaudited(transaction, |transaction| match_issuer(transaction, tenant, der))?)
}

/// Revokes a CA certificate with audit entries of its own, so that a replay does not depend on the list.
fn record_revocation(
    transaction: &mut CommandTransaction<'_>,
    source: &CrlSource,
    entry: CrlEntry,
) -> Result<(), Error> {
    if entry.revocation().is_some() {
        let outer = std::mem::take(&mut transaction.entries);
        let batch = CrlBatch { entries: vec![entry], are_issuers: true };
        entries::enforce(transaction, source.clone(), &batch)?;
        let step = CrlStep::Recall { batch };
        super::note_record(transaction, &step);
        let command =
            Command::new(CONTROL_PLANE_ACTOR, transaction.time, step.on(&source.tenant, &source.name));
        audit_entries::append(transaction, &command)?;
        transaction.entries = outer;
    }
    Ok(())
}

/// Applies the stored entries to a certificate that was restored or completed, and so could not be refused.
pub(crate) fn match_certificate(
    transaction: &mut CommandTransaction<'_>,
    id: &CertificateId,
    new: &NewCertificate,
) -> Result<(), ReadError> {
    unaudited(transaction, |transaction| {
        for (source, entry) in crls::entries_for(transaction, &new.tenant, &new.der)? {
            entries::list_leaf(transaction, &source, id, entry)?;
        }
        if let Some(revoked) = unseen::revocation_of(transaction, &new.tenant, &new.der)? {
            entries::update_leaf(transaction, id, Some(revoked.reason))?;
        }
        if new.der.is_empty() && transaction.uses(Feature::DerivedDenials)? {
            suspend_if_listed(transaction, id)?;
        }
        intermediates(new).try_for_each(|der| match_issuer(transaction, &new.tenant, der))
    })
}

/// Suspends an incomplete certificate if any list has its serial number, as a later import would.
fn suspend_if_listed(transaction: &mut CommandTransaction<'_>, id: &CertificateId) -> Result<(), ReadError> {
    let certificate = certificates::query::row_by_id(transaction, id)?;
    let Ok(suspended) = certificate.status.apply(Transition::Suspend) else { return Ok(()) };
    if !transaction
        .exists(&certificates::keys::with_id(certificates::keys::incomplete(&certificate.tenant), id))?
    {
        return Ok(());
    }
    let serials = [false, true].map(|sign| ListedSerial::new(certificate.serial.as_bytes(), sign));
    for source in crls::sources(transaction, Some(&certificate.tenant))? {
        for serial in serials.into_iter().flatten() {
            if crls::stored_reason(transaction, source.id, serial)?.is_some() {
                let device =
                    tenants::query::device_status(transaction, &certificate.tenant, &certificate.device)?;
                return lifecycle::certificates::set_status(transaction, certificate, suspended, device);
            }
        }
    }
    Ok(())
}

/// Discards the audit entries of `change`. They would carry the action of a registration, and a replay would
/// mistake them for one.
fn unaudited(
    transaction: &mut CommandTransaction<'_>,
    change: impl FnOnce(&mut CommandTransaction<'_>) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let count = transaction.entries.len();
    change(transaction)?;
    transaction.entries.truncate(count);
    Ok(())
}

fn match_issuer(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), ReadError> {
    for (mut source, entry) in crls::entries_for(transaction, tenant, der)? {
        if entries::list_issuer(transaction, &mut source, entry)? {
            sources::save(transaction, &source)?;
        }
    }
    unseen::revoke_issuer(transaction, tenant, der)
}

fn check_unlisted(reader: &dyn Reader, tenant: &TenantName, der: &[u8], subject: &str) -> Result<(), Error> {
    const REPLACE: &str = "it would be rejected, so use another one";
    if let Some(revoked) = unseen::revocation_of(reader, tenant, der)? {
        return Err(Refusal::precondition(subject, format!("has the revoked {revoked}"), REPLACE).into());
    }
    let worst = crls::entries_for(reader, tenant, der)?.into_iter().max_by_key(|(_, entry)| entry.severity());
    let Some((source, entry)) = worst else { return Ok(()) };
    let (problem, remedy) = match entry.revocation() {
        Some(reason) => (format!("is revoked by {} ({reason})", source.subject()), REPLACE),
        None => (format!("is on hold in {}", source.subject()), "try again once the CA has lifted the hold"),
    };
    Err(Refusal::precondition(subject, problem, remedy).into())
}

pub(super) fn intermediates(new: &NewCertificate) -> impl Iterator<Item = &Vec<u8>> {
    new.registration.iter().flat_map(|registration| &registration.companions).map(|companion| &companion.der)
}

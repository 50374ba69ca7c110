//! Matches new certificates and authorities against the stored entries.

use revoq_rows::{ReadError, Reader};

use super::{entries, sources, unseen};
use crate::command::NewCertificate;
use crate::crl::{CrlEntry, CrlSource, ListedSerial};
use crate::features::Feature;
use crate::ids::CertificateId;
use crate::names::TenantName;
use crate::outcome::{Error, Refusal};
use crate::query::{self, crls};
use crate::records::Authority;
use crate::transaction::CommandTransaction;
use crate::x509::CertificateSummary;

/// Refuses an external certificate if it or one of its intermediates is listed.
pub(in crate::apply) fn check_certificate(
    transaction: &CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<(), Error> {
    if new.authority.is_some() && new.registration.is_none() {
        return Ok(());
    }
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
        authorities.extend(query::authority(reader, &new.tenant, name)?.map(|authority| authority.der));
    }
    for der in [&new.der].into_iter().chain(intermediates(new)).chain(&authorities) {
        let Some(summary) = CertificateSummary::of(der) else { continue };
        for (_, name) in crls::sources_named(reader, &new.tenant, &summary.issuer)? {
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

/// Refuses a listed authority. During a replay the entries may be outdated, so the authority is added and
/// denied instead.
pub(in crate::apply) fn admit_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), Error> {
    let is_replaying = query::restored(transaction)?.is_some();
    for der in authority.chain() {
        match is_replaying {
            true => unaudited(transaction, |transaction| match_issuer(transaction, &authority.tenant, der))?,
            false => check_unlisted(transaction, &authority.tenant, der, "this CA certificate")?,
        }
    }
    Ok(())
}

/// Applies the stored entries to a certificate that was restored or completed, and so could not be refused.
pub(in crate::apply) fn match_certificate(
    transaction: &mut CommandTransaction<'_>,
    id: &CertificateId,
    new: &NewCertificate,
) -> Result<(), ReadError> {
    unaudited(transaction, |transaction| {
        for (source, entry) in entries_for(transaction, &new.tenant, &new.der)? {
            entries::list_leaf(transaction, &source, id, entry)?;
        }
        if let Some(revoked) = unseen::revocation_of(transaction, &new.tenant, &new.der)? {
            entries::update_leaf(transaction, id, Some(revoked.reason))?;
        }
        intermediates(new).try_for_each(|der| match_issuer(transaction, &new.tenant, der))
    })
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
    for (mut source, entry) in entries_for(transaction, tenant, der)? {
        if entries::list_issuer(transaction, &mut source, entry)? {
            sources::save(transaction, &source)?;
        }
    }
    if let Some(revoked) = unseen::revocation_of(transaction, tenant, der)? {
        entries::revoke_issuer(transaction, &revoked)?;
    }
    Ok(())
}

fn check_unlisted(reader: &dyn Reader, tenant: &TenantName, der: &[u8], subject: &str) -> Result<(), Error> {
    const REPLACE: &str = "it would be rejected, so use another one";
    if let Some(revoked) = unseen::revocation_of(reader, tenant, der)? {
        return Err(Refusal::precondition(subject, format!("has the revoked {revoked}"), REPLACE).into());
    }
    let worst = entries_for(reader, tenant, der)?.into_iter().max_by_key(|(_, entry)| entry.severity());
    let Some((source, entry)) = worst else { return Ok(()) };
    let (problem, remedy) = match entry.revocation() {
        Some(reason) => (format!("is revoked by {} ({reason})", source.subject()), REPLACE),
        None => (format!("is on hold in {}", source.subject()), "try again once the CA has lifted the hold"),
    };
    Err(Refusal::precondition(subject, problem, remedy).into())
}

/// The stored entries that name a DER certificate, each with its source.
fn entries_for(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<Vec<(CrlSource, CrlEntry)>, ReadError> {
    let mut found = Vec::new();
    if query::is_in_use(reader, Feature::RevocationLists)?
        && let Some((summary, serial)) = CertificateSummary::of(der).zip(ListedSerial::of_certificate(der))
    {
        for (id, name) in crls::sources_named(reader, tenant, &summary.issuer)? {
            if let reason @ Some(_) = crls::stored_reason(reader, id, serial)?
                && let Some(source) = crls::source(reader, tenant, &name)?.filter(|source| source.covers(der))
            {
                found.push((source, CrlEntry { serial, reason }));
            }
        }
    }
    Ok(found)
}

fn intermediates(new: &NewCertificate) -> impl Iterator<Item = &Vec<u8>> {
    new.registration.iter().flat_map(|registration| &registration.companions).map(|companion| &companion.der)
}

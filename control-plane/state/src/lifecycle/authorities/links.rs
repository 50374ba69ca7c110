//! Links from registered certificates to the authorities above them; see [`plan`](crate::plan).

use revoq_credentials::x509::CrlPartition;
use revoq_credentials::{
    Authority, AuthorityName, Certificate, CertificateId, Feature, ObjectKind, Refusal, Revision, State,
    TenantName,
};
use revoq_rows::{ReadError, Reader};

use crate::certificates::{NewCertificate, Registration};
use crate::error::Error;
use crate::format::format_3;
use crate::formats::apply::format_2_links;
use crate::formats::format_4::alias_updates;
use crate::keys::name_hashes;
use crate::lifecycle::certificates::lineages;
use crate::limits::{
    AUTHORITIES_PER_TENANT_MAX, CERTIFICATE_BYTES_MAX, COMPANIONS_MAX, DISTINGUISHED_NAME_BYTES_MAX, LINK_MAX,
};
use crate::read::{expect_found, row};
use crate::transaction::{CommandTransaction, OperationResult, check_length};
use crate::{authorities, certificates, format, formats, lifecycle, tenants};

/// Refuses a registration that exceeds the limits.
pub(crate) fn check(registration: &Registration) -> Result<(), Refusal> {
    let remedy = "give the leaf with the certificates between it and its authority, and no others";
    check_at_most("companions_max", registration.companions.len(), COMPANIONS_MAX, remedy)?;
    // Each authority appears once, so the tenant's authority limit bounds the list.
    let authorities_max = usize::try_from(AUTHORITIES_PER_TENANT_MAX).unwrap_or(usize::MAX);
    let remedy = "name each authority of the tenant once";
    check_at_most("authorities_per_tenant_max", registration.authorities.len(), authorities_max, remedy)?;
    for companion in &registration.companions {
        check_length("certificate beside the leaf", companion.der.len(), CERTIFICATE_BYTES_MAX)?;
        check_length("issuer", companion.issuer.len(), DISTINGUISHED_NAME_BYTES_MAX)?;
    }
    Ok(())
}

pub(crate) fn check_at_most(name: &str, existing: usize, most: usize, remedy: &str) -> Result<(), Refusal> {
    if existing > most { Err(Refusal::limit(name, most as u64, remedy)) } else { Ok(()) }
}

/// Writes the registration of a new certificate.
pub(crate) fn add(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    registration: &Registration,
) -> Result<(), ReadError> {
    transaction.put(certificates::keys::registration(&certificate.id), registration);
    for key in index_keys(certificate, registration) {
        transaction.put_index_entry(key);
    }
    index_by_time(transaction, certificate)?;
    index_by_issuer(transaction, certificate, registration)?;
    count(transaction, certificate, registration, |count| count + 1)
}

/// Removes a deleted certificate from the indexes and counts of its authorities.
pub(crate) fn unlink(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Some(registration) = certificates::query::registration(transaction, &certificate.id)? else {
        return Ok(());
    };
    for name in &registration.authorities {
        transaction.delete(certificates::keys::with_id(
            authorities::keys::linked(&certificate.tenant, name),
            &certificate.id,
        ));
        unindex_by_time(transaction, certificate, name)?;
    }
    count(transaction, certificate, &registration, |count| count - 1)
}

/// Removes the registration of an unlinked certificate, with its intermediates.
pub(crate) fn remove(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if transaction.uses(Feature::DerivedDenials)?
        && let Some(key) = partition_key(transaction, certificate)?
    {
        transaction.delete(key);
    }
    let Some(registration) = certificates::query::registration(transaction, &certificate.id)? else {
        return Ok(());
    };
    transaction.delete(certificates::keys::registration(&certificate.id));
    let intermediates = intermediate_keys(transaction, certificate, &registration)?;
    for keys in companion_keys(certificate, &registration).into_iter().chain(intermediates) {
        transaction.delete_migrated(keys)?;
    }
    for key in index_keys(certificate, &registration) {
        transaction.delete(key);
    }
    Ok(())
}

/// Indexes a certificate by time of issue under every authority that it is linked to.
pub(crate) fn index_by_time(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    if format_3::has_link_indexes(transaction)? {
        for name in
            certificates::query::registration(transaction, &certificate.id)?.unwrap_or_default().authorities
        {
            transaction.put_index_entry(lifecycle::certificates::authority_key(certificate, Some(&name)));
        }
    }
    Ok(())
}

/// Indexes a certificate's intermediates by subject.
pub(crate) fn index_intermediates(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let registration = certificates::query::registration(transaction, &certificate.id)?.unwrap_or_default();
    for keys in intermediate_keys(transaction, certificate, &registration)? {
        transaction.put_migrated(keys, Vec::new())?;
    }
    Ok(())
}

/// Writes the index entries that contain the name of a CA.
pub(crate) fn index_by_issuer(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    registration: &Registration,
) -> Result<(), ReadError> {
    for keys in companion_keys(certificate, registration) {
        transaction.put_migrated(keys, Vec::new())?;
    }
    if transaction.uses(Feature::DerivedDenials)? {
        let serial =
            certificates::keys::registered_serial(&certificate.issuer, &certificate.serial, &certificate.id);
        for key in partition_key(transaction, certificate)?.into_iter().chain([serial]) {
            transaction.put_index_entry(key);
        }
    }
    index_intermediates(transaction, certificate)
}

fn partition_key(reader: &dyn Reader, certificate: &Certificate) -> Result<Option<Vec<u8>>, ReadError> {
    let Certificate { id, tenant, issuer, not_after, .. } = certificate;
    let partition = CrlPartition::of(&certificates::query::certificate_der(reader, id)?);
    Ok(partition.map(|partition| {
        certificates::keys::with_id(certificates::keys::partition(tenant, issuer, &partition, *not_after), id)
    }))
}

fn companion_keys(certificate: &Certificate, registration: &Registration) -> Vec<[Vec<u8>; 2]> {
    let key = |name| certificates::keys::with_id(authorities::keys::companion_issuer(&name), &certificate.id);
    registration.companions.iter().map(|companion| name_hashes(&companion.issuer).map(key)).collect()
}

fn intermediate_keys(
    transaction: &CommandTransaction<'_>,
    certificate: &Certificate,
    registration: &Registration,
) -> Result<Vec<[Vec<u8>; 2]>, ReadError> {
    if !format_3::has_link_indexes(transaction)? {
        return Ok(Vec::new());
    }
    let prefixes = registration
        .companions
        .iter()
        .filter_map(|one| authorities::keys::intermediate(&certificate.tenant, &one.der));
    Ok(prefixes.map(|both| both.map(|prefix| certificates::keys::with_id(prefix, &certificate.id))).collect())
}

/// Skips the certificate's own authority, whose index entry is removed together with the certificate's row.
fn unindex_by_time(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    name: &AuthorityName,
) -> Result<(), ReadError> {
    if certificate.authority.as_ref() != Some(name) && format_3::has_link_indexes(transaction)? {
        transaction.delete(lifecycle::certificates::authority_key(certificate, Some(name)));
    }
    Ok(())
}

/// Queues an external authority for linking.
pub(crate) fn queue(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), ReadError> {
    let Authority { sealed_key, status, .. } = authority;
    if sealed_key.is_none() && status.state != State::Deleted && format_3::has_link_indexes(transaction)? {
        enqueue(transaction, authority);
    }
    Ok(())
}

/// Queues an authority, even a deleted one, for an update of its aliases. That is the [last step of linking](finish).
pub(crate) fn queue_alias_update(transaction: &mut CommandTransaction<'_>, authority: &Authority) {
    alias_updates::request(transaction, &authority.tenant, &authority.name);
    enqueue(transaction, authority);
}

fn enqueue(transaction: &mut CommandTransaction<'_>, Authority { tenant, name, .. }: &Authority) {
    transaction.put(authorities::keys::linking(tenant, name), &(tenant, name));
}

/// Queues an authority because more paths lead to it now. Scans that are already running may miss those.
pub(crate) fn queue_again(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), ReadError> {
    note_new_ca(transaction, &authority.tenant);
    restart(transaction, authority)
}

/// Records that the registrations which have been planned so far may lack a link.
pub(super) fn note_new_ca(transaction: &mut CommandTransaction<'_>, tenant: &TenantName) {
    let revision = transaction.revision;
    transaction.put(authorities::keys::hierarchy_revision(tenant), &revision);
}

/// Queues the tenant's authorities if a CA was added after a registration had been planned. The scan for that CA may
/// have ended, and the proposer may fail before it writes the missing link.
pub(crate) fn queue_if_outdated(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<(), ReadError> {
    let known = new.registration.as_ref().and_then(|registration| registration.hierarchy_revision);
    if !new.is_issued_here()
        && known < row(transaction, &authorities::keys::hierarchy_revision(&new.tenant))?
        // Once is enough for a batch.
        && authorities::query::linking_restarted(transaction, &new.tenant)? != Some(transaction.revision)
    {
        for authority in authorities::query::list_authorities(transaction, &new.tenant)? {
            restart(transaction, &authority)?;
        }
    }
    Ok(())
}

fn restart(transaction: &mut CommandTransaction<'_>, authority: &Authority) -> Result<(), ReadError> {
    let revision = transaction.revision;
    transaction.put(authorities::keys::linking_restarted(&authority.tenant), &revision);
    queue(transaction, authority)
}

/// Removes an authority from the queue, unless the scan is outdated or the aliases of its certificates need another step.
pub(crate) fn finish(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    scanned: Option<Revision>,
) -> Result<OperationResult, Error> {
    let has_updated = alias_updates::advance(transaction, tenant, name, scanned)?;
    let is_outdated =
        scanned.is_some() && scanned < authorities::query::linking_restarted(transaction, tenant)?;
    if !is_outdated && !transaction.exists(&formats::keys::alias_update(tenant, name))? {
        transaction.delete(authorities::keys::linking(tenant, name));
    } else if !has_updated {
        return Ok(OperationResult::one_if(false));
    }
    Ok(OperationResult {
        changed: 1,
        announce: !transaction.changes.is_empty(),
        ..OperationResult::default()
    })
}

/// Updates the counts of the linked authorities, except the one in the certificate's row, which is counted
/// separately.
fn count(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    registration: &Registration,
    change: impl Fn(u64) -> u64,
) -> Result<(), ReadError> {
    let others = registration.authorities.iter().filter(|name| certificate.authority.as_ref() != Some(name));
    others.into_iter().try_for_each(|name| transaction.count_authority(&certificate.tenant, name, &change))
}

fn index_keys(certificate: &Certificate, registration: &Registration) -> Vec<Vec<u8>> {
    let authorities =
        registration.authorities.iter().map(|name| authorities::keys::linked(&certificate.tenant, name));
    authorities.map(|prefix| certificates::keys::with_id(prefix, &certificate.id)).collect()
}

/// Links certificates to an authority. Missing and already linked certificates are skipped, because the
/// proposer's read may be stale.
pub(crate) fn link(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &AuthorityName,
    ids: &[CertificateId],
) -> Result<OperationResult, Error> {
    check_at_most("link_max", ids.len(), LINK_MAX, "send several commands")?;
    let path = format!("{tenant}/{name}");
    // Includes a deleted authority, whose certificates stay denied.
    let authority: Option<Authority> = row(transaction, &authorities::keys::authority(tenant, name))?;
    let authority = expect_found(authority, ObjectKind::Authority, &path)?;
    format_2_links::check_count(transaction, &authority, ids.len())?;
    let mut done = OperationResult::default();
    for id in ids {
        if link_one(transaction, &authority, id)? { done.changed += 1 } else { done.unchanged += 1 }
    }
    done.announce = done.changed > 0;
    transaction
        .audit(format!("authority {path}"))
        .detail(format!("{} registered certificates fall with it from now on", done.changed));
    Ok(done)
}

fn link_one(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
    id: &CertificateId,
) -> Result<bool, ReadError> {
    let Some(mut certificate) = row::<Certificate>(transaction, &certificates::keys::certificate(id))? else {
        return Ok(false);
    };
    let mut registration = certificates::query::registration(transaction, id)?.unwrap_or_default();
    let name = &authority.name;
    if certificate.tenant != authority.tenant && format_3::has_link_indexes(transaction)? {
        transaction.put_index_entry(certificates::keys::with_id(
            authorities::keys::overlaps(&authority.tenant, name),
            id,
        ));
    }
    if certificate.tenant != authority.tenant
        || certificate.status.state == State::Deleted
        || certificate.authority.as_ref() == Some(name)
        || registration.authorities.contains(name)
    {
        return Ok(false);
    }
    let has_owner = match &certificate.authority {
        Some(owner) => authorities::query::authority(transaction, &certificate.tenant, owner)?.is_some(),
        None => false,
    };
    if format_3::has_authority_paths(transaction)? {
        // A deleted authority keeps denying its certificates, even after another authority replaces it in
        // their rows.
        let deleted = certificate.authority.clone().filter(|_| !has_owner);
        let unlisted = deleted.filter(|deleted| !registration.authorities.contains(deleted));
        registration.authorities.extend(unlisted);
    } else {
        format_2_links::unlink_deleted_authorities(transaction, &certificate, &mut registration)?;
    }
    registration.authorities.push(name.clone());
    transaction.put(certificates::keys::registration(id), &registration);
    transaction.put_index_entry(certificates::keys::with_id(
        authorities::keys::linked(&certificate.tenant, name),
        id,
    ));
    transaction.count_authority(&certificate.tenant, name, |count| count + 1)?;
    if !has_owner {
        lifecycle::certificates::adopt(transaction, &mut certificate, name);
    }
    index_by_time(transaction, &certificate)?;
    // A self-signed certificate had no path to pass on until now.
    if certificate.subject_text == certificate.issuer_text && format::derives_denials(transaction)? {
        lineages::pass_on(transaction, &certificate)?;
    }
    update_denial(transaction, &certificate)?;
    Ok(true)
}

pub(crate) fn update_denial(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let device = tenants::query::device_status(transaction, &certificate.tenant, &certificate.device)?;
    lifecycle::certificates::deny(transaction, certificate, device).map(drop)
}

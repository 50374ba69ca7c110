//! Stores entries, and applies them to the known certificates.

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{
    CertificateId, Change, Refusal, Revision, RevocationReason, RevokedSerial, Transition,
};
use revoq_rows::ReadError;

use super::sources;
use crate::error::Error;
use crate::lifecycle::certificates::ancestry;
use crate::lifecycle::revocation::{exemptions, transitions};
use crate::limits::{CRL_BATCH_MAX, HELD_ISSUERS_PER_CRL_MAX};
use crate::read::row;
use crate::revocation::crl::{CertificateListing, CrlBatch, CrlEntry, CrlRematch, CrlSource, ListedSerial};
use crate::revocation::query::crls;
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult};
use crate::{certificates, format, lifecycle, revocation, tenants};

pub(super) fn write(
    transaction: &mut CommandTransaction<'_>,
    source: CrlSource,
    begun: Revision,
    batch: &CrlBatch,
) -> Result<OperationResult, Error> {
    sources::expect_pending(&source, begun)?;
    store(transaction, source.id, &batch.entries);
    enforce(transaction, source, batch)
}

/// If the source has already been reloaded, its holds are current, so only revocations are repeated.
pub(super) fn recall(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    batch: &CrlBatch,
) -> Result<OperationResult, Error> {
    if source.awaited.is_some() {
        // A running import must compare again.
        source.pending = None;
        sources::save(transaction, &source)?;
        store(transaction, source.id, &batch.entries);
        return enforce(transaction, source, batch);
    }
    let entries = batch.entries.iter().copied().filter(|entry| entry.revocation().is_some()).collect();
    enforce(transaction, source, &CrlBatch { entries, ..*batch })
}

/// Does nothing if the progress or the entries have changed since the proposer read them.
pub(super) fn rematch(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    from: CrlRematch,
    to: Option<CrlRematch>,
    batch: &CrlBatch,
) -> Result<OperationResult, Error> {
    let mut is_current = source.rematch() == Some(from);
    for entry in &batch.entries {
        is_current &= crls::stored_reason(transaction, source.id, entry.serial)? == entry.reason;
    }
    if !is_current {
        return Ok(OperationResult::one_if(false));
    }
    let coverage = source.coverage_mut();
    coverage.rematch = to;
    coverage.matched = transaction.revision;
    sources::save(transaction, &source)?;
    Ok(OperationResult { announce: to.is_none(), ..enforce(transaction, source, batch)? })
}

pub(super) fn sweep(
    transaction: &mut CommandTransaction<'_>,
    id: Revision,
) -> Result<OperationResult, ReadError> {
    let key = revocation::keys::removed_crl_source(id);
    let Some(mut source) = row::<CrlSource>(transaction, &key)? else {
        return Ok(OperationResult::one_if(false));
    };
    let mut entries = crls::entries_after(transaction, id, source.swept)?;
    source.swept = entries.last().map(|entry| entry.serial);
    match entries.len() < CRL_BATCH_MAX {
        true => transaction.delete(key),
        false => transaction.put(key, &source),
    }
    let removal = |entry: &CrlEntry| CrlEntry { reason: None, ..*entry };
    store(transaction, id, &entries.iter().map(removal).collect::<Vec<_>>());
    entries.retain(CrlEntry::is_hold);
    let changed = list_leaves(transaction, &source, &entries.iter().map(removal).collect::<Vec<_>>())?;
    Ok(OperationResult { changed, ..OperationResult::default() })
}

fn store(transaction: &mut CommandTransaction<'_>, source: Revision, entries: &[CrlEntry]) {
    for entry in entries {
        let key = revocation::keys::crl_entry(source, &entry.serial.to_key());
        match &entry.reason {
            Some(reason) => transaction.put(key, reason),
            None => transaction.delete(key),
        }
    }
}

/// Applies a batch to the known certificates. A batch that changes none has no audit entry and no event.
pub(super) fn enforce(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    batch: &CrlBatch,
) -> Result<OperationResult, Error> {
    if batch.entries.len() > CRL_BATCH_MAX || !batch.entries.is_sorted_by_key(|entry| entry.serial) {
        return Err(Refusal::limit("crl_batch_max", CRL_BATCH_MAX as u64, "send sorted batches").into());
    }
    let mut issuers = 0;
    let held = source.held_issuers.len();
    for entry in &batch.entries {
        if batch.are_issuers || source.held_issuers.binary_search(&entry.serial).is_ok() {
            issuers += u64::from(list_issuer(transaction, &mut source, *entry)?);
        }
    }
    // The importer checks the result of a whole list. Until its removals, the holds of two lists coexist.
    if source.held_issuers.len() > held.max(2 * HELD_ISSUERS_PER_CRL_MAX) {
        return Err(CrlSource::too_many_held_issuers().into());
    }
    if issuers > 0 {
        sources::save(transaction, &source)?;
    }
    let leaves = list_leaves(transaction, &source, &batch.entries)?;
    if issuers + leaves > 0 {
        // The first entry carries the record for the whole batch.
        let detail = format!("{leaves} certificates and {issuers} CA certificates changed");
        transaction
            .entries
            .insert(0, AuditEntryDraft { subject: source.subject(), detail, ..Default::default() });
    }
    Ok(OperationResult { changed: issuers + leaves, ..OperationResult::default() })
}

/// Applies an entry to a CA certificate, and returns whether anything changed. The caller saves the source.
pub(super) fn list_issuer(
    transaction: &mut CommandTransaction<'_>,
    source: &mut CrlSource,
    entry: CrlEntry,
) -> Result<bool, ReadError> {
    let position = source.held_issuers.binary_search(&entry.serial);
    // Superseding a CA spares successors, so it must not end their hold.
    let stays_held = position.is_ok()
        && entry.reason == Some(RevocationReason::Superseded)
        && format::derives_denials(transaction)?;
    let is_held = entry.is_hold() || stays_held;
    let mut is_changed = position.is_ok() != is_held;
    match (position, is_held) {
        (Ok(position), false) => _ = source.held_issuers.remove(position),
        (Err(position), true) => source.held_issuers.insert(position, entry.serial),
        _ => {}
    }
    for revoked in source.revoked_serials(entry) {
        if revoke_issuer(transaction, &revoked)? {
            transaction.put(revocation::keys::serial_origin(&revoked), &source.name);
            is_changed = true;
        }
    }
    if is_changed {
        let subject = format!("serial {} of tenant {}", entry.serial.unsigned(), source.tenant);
        audit(transaction, subject, AuditTarget::tenant(&source.tenant), source, entry);
    }
    Ok(is_changed)
}

/// Returns whether the revocation is new. It is exempt from the limit on revoked serial numbers, because the
/// number of known CA certificates bounds it.
pub(super) fn revoke_issuer(
    transaction: &mut CommandTransaction<'_>,
    revoked: &RevokedSerial,
) -> Result<bool, ReadError> {
    let key = revocation::keys::revoked_serial(revoked);
    let is_new = exemptions::follow_serial(transaction, revoked, false)?;
    if is_new {
        transaction.put(key, revoked);
        transaction.changes.push(Change::SerialRevoked(revoked.clone()));
    }
    Ok(is_new)
}

/// Applies sorted entries to the registered certificates, and returns how many changed.
fn list_leaves(
    transaction: &mut CommandTransaction<'_>,
    source: &CrlSource,
    entries: &[CrlEntry],
) -> Result<u64, ReadError> {
    let mut changed = 0;
    for entry in crls::entries_with_certificates(transaction, &source.issuer_name, entries)? {
        for id in
            crls::candidates(transaction, &source.tenant, &source.issuer_name, &entry.serial.unsigned())?
        {
            let der = certificates::query::certificate_der(transaction, &id)?;
            // A removal affects only certificates that were verified when they were listed.
            if ListedSerial::of_certificate(&der) == Some(entry.serial)
                && (entry.reason.is_none() || source.covers(&der))
            {
                changed += u64::from(list_leaf(transaction, source, &id, entry)?);
            }
        }
    }
    Ok(changed)
}

/// Applies an entry to the registered certificate that it names, and returns whether its listing changed.
pub(super) fn list_leaf(
    transaction: &mut CommandTransaction<'_>,
    source: &CrlSource,
    id: &CertificateId,
    entry: CrlEntry,
) -> Result<bool, ReadError> {
    let mut listings = crls::listings(transaction, id)?;
    let reason = listings.iter().find(|listing| listing.id == source.id).map(|listing| listing.reason);
    let old = CrlEntry { reason, ..entry };
    let is_lifted = old.is_hold() && entry.reason.is_none();
    if !is_lifted && entry.severity() <= old.severity() {
        return Ok(false);
    }
    if old.is_hold() {
        ancestry::keep_hold(transaction, id, entry.reason)?;
    }
    // One revocation for each reason is enough, however many sources are added and removed.
    listings.retain(|listing| listing.id != source.id && Some(listing.reason) != entry.revocation());
    listings.extend(entry.reason.map(|reason| CertificateListing {
        id: source.id,
        source: source.name.clone(),
        reason,
    }));
    listings.sort_by_key(CertificateListing::is_hold);
    match listings.is_empty() {
        true => transaction.delete(revocation::keys::certificate_listings(id)),
        false => transaction.put(revocation::keys::certificate_listings(id), &listings),
    }
    let device = certificates::query::row_by_id(transaction, id)?.device;
    let subject = format!("certificate {id} of device {}/{device}", source.tenant);
    audit(transaction, subject, AuditTarget::device(&source.tenant, &device), source, entry);
    update_leaf(transaction, id, entry.revocation()).map(|()| true)
}

/// Updates a certificate's denial, after revoking it if there is a reason.
pub(crate) fn update_leaf(
    transaction: &mut CommandTransaction<'_>,
    id: &CertificateId,
    revocation: Option<RevocationReason>,
) -> Result<(), ReadError> {
    let certificate = certificates::query::row_by_id(transaction, id)?;
    let device = tenants::query::device_status(transaction, &certificate.tenant, &certificate.device)?;
    if let Some(reason) = revocation
        && let Ok(status) = transitions::next(transaction, certificate.status, Transition::Revoke(reason))?
    {
        return lifecycle::certificates::set_status(transaction, certificate, status, device);
    }
    lifecycle::certificates::deny(transaction, &certificate, device).map(drop)
}

/// Removes the listings of a deleted certificate.
pub(crate) fn forget_certificate(
    transaction: &mut CommandTransaction<'_>,
    id: &CertificateId,
) -> Result<(), ReadError> {
    let key = revocation::keys::certificate_listings(id);
    if transaction.exists(&key)? {
        transaction.delete(key);
    }
    Ok(())
}

fn audit(
    transaction: &mut CommandTransaction<'_>,
    subject: String,
    target: AuditTarget,
    source: &CrlSource,
    entry: CrlEntry,
) {
    let after = match entry.reason {
        None => "released",
        Some(RevocationReason::CertificateHold) => "on hold",
        Some(_) => "revoked",
    };
    let reason = entry.revocation().map_or_default(|reason| format!("; reason {reason}"));
    transaction
        .audit(subject)
        .target(target)
        .after(after.to_owned())
        .detail(format!("by {}{reason}", source.subject()));
}

//! Successors before format 4, in which denials are copied to them. Replicas must write the same rows as
//! release 0.3.0 until the migration begins; [`ancestry`](crate::lifecycle::certificates::ancestry) takes over from then on.
//!
//! A chain of successors can be as long as a device's limit of certificates. Each function here walks it in a
//! loop, and in such an order that the nested calls of [`follow`] find nothing left to do.

use revoq_credentials::{Certificate, CertificateId, RevocationReason, State, Status, Transition};
use revoq_rows::{ReadError, Reader};

use crate::certificates::NewCertificate;
use crate::certificates::query::renewals::{succession, successors};
use crate::certificates::query::row_by_id;
use crate::certificates::renewal::Succession;
use crate::formats::keys;
use crate::lifecycle::revocation::transitions;
use crate::transaction::CommandTransaction;
use crate::{certificates, lifecycle, tenants};

/// Records a successor, which inherits any denial of its predecessor.
pub(crate) fn link(
    transaction: &mut CommandTransaction<'_>,
    predecessor: &Certificate,
    new: &NewCertificate,
    successor: CertificateId,
) -> Result<(), ReadError> {
    let linked =
        certificates::query::registration(transaction, &predecessor.id)?.unwrap_or_default().authorities;
    for authority in linked.iter().chain(&predecessor.authority) {
        if Some(authority) != new.authority.as_ref() {
            transaction.put_index_entry(keys::renewed_elsewhere(&new.tenant, authority));
        }
    }
    // The issuer of a certificate that was restored without its DER is a guess, which may change.
    let has_known_ca = predecessor.issuer_text != predecessor.subject_text
        && !certificates::query::certificate_der(transaction, &predecessor.id)?.is_empty();
    if has_known_ca && predecessor.issuer != new.issuer {
        transaction.put_index_entry(exchange_key(predecessor));
    }
    let mut all = successors(transaction, &predecessor.id)?;
    all.push(successor);
    transaction.put(certificates::keys::successors(&predecessor.id), &all);
    transaction.put(
        certificates::keys::succession(&successor),
        &Succession { predecessor: predecessor.id, is_held: false },
    );
    update_denial(transaction, predecessor)
}

/// Applies a certificate's status to its successors. `listed` is its status according to revocation lists.
pub(crate) fn follow(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    listed: Option<Status>,
) -> Result<(), ReadError> {
    let Certificate { id, status, .. } = certificate;
    let is_deleted = status.state == State::Deleted;
    if transaction.exists(&certificates::keys::successors(id))? {
        let mut holds = is_held(transaction, id)?;
        for Status { state, reason, .. } in listed.into_iter().chain([*status]) {
            holds |= state == State::Suspended && !is_deleted;
            if state >= State::Revoked && reason != Some(RevocationReason::Superseded) {
                revoke(transaction, *id, reason.unwrap_or_default())?;
                transaction.delete(exchange_key(certificate));
            }
        }
        hold(transaction, *id, holds)?;
    }
    if is_deleted { unlink(transaction, certificate) } else { Ok(()) }
}

/// The index entry of a certificate that has a successor from another issuer.
fn exchange_key(certificate: &Certificate) -> Vec<u8> {
    certificates::keys::with_id(keys::exchanged(&certificate.tenant, &certificate.issuer), &certificate.id)
}

fn is_held(reader: &dyn Reader, id: &CertificateId) -> Result<bool, ReadError> {
    Ok(succession(reader, id)?.is_some_and(|succession| succession.is_held))
}

/// Revokes all direct and indirect successors, the latest first.
fn revoke(
    transaction: &mut CommandTransaction<'_>,
    id: CertificateId,
    reason: RevocationReason,
) -> Result<(), ReadError> {
    let mut unvisited = successors(transaction, &id)?;
    let mut revoked = Vec::new();
    while let Some(id) = unvisited.pop() {
        let successor = row_by_id(transaction, &id)?;
        if let Ok(status) = transitions::next(transaction, successor.status, Transition::Revoke(reason))? {
            unvisited.extend(successors(transaction, &id)?);
            revoked.push((successor, status));
        }
    }
    for (successor, status) in revoked.into_iter().rev() {
        let device = tenants::query::device_status(transaction, &successor.tenant, &successor.device)?;
        lifecycle::certificates::set_status(transaction, successor, status, device)?;
    }
    Ok(())
}

/// Places or lifts the hold on all direct and indirect successors.
fn hold(transaction: &mut CommandTransaction<'_>, id: CertificateId, holds: bool) -> Result<(), ReadError> {
    let mut unvisited = vec![(id, holds)];
    let mut changed = Vec::new();
    while let Some((predecessor, holds)) = unvisited.pop() {
        for id in successors(transaction, &predecessor)? {
            if is_held(transaction, &id)? != holds {
                transaction
                    .put(certificates::keys::succession(&id), &Succession { predecessor, is_held: holds });
                let successor = row_by_id(transaction, &id)?;
                unvisited.push((id, holds || successor.status.state == State::Suspended));
                changed.push(successor);
            }
        }
    }
    changed.iter().try_for_each(|successor| update_denial(transaction, successor))
}

fn update_denial(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let device = tenants::query::device_status(transaction, &certificate.tenant, &certificate.device)?;
    lifecycle::certificates::deny(transaction, certificate, device).map(drop)
}

/// Removes a deleted certificate from its chain. Its predecessor takes over its successors.
fn unlink(transaction: &mut CommandTransaction<'_>, certificate: &Certificate) -> Result<(), ReadError> {
    let id = &certificate.id;
    let own = succession(transaction, id)?;
    let orphans = successors(transaction, id)?;
    if !orphans.is_empty() {
        transaction.delete(certificates::keys::successors(id));
        transaction.delete(exchange_key(certificate));
    }
    let Some(own) = own else {
        orphans.iter().for_each(|orphan| transaction.delete(certificates::keys::succession(orphan)));
        return Ok(());
    };
    transaction.delete(certificates::keys::succession(id));
    orphans.iter().for_each(|orphan| transaction.put(certificates::keys::succession(orphan), &own));
    let mut remaining = successors(transaction, &own.predecessor)?;
    remaining.retain(|sibling| sibling != id);
    remaining.extend(orphans);
    if remaining.is_empty() {
        transaction.delete(certificates::keys::successors(&own.predecessor));
        transaction.delete(exchange_key(&row_by_id(transaction, &own.predecessor)?));
    } else {
        transaction.put(certificates::keys::successors(&own.predecessor), &remaining);
    }
    Ok(())
}

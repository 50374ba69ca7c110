//! Derives the status that a certificate inherits from its predecessors.
//!
//! A certificate's own status never changes because of another certificate. [`derive`] computes the inherited
//! status from the direct predecessors, and runs again whenever one of them changes. A deleted certificate
//! therefore keeps its row for as long as a denial of it matters to a successor.

use std::collections::BTreeSet;

use revoq_credentials::{Certificate, CertificateId, Feature, RevocationReason, State, Status, Transition};
use revoq_rows::ReadError;

use crate::admission::renewals::{imposed_by, passed_on};
use crate::certificates::query::renewals::{
    ancestry, deleted_predecessor_key, predecessors, succession, successors,
};
use crate::certificates::query::{lineages, row_by_id};
use crate::certificates::renewal::{Ancestry, Succession};
use crate::formats::format_4::aliases;
use crate::read::row;
use crate::revocation::query::crls;
use crate::transaction::CommandTransaction;
use crate::{certificates, format, lifecycle, tenants};

/// Changes a certificate's ancestry, and returns whether it differs.
pub(crate) fn update(
    transaction: &mut CommandTransaction<'_>,
    id: &CertificateId,
    change: impl FnOnce(&mut Ancestry),
) -> Result<bool, ReadError> {
    let old = ancestry(transaction, id)?;
    let mut new = old.clone();
    change(&mut new);
    if new != old {
        transaction.put(certificates::keys::ancestry(id), &new);
    }
    Ok(new != old)
}

/// Links a certificate to the predecessor that requested it.
pub(crate) fn link_renewal(
    transaction: &mut CommandTransaction<'_>,
    predecessor: &Certificate,
    successor: CertificateId,
) -> Result<(), ReadError> {
    transaction.put(
        certificates::keys::succession(&successor),
        &Succession { predecessor: predecessor.id, is_held: false },
    );
    link(transaction, predecessor, successor)
}

/// Makes a certificate inherit the denials of another one. Safe to repeat.
pub(crate) fn link(
    transaction: &mut CommandTransaction<'_>,
    predecessor: &Certificate,
    successor: CertificateId,
) -> Result<(), ReadError> {
    if !predecessors(transaction, &successor)?.contains(&predecessor.id) {
        update(transaction, &successor, |own| own.other_predecessors.push(predecessor.id))?;
    }
    add_successor(transaction, &predecessor.id, successor)?;
    lifecycle::certificates::lineages::pass_on(transaction, predecessor)?;
    refresh_successors(transaction, &predecessor.id)
}

/// Like [`link`] for each possible predecessor of a lost certificate, without visiting their other successors. The
/// predecessors belong to one device.
pub(crate) fn link_possible(
    transaction: &mut CommandTransaction<'_>,
    possible: &[Certificate],
    lost: &Certificate,
) -> Result<(), ReadError> {
    if !format::is_in_use(transaction, Feature::Format8)? {
        return possible.iter().try_for_each(|predecessor| link(transaction, predecessor, lost.id));
    }
    let Some(first) = possible.first() else { return Ok(()) };
    let known = BTreeSet::from_iter(predecessors(transaction, &lost.id)?);
    let new = possible.iter().map(|predecessor| predecessor.id).filter(|id| !known.contains(id));
    update(transaction, &lost.id, |own| own.other_predecessors.extend(new))?;
    let mut is_extended = false;
    let mut may_deny = false;
    for predecessor in possible {
        add_successor(transaction, &predecessor.id, lost.id)?;
        is_extended |= lifecycle::certificates::lineages::inherit(transaction, predecessor, lost)?;
        may_deny |=
            known.contains(&predecessor.id) || !denials_from(transaction, predecessor, lost)?.is_empty();
    }
    if is_extended {
        lifecycle::certificates::lineages::pass_on(transaction, lost)?;
    }
    if may_deny {
        refresh(transaction, &first.id, vec![lost.id])?;
    }
    Ok(())
}

fn add_successor(
    transaction: &mut CommandTransaction<'_>,
    predecessor: &CertificateId,
    successor: CertificateId,
) -> Result<(), ReadError> {
    let mut all = successors(transaction, predecessor)?;
    if !all.contains(&successor) {
        all.push(successor);
        transaction.put(certificates::keys::successors(predecessor), &all);
    }
    Ok(())
}

/// Links a certificate that is registered again to the successors that it had before it was deleted.
pub(super) fn relink(transaction: &mut CommandTransaction<'_>, new: &Certificate) -> Result<(), ReadError> {
    for id in crls::candidates(transaction, &new.tenant, &new.issuer, &new.serial)? {
        if id != new.id && row_by_id(transaction, &id)?.fingerprint == new.fingerprint {
            for successor in successors(transaction, &id)? {
                link(transaction, new, successor)?;
            }
        }
    }
    Ok(())
}

/// Derives the status of a certificate's successors again, as far down as it changes.
pub(crate) fn refresh_successors(
    transaction: &mut CommandTransaction<'_>,
    first: &CertificateId,
) -> Result<(), ReadError> {
    let unvisited = successors(transaction, first)?;
    refresh(transaction, first, unvisited)
}

/// Like [`refresh_successors`], for some of the successors of `first`.
fn refresh(
    transaction: &mut CommandTransaction<'_>,
    first: &CertificateId,
    mut unvisited: Vec<CertificateId>,
) -> Result<(), ReadError> {
    let mut is_changed = false;
    while let Some(id) = unvisited.pop() {
        let successor = row_by_id(transaction, &id)?;
        let inherited = derive(transaction, &successor)?;
        if update(transaction, &id, |own| own.inherited = inherited)? {
            let device = tenants::query::device_status(transaction, &successor.tenant, &successor.device)?;
            super::update_denial(transaction, &successor, device)?;
            unvisited.extend(successors(transaction, &id)?);
            is_changed = true;
        }
    }
    if is_changed {
        aliases::note_denial(transaction, &row_by_id(transaction, first)?)?;
    }
    Ok(())
}

fn derive(
    transaction: &CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<Option<Status>, ReadError> {
    let mut denials = Vec::new();
    for id in predecessors(transaction, &certificate.id)? {
        denials.extend(denials_from(transaction, &row_by_id(transaction, &id)?, certificate)?);
    }
    Ok(denials.into_iter().max_by_key(|one| (one.state, one.reason == Some(RevocationReason::KeyCompromise))))
}

/// The denials that a certificate inherits from one predecessor, including those which that one has inherited.
fn denials_from(
    transaction: &CommandTransaction<'_>,
    predecessor: &Certificate,
    certificate: &Certificate,
) -> Result<Vec<Status>, ReadError> {
    let mut denials = passed_on(transaction, predecessor, certificate)?;
    // Lost certificates from the same second may each precede the other. They share all other
    // predecessors, and must not keep each other suspended.
    let Ancestry { inherited, other_predecessors, .. } = ancestry(transaction, &predecessor.id)?;
    denials.extend(inherited.filter(|_| !other_predecessors.contains(&certificate.id)));
    Ok(denials)
}

/// Keeps the successors of a suspended certificate suspended when it is revoked for `reason`.
pub(crate) fn keep_hold(
    transaction: &mut CommandTransaction<'_>,
    id: &CertificateId,
    reason: Option<RevocationReason>,
) -> Result<(), ReadError> {
    if reason == Some(RevocationReason::Superseded) && format::derives_denials(transaction)? {
        update(transaction, id, |own| own.holds_successors = true)?;
    }
    Ok(())
}

/// Suspends or reactivates the successors of a superseded certificate, which itself stays revoked. Returns
/// whether that changed anything, or `None` if the transition is not of this kind.
pub(crate) fn change_hold(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    transition: Transition,
) -> Result<Option<bool>, ReadError> {
    let Certificate { id, status, .. } = certificate;
    if status.reason != Some(RevocationReason::Superseded) || !format::derives_denials(transaction)? {
        return Ok(None);
    }
    let may_have_successors = transaction.exists(&certificates::keys::successors(id))?
        || lineages::may_have_lost_successors(transaction, certificate)?;
    let holds = match transition {
        Transition::Suspend if may_have_successors => true,
        Transition::Reactivate if may_have_successors && ancestry(transaction, id)?.holds_successors => false,
        _ => return Ok(None),
    };
    let is_changed = update(transaction, id, |own| own.holds_successors = holds)?;
    refresh_successors(transaction, id).map(|()| Some(is_changed))
}

/// Forgets a deleted certificate unless its successors need it, and then likewise its deleted predecessors.
pub(super) fn release(
    transaction: &mut CommandTransaction<'_>,
    deleted: &Certificate,
) -> Result<(), ReadError> {
    let mut unvisited = vec![deleted.id];
    while let Some(id) = unvisited.pop() {
        let Some(certificate) = row::<Certificate>(transaction, &certificates::keys::certificate(&id))?
        else {
            continue;
        };
        let key = deleted_predecessor_key(&certificate);
        if transaction.exists(&key)? && bypass(transaction, &certificate)? {
            for predecessor in predecessors(transaction, &id)? {
                let mut remaining = successors(transaction, &predecessor)?;
                remaining.retain(|sibling| *sibling != id);
                match remaining.is_empty() {
                    true => transaction.delete(certificates::keys::successors(&predecessor)),
                    false => transaction.put(certificates::keys::successors(&predecessor), &remaining),
                }
                unvisited.push(predecessor);
            }
            lifecycle::certificates::lineages::set(transaction, &certificate, None)?;
            for key in [
                key,
                certificates::keys::ancestry(&id),
                certificates::keys::succession(&id),
                certificates::keys::successors(&id),
            ] {
                transaction.delete(key);
            }
            super::forget(transaction, &certificate)?;
        }
    }
    Ok(())
}

/// Returns whether no successor depends on a deleted certificate. One that has expired and denies nothing
/// hands its successors to its own predecessor from the same authority, so that routine renewals leave no rows.
fn bypass(transaction: &mut CommandTransaction<'_>, deleted: &Certificate) -> Result<bool, ReadError> {
    debug_assert_eq!(deleted.status.state, State::Deleted);
    let orphans = successors(transaction, &deleted.id)?;
    let Some(own) = succession(transaction, &deleted.id)?.filter(|_| !orphans.is_empty()) else {
        return Ok(orphans.is_empty());
    };
    let predecessor = row_by_id(transaction, &own.predecessor)?;
    if deleted.not_after >= transaction.time
        || predecessor.authority != deleted.authority
        || imposed_by(transaction, deleted)?.is_some()
        || predecessors(transaction, &deleted.id)?.len() > 1
    {
        return Ok(false);
    }
    for orphan in orphans {
        match update(transaction, &orphan, |own| own.other_predecessors.retain(|id| *id != deleted.id))? {
            true => link(transaction, &predecessor, orphan)?,
            false => link_renewal(transaction, &predecessor, orphan)?,
        }
    }
    Ok(true)
}

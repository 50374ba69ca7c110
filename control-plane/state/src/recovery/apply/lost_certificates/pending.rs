//! Transitions that would have selected a lost certificate, kept until a device presents it.

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{
    Authority, AuthorityName, Certificate, DeviceName, Fingerprint, Labels, Millis, Revision, Selector,
    TenantName, Transition,
};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::admission::renewals;
use crate::certificates::NewCertificate;
use crate::certificates::query::lineages::may_have_lost_successors;
use crate::certificates::rows::authorities_above;
use crate::formats::format_4::{aliases, past_rules, unknown_issuers};
use crate::recovery::query::{gaps, pending_transition_count};
use crate::recovery::{keys, query};
use crate::transaction::{CommandTransaction, RevisionTime};
use crate::{authorities, read, tenants};

/// The number of a tenant's changes by `--issued-before` that are kept for lost certificates. A further one
/// is merged instead of rejected.
///
/// Beyond this number, only a new pair of authority and transition gets a row.
pub const PENDING_BY_TIME_MAX: usize = 256; // limit: cluster

/// When a lost certificate was issued or registered.
#[derive(Clone, Copy)]
pub(crate) struct Issuance {
    pub(crate) time: Millis,
    /// The gap in which it was lost, if known.
    pub(crate) gap: Option<HistoryGap>,
}

/// Which certificates of a device, of a label or of a whole tenant a transition selects.
#[derive(Clone, Encode, Decode)]
enum Selection {
    #[n(0)]
    All,
    /// Those whose predecessor is uncertain.
    #[n(1)]
    Uncertain,
    #[n(2)]
    IssuedBefore(#[n(0)] Option<AuthorityName>, #[n(1)] Millis),
}

#[derive(Clone, Encode, Decode)]
struct PendingTransition {
    #[n(0)]
    selection: Selection,
    #[n(1)]
    transition: Transition,
    /// When it took effect.
    #[n(2)]
    at: (Revision, Millis),
    /// It was made after every recovery below this revision. That of a replay is its own recovery's revision.
    #[n(3)]
    after: Revision,
}

impl PendingTransition {
    /// See [`note`] for `at` and `committed`.
    fn new(
        reader: &dyn Reader,
        selection: Selection,
        transition: Transition,
        at: RevisionTime,
        committed: Millis,
    ) -> Result<PendingTransition, ReadError> {
        let recovery = gaps(reader)?.iter().map(|gap| gap.revision).rfind(|revision| *revision < at.revision);
        let after = recovery.filter(|_| at.time != committed).unwrap_or(at.revision);
        Ok(PendingTransition { selection, transition, at: (at.revision, at.time), after })
    }

    /// Replaces an earlier one with the same selection and transition.
    fn store(mut self, transaction: &mut CommandTransaction<'_>, prefix: &[u8]) -> Result<(), ReadError> {
        let digest = Fingerprint::of(&revoq_rows::encode(&(&self.selection, self.transition)));
        let key = [prefix, &digest.0].concat();
        match read::row(transaction, &key)? {
            Some(earlier) => self.absorb(&earlier),
            None => change_count(transaction, 1)?,
        }
        transaction.put(key, &self);
        Ok(())
    }

    /// Replaces the transitions by time that it includes. At the limit, it replaces the most similar one instead.
    fn store_by_time(
        mut self,
        transaction: &mut CommandTransaction<'_>,
        prefix: &[u8],
    ) -> Result<(), ReadError> {
        let rows = transaction.scan_prefix(prefix.to_vec(), usize::MAX)?;
        let is_full = rows.len() >= PENDING_BY_TIME_MAX;
        let mut replaced = Vec::new();
        let mut similar = Vec::new();
        for (key, bytes) in rows {
            let earlier: PendingTransition = decode_row(&key, &bytes)?;
            match self.cutoffs(&earlier) {
                Some((new, old)) if old <= new && earlier.after <= self.after => {
                    replaced.push((key, earlier));
                }
                Some((new, old)) => similar.push((new.0.abs_diff(old.0), (key, earlier))),
                None => {}
            }
        }
        if is_full && replaced.is_empty() {
            replaced.extend(similar.into_iter().min_by_key(|(distance, _)| *distance).map(|(_, row)| row));
        }
        for (key, earlier) in replaced {
            self.absorb(&earlier);
            transaction.delete(key);
            change_count(transaction, -1)?;
        }
        self.store(transaction, prefix)
    }

    /// The cutoffs of two transitions by time that are otherwise the same.
    fn cutoffs(&self, other: &PendingTransition) -> Option<(Millis, Millis)> {
        let (Selection::IssuedBefore(authority, own), Selection::IssuedBefore(of, others)) =
            (&self.selection, &other.selection)
        else {
            return None;
        };
        (self.transition == other.transition && authority == of).then_some((*own, *others))
    }

    /// Extends a denial to the certificates of one that it replaces. A reactivation is never extended.
    fn absorb(&mut self, earlier: &PendingTransition) {
        if self.transition == Transition::Reactivate {
            return;
        }
        self.at.1 = self.at.1.max(earlier.at.1);
        self.after = self.after.max(earlier.after);
        if let (Some((new, old)), Selection::IssuedBefore(_, cutoff)) =
            (self.cutoffs(earlier), &mut self.selection)
        {
            *cutoff = new.max(old);
        }
    }

    /// Whether it was made after a certificate was issued or registered in the gap.
    fn follows(&self, issued: Millis, gap: HistoryGap) -> bool {
        gap.revision < self.after || issued.min(gap.resumed()) <= self.at.1
    }
}

fn change_count(transaction: &mut CommandTransaction<'_>, change: i64) -> Result<(), ReadError> {
    let count = pending_transition_count(transaction)?.saturating_add_signed(change);
    transaction.put(keys::pending_transition_count(), &count);
    Ok(())
}

/// Keeps a transition if it may select a lost certificate, and returns whether it should succeed without a match.
/// `at` has the time at which it took effect, which differs from `committed` only in a replay.
pub(crate) fn note(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
    at: RevisionTime,
    committed: Millis,
) -> Result<bool, ReadError> {
    if !query::tracks_lost_certificates(transaction)? {
        return Ok(false);
    }
    let pending = PendingTransition::new(transaction, Selection::All, transition, at, committed)?;
    match selector {
        Selector::Device { tenant, name } if transition == Transition::Delete => {
            pending.store(transaction, &keys::pending_transitions(tenant, Some(name)))?;
            Ok(true)
        }
        Selector::Label { tenant, key, value } => {
            let devices = transaction.scan_prefix(tenants::keys::labelled(tenant, key, value), usize::MAX)?;
            for (key, device) in &devices {
                let device: DeviceName = decode_row(key, device)?;
                pending.clone().store(transaction, &keys::pending_transitions(tenant, Some(&device)))?;
            }
            pending.store(transaction, &keys::pending_label_transitions(tenant, key, value))?;
            Ok(!devices.is_empty() || past_rules::any_derives_label(transaction, tenant, key)?)
        }
        Selector::IssuedBefore { tenant, authority, time } => {
            PendingTransition { selection: Selection::IssuedBefore(authority.clone(), *time), ..pending }
                .store_by_time(transaction, &keys::pending_transitions(tenant, None))?;
            if gaps(transaction)?.iter().all(|gap| *time <= gap.start()) {
                return Ok(false);
            }
            if authority.is_some() {
                unknown_issuers::note_selection_by_links(transaction, tenant)?;
            }
            let scope = authority.as_ref().map_or_else(
                || tenants::keys::tenant(tenant),
                |name| authorities::keys::authority(tenant, name),
            );
            transaction.exists(&scope)
        }
        _ => Ok(false),
    }
}

/// A lost successor cannot be linked to a deleted certificate. It is revoked, or if the certificate was
/// superseded, suspended until an operator decides.
pub(crate) fn note_deletion(
    transaction: &mut CommandTransaction<'_>,
    deleted: &Certificate,
) -> Result<(), ReadError> {
    if may_have_lost_successors(transaction, deleted)? {
        let reason = renewals::imposed_by(transaction, deleted)?.and_then(|imposed| imposed.reason);
        let transition = reason.map_or(Transition::Suspend, Transition::Revoke);
        let at = RevisionTime { revision: transaction.revision, time: transaction.effective_time };
        let pending =
            PendingTransition::new(transaction, Selection::Uncertain, transition, at, transaction.time)?;
        for device in aliases::device_names(transaction, deleted)? {
            pending.clone().store(transaction, &keys::pending_transitions(&deleted.tenant, Some(&device)))?;
        }
    }
    Ok(())
}

/// The transitions that a lost certificate has missed, in order, if it had this device and these labels.
/// `may_be_above` decides for the authorities that it has no link to.
pub(crate) fn of_certificate(
    reader: &dyn Reader,
    lost: &NewCertificate,
    device: &DeviceName,
    labels: &Labels,
    issuance: Issuance,
    is_uncertain: bool,
    may_be_above: impl Fn(&Authority) -> bool,
) -> Result<Vec<Transition>, ReadError> {
    let is_below = |name: &AuthorityName| {
        let mut linked = authorities_above(lost.authority.as_ref(), lost.registration.as_ref());
        Ok::<_, ReadError>(
            linked.any(|above| above == name)
                || read::row(reader, &authorities::keys::authority(&lost.tenant, name))?
                    .as_ref()
                    .is_some_and(&may_be_above),
        )
    };
    let mut missed = Vec::new();
    for PendingTransition { selection, transition, .. } in
        find(reader, &lost.tenant, &[Some(device), None], labels, issuance)?
    {
        let is_selected = match &selection {
            Selection::All => true,
            Selection::Uncertain => is_uncertain,
            Selection::IssuedBefore(authority, before) => {
                let is_denial = transition != Transition::Reactivate;
                // An issued certificate precedes the recovery that lost it, whatever its validity period shows.
                let recovery = issuance
                    .gap
                    .filter(|_| is_denial && lost.authority.is_some() && lost.registration.is_none());
                let issued = recovery.map_or(issuance.time, |gap| issuance.time.min(gap.resumed()));
                let may_descend = is_uncertain && is_denial;
                issued < *before && (may_descend || authority.as_ref().map_or(Ok(true), is_below)?)
            }
        };
        missed.extend(is_selected.then_some(transition));
    }
    Ok(missed)
}

/// Like [`of_certificate`], but only the transitions that select by the device or by one of the labels, and
/// that follow the revision `after`.
pub(crate) fn of_identity(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: Option<&DeviceName>,
    labels: &Labels,
    issuance: Issuance,
    after: Option<Revision>,
) -> Result<Vec<Transition>, ReadError> {
    let mut missed = find(reader, tenant, device.map(Some).as_slice(), labels, issuance)?;
    missed.retain(|pending| matches!(pending.selection, Selection::All) && Some(pending.at.0) > after);
    Ok(missed.into_iter().map(|pending| pending.transition).collect())
}

/// The transitions of devices and labels that followed the time of issue, in order. `None` stands for any device.
fn find(
    reader: &dyn Reader,
    tenant: &TenantName,
    devices: &[Option<&DeviceName>],
    labels: &Labels,
    issuance: Issuance,
) -> Result<Vec<PendingTransition>, ReadError> {
    let devices = devices.iter().map(|device| keys::pending_transitions(tenant, *device));
    let labels = labels.iter().map(|(key, value)| keys::pending_label_transitions(tenant, key, value));
    let mut found: Vec<PendingTransition> = Vec::new();
    for prefix in devices.chain(labels) {
        found.extend(read::rows(reader, prefix, usize::MAX)?);
    }
    found.retain(|pending| issuance.gap.is_none_or(|gap| pending.follows(issuance.time, gap)));
    found.sort_by_key(|pending| pending.at.0);
    Ok(found)
}

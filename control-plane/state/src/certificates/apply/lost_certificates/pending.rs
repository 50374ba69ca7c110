//! Transitions that would have selected a lost certificate, kept until a device presents it.

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::HistoryGap;
use revoq_credentials::{
    Authority, AuthorityName, Certificate, DeviceName, Fingerprint, Labels, Millis, Revision, Selector,
    TenantName, Transition,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::{aliases, unknown_issuers};
use crate::apply::transaction::CommandTransaction;
use crate::authorities::past_rules;
use crate::certificates::command::NewCertificate;
use crate::certificates::rows::authorities_above;
use crate::query::lineages::{gaps, may_have_lost_successors};
use crate::{keys, query};

/// Which certificates of a device, of a label or of a whole tenant a transition selects.
#[derive(Encode, Decode)]
enum Selection {
    #[n(0)]
    All,
    /// Those whose predecessor is uncertain.
    #[n(1)]
    Uncertain,
    #[n(2)]
    IssuedBefore(#[n(0)] Option<AuthorityName>, #[n(1)] Millis),
}

#[derive(Encode, Decode)]
struct PendingTransition {
    #[n(0)]
    selection: Selection,
    #[n(1)]
    transition: Transition,
    /// When it took effect.
    #[n(2)]
    at: (Revision, Millis),
    /// Whether it was first made in a lost history, so that its revision does not show what it followed.
    #[n(3)]
    is_replayed: bool,
}

impl PendingTransition {
    /// Replaces an earlier transition of the same kind.
    fn store(&self, transaction: &mut CommandTransaction<'_>, prefix: &[u8]) {
        let kind = Fingerprint::of(&revoq_rows::encode(&(&self.selection, self.transition)));
        transaction.put([prefix, &kind.0].concat(), self);
    }

    /// Whether it repeats an earlier transition by time, with a later cutoff.
    fn includes(&self, earlier: &PendingTransition) -> bool {
        let (Selection::IssuedBefore(authority, cutoff), Selection::IssuedBefore(of, before)) =
            (&self.selection, &earlier.selection)
        else {
            return false;
        };
        !self.is_replayed && self.transition == earlier.transition && authority == of && before < cutoff
    }

    /// Whether it was made after a certificate was issued or registered in the gap.
    fn follows(&self, issued: Millis, gap: HistoryGap) -> bool {
        let (revision, time) = self.at;
        (!self.is_replayed && gap.revision < revision) || issued.min(gap.resumed()) <= time
    }
}

/// Keeps a transition if it may select a lost certificate, and returns whether it should succeed without a match.
/// `at` has the time at which it took effect, which differs from `committed` only in a replay.
pub(crate) fn note(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
    at: (Revision, Millis),
    committed: Millis,
) -> Result<bool, ReadError> {
    if !query::tracks_lost_certificates(transaction)? {
        return Ok(false);
    }
    let pending = |selection| PendingTransition { selection, transition, at, is_replayed: at.1 != committed };
    match selector {
        Selector::Device { tenant, name } if transition == Transition::Delete => {
            pending(Selection::All).store(transaction, &keys::pending_transitions(tenant, Some(name)));
            Ok(true)
        }
        Selector::Label { tenant, key, value } => {
            let devices = transaction.scan_prefix(keys::labelled(tenant, key, value), usize::MAX)?;
            for (key, device) in &devices {
                let device: DeviceName = decode_row(key, device)?;
                pending(Selection::All).store(transaction, &keys::pending_transitions(tenant, Some(&device)));
            }
            pending(Selection::All).store(transaction, &keys::pending_label_transitions(tenant, key, value));
            Ok(!devices.is_empty() || past_rules::any_derives_label(transaction, tenant, key)?)
        }
        Selector::IssuedBefore { tenant, authority, time } => {
            let prefix = keys::pending_transitions(tenant, None);
            let new = pending(Selection::IssuedBefore(authority.clone(), *time));
            for (key, bytes) in transaction.scan_prefix(prefix.clone(), usize::MAX)? {
                if new.includes(&decode_row(&key, &bytes)?) {
                    transaction.delete(key);
                }
            }
            new.store(transaction, &prefix);
            if gaps(transaction)?.iter().all(|gap| *time <= gap.start()) {
                return Ok(false);
            }
            if authority.is_some() {
                unknown_issuers::note_selection_by_links(transaction, tenant)?;
            }
            let scope =
                authority.as_ref().map_or_else(|| keys::tenant(tenant), |name| keys::authority(tenant, name));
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
        let reason = query::renewals::imposed_by(transaction, deleted)?.and_then(|imposed| imposed.reason);
        let transition = reason.map_or(Transition::Suspend, Transition::Revoke);
        let at = (transaction.revision, transaction.effective_time);
        let is_replayed = at.1 != transaction.time;
        let pending = PendingTransition { selection: Selection::Uncertain, transition, at, is_replayed };
        for device in aliases::device_names(transaction, deleted)? {
            pending.store(transaction, &keys::pending_transitions(&deleted.tenant, Some(&device)));
        }
    }
    Ok(())
}

/// The transitions that a lost certificate has missed, in order, if it had this device and these labels.
/// `may_be_above` decides for the authorities that it has no link to.
pub(super) fn of_certificate(
    reader: &dyn Reader,
    lost: &NewCertificate,
    (device, labels): (&DeviceName, &Labels),
    (issued, gap): (Millis, Option<HistoryGap>),
    is_uncertain: bool,
    may_be_above: impl Fn(&Authority) -> bool,
) -> Result<Vec<Transition>, ReadError> {
    let is_below = |name: &AuthorityName| {
        let mut linked = authorities_above(lost.authority.as_ref(), lost.registration.as_ref());
        Ok::<_, ReadError>(
            linked.any(|above| above == name)
                || query::row(reader, &keys::authority(&lost.tenant, name))?
                    .as_ref()
                    .is_some_and(&may_be_above),
        )
    };
    let mut missed = Vec::new();
    for PendingTransition { selection, transition, .. } in
        find(reader, &lost.tenant, &[Some(device), None], labels, (issued, gap))?
    {
        let is_selected = match &selection {
            Selection::All => true,
            Selection::Uncertain => is_uncertain,
            Selection::IssuedBefore(authority, before) => {
                let is_denial = transition != Transition::Reactivate;
                // An issued certificate precedes the recovery that lost it, whatever its validity period shows.
                let recovery =
                    gap.filter(|_| is_denial && lost.authority.is_some() && lost.registration.is_none());
                let issued = recovery.map_or(issued, |gap| issued.min(gap.resumed()));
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
pub(super) fn of_identity(
    reader: &dyn Reader,
    tenant: &TenantName,
    (device, labels): (Option<&DeviceName>, &Labels),
    (issued, gap): (Millis, HistoryGap),
    after: Option<Revision>,
) -> Result<Vec<Transition>, ReadError> {
    let mut missed = find(reader, tenant, device.map(Some).as_slice(), labels, (issued, Some(gap)))?;
    missed.retain(|pending| matches!(pending.selection, Selection::All) && Some(pending.at.0) > after);
    Ok(missed.into_iter().map(|pending| pending.transition).collect())
}

/// The transitions of devices and labels that followed the time of issue, in order. `None` stands for any device.
fn find(
    reader: &dyn Reader,
    tenant: &TenantName,
    devices: &[Option<&DeviceName>],
    labels: &Labels,
    (issued, gap): (Millis, Option<HistoryGap>),
) -> Result<Vec<PendingTransition>, ReadError> {
    let devices = devices.iter().map(|device| keys::pending_transitions(tenant, *device));
    let labels = labels.iter().map(|(key, value)| keys::pending_label_transitions(tenant, key, value));
    let mut found: Vec<PendingTransition> = Vec::new();
    for prefix in devices.chain(labels) {
        found.extend(query::rows(reader, prefix, usize::MAX)?);
    }
    found.retain(|pending| gap.is_none_or(|gap| pending.follows(issued, gap)));
    found.sort_by_key(|pending| pending.at.0);
    Ok(found)
}

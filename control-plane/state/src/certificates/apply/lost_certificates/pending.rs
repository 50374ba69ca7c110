//! Transitions that would have selected a lost certificate, kept until a device presents it.

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::{BACKDATED_MS, HistoryGap};
use revoq_credentials::{
    AuthorityName, Certificate, DeviceName, Fingerprint, Millis, Revision, Selector, Transition,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::past_rules;
use crate::apply::transaction::CommandTransaction;
use crate::certificates::command::NewCertificate;
use crate::query::lineages::gaps;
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
}

impl PendingTransition {
    /// Replaces an earlier transition of the same kind.
    fn store(&self, transaction: &mut CommandTransaction<'_>, prefix: &[u8]) {
        let kind = Fingerprint::of(&revoq_rows::encode(&(&self.selection, self.transition)));
        transaction.put([prefix, &kind.0].concat(), self);
    }
}

/// Keeps a transition if it may select a lost certificate, and returns whether it did.
pub(crate) fn note(
    transaction: &mut CommandTransaction<'_>,
    selector: &Selector,
    transition: Transition,
    at: (Revision, Millis),
) -> Result<bool, ReadError> {
    let all = gaps(transaction)?;
    let Some(start) = all.iter().map(HistoryGap::start).min() else { return Ok(false) };
    if !query::derives_denials(transaction)? {
        return Ok(false);
    }
    let pending = |selection| PendingTransition { selection, transition, at };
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
        Selector::IssuedBefore { tenant, authority, time } if start < *time => {
            let scope =
                authority.as_ref().map_or_else(|| keys::tenant(tenant), |name| keys::authority(tenant, name));
            // All later times select the same lost certificates, so they share a row.
            let end = all.iter().map(|gap| gap.until.max(gap.from).plus(BACKDATED_MS + 1)).max();
            let selection =
                Selection::IssuedBefore(authority.clone(), end.map_or(*time, |end| end.min(*time)));
            pending(selection).store(transaction, &keys::pending_transitions(tenant, None));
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
    if gaps(transaction)?.iter().any(|gap| deleted.not_before <= gap.until) {
        let reason = query::renewals::imposed_by(transaction, deleted)?.and_then(|imposed| imposed.reason);
        let transition = reason.map_or(Transition::Suspend, Transition::Revoke);
        let at = (transaction.revision, transaction.effective_time);
        let pending = PendingTransition { selection: Selection::Uncertain, transition, at };
        pending.store(transaction, &keys::pending_transitions(&deleted.tenant, Some(&deleted.device)));
    }
    Ok(())
}

/// The transitions that a lost certificate has missed, in order.
pub(super) fn transitions(
    reader: &dyn Reader,
    lost: &NewCertificate,
    (issued, gap): (Millis, Option<HistoryGap>),
    is_uncertain: bool,
) -> Result<Vec<Transition>, ReadError> {
    let is_below = |name: &AuthorityName| {
        lost.authority.as_ref() == Some(name)
            || lost.registration.iter().any(|of| of.authorities.contains(name))
    };
    let mut prefixes =
        Vec::from([Some(&lost.device), None].map(|device| keys::pending_transitions(&lost.tenant, device)));
    let labels = lost.taken.iter().flat_map(|taken| &taken.labels);
    prefixes.extend(labels.map(|(key, value)| keys::pending_label_transitions(&lost.tenant, key, value)));
    let mut missed = Vec::new();
    for prefix in prefixes {
        for (key, bytes) in reader.scan_prefix(prefix, usize::MAX)? {
            let PendingTransition { selection, transition, at: (revision, time) } = decode_row(&key, &bytes)?;
            let is_selected = match selection {
                Selection::All => true,
                Selection::Uncertain => is_uncertain,
                Selection::IssuedBefore(authority, before) => {
                    let may_descend = is_uncertain && transition != Transition::Reactivate;
                    issued < before && (authority.as_ref().is_none_or(is_below) || may_descend)
                }
            };
            let came_first = gap.is_some_and(|gap| time < issued.min(gap.until));
            missed.extend((is_selected && !came_first).then_some((revision, transition)));
        }
    }
    missed.sort_by_key(|(revision, _)| *revision);
    Ok(missed.into_iter().map(|(_, transition)| transition).collect())
}

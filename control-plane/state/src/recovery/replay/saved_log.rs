//! Replays a saved audit log after a forced recovery.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{
    AuditEntry, Change, Denial, KnownIntermediate, Millis, Selector, State, Status, Transition,
};
use revoq_rows::{ReadError, Reader};

use super::{ReplayAction, entry_text};
use crate::certificates::renewal::RenewalCommand;
use crate::command::Operation;
use crate::lifecycle::revocation::crls::of_lost_registration;
use crate::logins::JwtStep;
use crate::recovery::reports::repeat_denial;
use crate::recovery::{RecoveryStep, epoch};
use crate::revocation::crl::CrlStep;
use crate::revocation::query::crls;
use crate::{audit, logins, read, recovery, revocation, tenants};

/// The actions whose replay only takes access away.
const DENYING_ACTIONS: &[&str] = &[
    "administrator.remove",
    "delete",
    "jwt.revoke",
    "node.remove",
    "recovery.deny",
    "renewal.disable",
    "revoke",
    "sso.remove",
    "sso.unmap",
    "suspend",
    "webhook.delete",
    "bridge.delete",
    // Only the deletion of the previous token is replayed.
    "bridge.update",
];

/// Restores the intermediates that a lost authority or registration had made known. Its grant is not repeated, but
/// the denial of a CA reaches some certificates only through these.
pub fn lost_intermediates(reader: &dyn Reader, action: &ReplayAction) -> Result<Vec<Operation>, ReadError> {
    let (tenant, chain) = match &action.operation {
        Some(Operation::CreateAuthority { authority }) => (&authority.tenant, vec![authority.der.as_slice()]),
        Some(Operation::RestoreCertificate { certificate, .. }) => {
            (&certificate.tenant, of_lost_registration(reader, certificate)?)
        }
        _ => return Ok(Vec::new()),
    };
    let known =
        |der: &[u8]| Change::Intermediate(KnownIntermediate { tenant: tenant.clone(), der: der.to_vec() });
    chain.into_iter().filter_map(|der| repeat_denial(reader, &known(der)).transpose()).collect()
}

/// Limits the replay of an entry to what it denies. The cluster has been open since the recovery, so a repeated
/// grant could undo a later denial. Such entries are left to the operator.
pub fn only_denial(
    reader: &dyn Reader,
    entry: &AuditEntry,
    action: ReplayAction,
) -> Result<ReplayAction, ReadError> {
    let Some(operation) = &action.operation else { return Ok(action) };
    let skipped = ReplayAction { operation: None, is_lost: true };
    let note = |id, fingerprint| {
        // The replayed deletion of an earlier device with the same name has deleted this certificate too.
        let is_deleted = revocation::query::denied(reader, &fingerprint)?
            .is_some_and(|denial| denial.state == State::Deleted);
        let operation = Some(RecoveryStep::NoteCertificate(id, fingerprint).into());
        Ok::<_, ReadError>(ReplayAction { operation, is_lost: is_deleted || entry.action == "register" })
    };
    Ok(match operation {
        Operation::RestoreCertificate { certificate, .. }
        | Operation::RecordCertificate { certificate }
        | Operation::Renewal { command: RenewalCommand::Restore { certificate, .. } } => {
            note(certificate.id, certificate.fingerprint)?
        }
        Operation::Recall { certificate } => note(certificate.id, certificate.fingerprint)?,
        Operation::Transition { transition, .. }
            if let Some(Selector::Id(id)) = entry_text::denied(entry)
                && let Some(fingerprint) = read::row(reader, &recovery::keys::lost_certificate_id(&id))?
                && let Ok(Status { state, reason, .. }) = Status::ACTIVE.apply(*transition) =>
        {
            let denial = Denial { fingerprint, state, reason, not_after: Millis(u64::MAX) };
            ReplayAction { operation: repeat_denial(reader, &Change::Denied(denial))?, is_lost: false }
        }
        // This deletes the replaced password, unless the operator has set another one since.
        Operation::Transition { selector: Selector::Password { tenant, username }, .. }
            if entry.action == "password.set" =>
        {
            let password = logins::query::password(reader, tenant, username)?;
            if password.is_some_and(|password| password.set <= entry.time) { action } else { skipped }
        }
        Operation::Jwt { step, .. } if matches!(**step, JwtStep::RemoveKey { .. }) => action,
        Operation::Crl { step, .. } if matches!(**step, CrlStep::Expect { .. } | CrlStep::Recall { .. }) => {
            action
        }
        // A new source only denies, and the entries that follow need it.
        Operation::Crl { tenant, source, step }
            if matches!(**step, CrlStep::Configure { .. })
                && crls::source(reader, tenant, source)?.is_none() =>
        {
            action
        }
        _ if DENYING_ACTIONS.contains(&entry.action.as_str()) => action,
        _ => skipped,
    })
}

/// Replaces a denial by label if the labels may differ from those that it saw: after a skipped entry, or a change
/// since the recovery. It could hit the wrong devices, so it only suspends them, and the operator must repeat it.
pub fn precaution_for_labels(
    reader: &dyn Reader,
    action: &ReplayAction,
    has_skipped: bool,
) -> Result<Option<ReplayAction>, ReadError> {
    let Some(Operation::Transition { selector: selector @ Selector::Label { .. }, comment, .. }) =
        &action.operation
    else {
        return Ok(None);
    };
    let changed = read::row(reader, &tenants::keys::labels_changed())?;
    if !has_skipped && changed.map_or(Ok(true), |revision| epoch::is_earlier(reader, revision))? {
        return Ok(None);
    }
    let selector = selector.clone();
    let comment = comment.clone();
    let operation = Operation::Transition { selector, transition: Transition::Suspend, comment };
    Ok(Some(ReplayAction { operation: Some(operation), is_lost: true }))
}

/// The survivor's own entry that a saved entry follows, if any. The survivor may have kept it without knowing that
/// it was committed.
pub fn kept_predecessor(reader: &dyn Reader, saved: &AuditEntry) -> Result<Option<AuditHead>, ReadError> {
    let own: Option<AuditEntry> = read::row(reader, &audit::keys::audit(saved.number.saturating_sub(1)))?;
    Ok(own
        .filter(|own| own.hash == saved.previous_hash)
        .map(|own| AuditHead { number: own.number, hash: own.hash }))
}

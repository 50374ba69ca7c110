//! Replays a saved audit log after a forced recovery.

use revoq_rows::{ReadError, Reader};

use super::{RecoveryStep, repeat_denial};
use crate::command::Operation;
use crate::crl::CrlStep;
use crate::event::{Change, Denial};
use crate::ids::Millis;
use crate::jwt::JwtStep;
use crate::records::AuditEntry;
use crate::renewal::RenewalCommand;
use crate::replay::{self, ReplayAction};
use crate::selector::Selector;
use crate::state::{State, Status};
use crate::{keys, query};

/// The actions whose replay only takes access away.
const DENYING_ACTIONS: &[&str] = &[
    "administrator.remove",
    "delete",
    "jwt.revoke",
    "node.remove",
    "recovery.deny",
    "renewal.disable",
    "revoke",
    "suspend",
    "webhook.delete",
];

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
        let is_deleted =
            query::denied(reader, &fingerprint)?.is_some_and(|denial| denial.state == State::Deleted);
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
            if let Some(Selector::Id(id)) = replay::denial_from_text(entry)
                && let Some(fingerprint) = query::row(reader, &keys::lost_certificate_id(&id))?
                && let Ok(Status { state, reason, .. }) = Status::ACTIVE.apply(*transition) =>
        {
            let denial = Denial { fingerprint, state, reason, not_after: Millis(u64::MAX) };
            ReplayAction { operation: repeat_denial(reader, &Change::Denied(denial))?, is_lost: false }
        }
        // This deletes the replaced password, unless the operator has set another one since.
        Operation::Transition { selector: Selector::Password { tenant, username }, .. }
            if entry.action == "password.set" =>
        {
            let password = query::password(reader, tenant, username)?;
            if password.is_some_and(|password| password.set <= entry.time) { action } else { skipped }
        }
        Operation::Jwt { step, .. } if matches!(**step, JwtStep::RemoveKey { .. }) => action,
        Operation::Crl { step, .. } if matches!(**step, CrlStep::Expect { .. } | CrlStep::Recall { .. }) => {
            action
        }
        // A new source only denies, and the entries that follow need it.
        Operation::Crl { tenant, source, step }
            if matches!(**step, CrlStep::Configure { .. })
                && query::crls::source(reader, tenant, source)?.is_none() =>
        {
            action
        }
        _ if DENYING_ACTIONS.contains(&entry.action.as_str()) => action,
        _ => skipped,
    })
}

//! Replays the audit log of a lost cluster in a cluster that was restored from an earlier backup.
//!
//! An entry's *record* is the operation that repeats it. Records exist for every denial and for the objects
//! that denials select: tenants, devices, certificates and external authorities. Records contain no secrets
//! and no policies, so entries that involve either are reported to the operator instead. Entries from earlier
//! releases have no record, and `entry_text` parses their text.

mod entry_text;
mod saved_log;

use revoq_credentials::{AuditEntry, Fingerprint, Labels, Millis, Selector};
use revoq_rows::{ReadError, Reader};

use crate::authorities::SubordinateOperation;
use crate::certificates::ExpiryCommand;
use crate::cluster::{
    ControlSettingChange, EventSettingChange, MessageAccessChange, SettingChange, SwitchChange,
};
use crate::command::Operation;
use crate::{limits, recovery, tenants};
pub(crate) use entry_text::{
    authority_of_rule, denied as denial_from_text, operation as operation_from_text, rule as rule_from_text,
};
pub use saved_log::{kept_predecessor, lost_intermediates, only_denial, precaution_for_labels};

/// The comment of replayed transitions in the audit log.
const COMMENT: &str = "from the lost cluster's audit log";

/// Actions that are not replayed, because they concern only the lost cluster's nodes and sessions, or follow
/// from other actions.
const SKIPPED_ACTIONS: &[&str] = &[
    "activate",
    "audit.prune",
    "authority.link",
    "cluster.accept-clock",
    "cluster.finalize-upgrade",
    "cluster.open",
    "cluster.resize",
    "console.link",
    "console.sign-in",
    "console.sign-out",
    "crl.failure",
    "crl.import",
    "crl.lockout",
    "crl.sweep",
    "enrolment-token.create",
    "enrolment-token.delete",
    "initialize",
    "messages.found",
    "node.address",
    "node.declare-dead",
    "node.drain",
    "node.fence",
    "node.join",
    "node.rebalance",
    "node.renew",
    "node.undrain",
    "recovery.confirm-time",
    "recovery.force",
    "recovery.report",
    "repair",
    "replay",
    "restore",
    "restore.drill",
    "restore.drop-denials",
    "retained.delete",
    "session.disconnect",
    "session.purge",
    "set-aside.discard",
    "set-aside.resend",
    "sso.sign-out",
    "ticket-keys.rotate",
    "token.create",
    "webhook.skip",
    "bridge.skip",
    "cluster.backup",
    "cluster.defaults",
];

/// The work that repeats an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayAction {
    /// The operation to propose.
    pub operation: Option<Operation>,
    /// Whether the log lacks the data to repeat the entry fully, so that the operator must repeat it
    /// manually.
    pub is_lost: bool,
}

/// The record of an entry is unreadable or contradicts the entry's text, which the hash chain protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the record of entry {0} is damaged or was changed; replay an intact export of the audit log")]
pub struct DamagedAuditRecord(pub u64);

/// Creates the device that an entry denies or has created implicitly, if it is missing. This must precede the
/// entry's own action: a password or token cannot be replayed, but the denials of its device must be.
pub fn missing_device(reader: &dyn Reader, entry: &AuditEntry) -> Result<Option<Operation>, ReadError> {
    let selector = match entry.action.as_str() {
        _ if entry.outcome != "ok" => None,
        // In an open cluster, the device may have been deleted since.
        "password.set" | "token.add" if recovery::query::restored(reader)?.is_some() => {
            entry_text::owner(entry)
        }
        _ => entry_text::denied(entry),
    };
    let Some(Selector::Device { tenant, name }) = selector else { return Ok(None) };
    let is_missing = tenants::query::device(reader, &tenant, &name)?.is_none();
    Ok(is_missing.then(|| Operation::CreateDevice { tenant, name, labels: Labels::new() }))
}

/// The work that repeats an entry.
pub fn action_for(entry: &AuditEntry) -> Result<ReplayAction, DamagedAuditRecord> {
    // The entry about the source has the record for all certificates of its batch.
    let is_part_of_batch = entry.action == "crl.entries" && !entry.subject.starts_with("revocation list ");
    if entry.outcome != "ok" || is_part_of_batch || SKIPPED_ACTIONS.contains(&entry.action.as_str()) {
        return Ok(ReplayAction { operation: None, is_lost: false });
    }
    let operation = match &entry.record {
        Some(record) => Some(from_record(entry, record).ok_or(DamagedAuditRecord(entry.number))?),
        None => entry_text::operation(entry),
    };
    let lacks_secret = matches!(&operation, Some(Operation::Jwt { step, .. }) if step.has_secret());
    let is_lost = lacks_secret || operation.is_none() || entry.action == "password.set";
    Ok(ReplayAction { operation, is_lost })
}

/// When the transition of an entry first took effect, even if the entry is itself the result of a replay.
pub fn original_time(entry: &AuditEntry) -> Millis {
    let stated = || Millis::parse(entry.detail.strip_prefix("as of ")?.split_once(": ")?.0);
    stated().unwrap_or(entry.time)
}

fn from_record(entry: &AuditEntry, record: &[u8]) -> Option<Operation> {
    let operation = revoq_rows::decode(record).ok().filter(|operation| agrees(entry, operation))?;
    let comment = COMMENT.to_owned();
    Some(match operation {
        Operation::AddCertificate { certificate } => {
            Operation::RestoreCertificate { certificate, issued: entry.time }
        }
        Operation::Transition { selector, transition, .. } => {
            Operation::Transition { selector, transition, comment }
        }
        Operation::RevokeSerial { serial, .. } => Operation::RevokeSerial { serial, comment },
        Operation::RevokeUnseenSerial { serial, .. } => Operation::RevokeUnseenSerial { serial, comment },
        Operation::ChangeSetting(change) => {
            Operation::ChangeSetting(SettingChange { before: None, ..change })
        }
        Operation::SetSetting { key, value, .. } => Operation::SetSetting { key, value, before: None },
        Operation::SetQuota { tenant, key, value, .. } => {
            Operation::SetQuota { tenant, key, value, before: None }
        }
        Operation::WithholdPayloads { .. } => Operation::WithholdPayloads { before: None },
        Operation::SetTopicToken { value, .. } => Operation::SetTopicToken { value, before: None },
        Operation::SetSwitch(change) => Operation::SetSwitch(SwitchChange { before: None, ..change }),
        Operation::SetTenantMessageAccess(change) => {
            Operation::SetTenantMessageAccess(MessageAccessChange { before: None, ..change })
        }
        Operation::SetEvents(change) => Operation::SetEvents(EventSettingChange { before: None, ..change }),
        Operation::SetControlSetting(change) => {
            Operation::SetControlSetting(ControlSettingChange { before: None, ..change })
        }
        Operation::Renewal { command } => command.replayed(entry)?,
        other => other,
    })
}

/// Whether a record has the action, the subject and the fingerprint that the hashed text states.
fn agrees(entry: &AuditEntry, operation: &Operation) -> bool {
    let action = if entry.action == "password.set" { "delete" } else { &entry.action };
    let fingerprint = match operation {
        Operation::AddCertificate { certificate }
        | Operation::RecordCertificate { certificate }
        | Operation::RestoreCertificate { certificate, .. } => Some(Fingerprint::of(&certificate.der)),
        Operation::CreateAuthority { authority } => Some(Fingerprint::of(&authority.der)),
        Operation::Jwt { step, .. } => Some(step.digest()),
        Operation::Crl { step, .. } => Some(step.digest()),
        Operation::Subordinate(SubordinateOperation::Complete(_, _, chain)) => Some(chain.digest()),
        Operation::AddAdministrator { administrator }
        | Operation::Expiry(ExpiryCommand::ReissueAdministrator(administrator))
        | Operation::AddAdministratorWithin { administrator } => Some(administrator.fingerprint),
        _ => None,
    };
    // The entry's subject may be more detailed than the operation's, or truncated.
    let subject = operation.subject();
    let is_cut = entry.subject.len() + 4 > limits::AUDIT_TEXT_BYTES_MAX;
    let names_subject = match operation {
        Operation::AddCertificate { .. } | Operation::RestoreCertificate { .. } => {
            subject.split_once(" of device ").is_some_and(|(_, device)| entry.subject.ends_with(device))
        }
        Operation::RemoveAdministrator { name } | Operation::RemoveAdministratorWithin { name, .. } => {
            entry.subject.ends_with(name.as_str())
        }
        Operation::RemoveNode { .. } => true,
        _ => is_cut || entry.subject.contains(&subject),
    };
    operation.action() == action
        && names_subject
        && fingerprint.is_none_or(|fingerprint| entry.detail.contains(&fingerprint.to_string()))
}

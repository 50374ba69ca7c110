//! Writes the audit entries of a command, each chained to the one before.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Feature, Millis, audit};
use revoq_rows::ReadError;

use super::declarations::Replay;
use super::{Command, Operation};
use crate::format::format_3;
use crate::limits::{ACTOR_BYTES_MAX, AUDIT_TEXT_BYTES_MAX};
use crate::transaction::{AuditEntryDraft, CommandTransaction, OperationResult};

pub(crate) fn append(transaction: &mut CommandTransaction<'_>, command: &Command) -> Result<(), ReadError> {
    let drafts = std::mem::take(&mut transaction.entries);
    write(transaction, command, drafts)?;
    for (consequence, drafts) in std::mem::take(&mut transaction.consequences) {
        write(transaction, &consequence, drafts)?;
    }
    Ok(())
}

fn write(
    transaction: &mut CommandTransaction<'_>,
    command: &Command,
    drafts: Vec<AuditEntryDraft>,
) -> Result<(), ReadError> {
    if drafts.is_empty() {
        return Ok(());
    }
    let mut head = crate::audit::query::audit_head(transaction)?
        .unwrap_or(AuditHead { number: 0, hash: audit::GENESIS });
    let has_record = drafts[0].outcome.is_empty() && format_3::has_audit_records(transaction)?;
    let mut record = has_record.then(|| record(&command.operation, !drafts[0].before.is_empty())).flatten();
    for draft in drafts {
        let entry = AuditEntry { record: record.take(), ..entry(transaction, command, &draft, head)? };
        transaction.put(crate::audit::keys::audit(entry.number), &entry);
        head = AuditHead { number: entry.number, hash: entry.hash };
    }
    transaction.put(crate::audit::keys::audit_head(), &head);
    Ok(())
}

fn entry(
    transaction: &CommandTransaction<'_>,
    command: &Command,
    draft: &AuditEntryDraft,
    head: AuditHead,
) -> Result<AuditEntry, ReadError> {
    let text = |text: &str| truncate(transaction, text, AUDIT_TEXT_BYTES_MAX);
    let mut entry = AuditEntry {
        number: head.number + 1,
        revision: transaction.revision,
        time: command.time,
        actor: truncate(transaction, &command.actor, ACTOR_BYTES_MAX)?,
        action: text(command.operation.action())?,
        subject: text(&draft.subject)?,
        before: text(&draft.before)?,
        after: text(&draft.after)?,
        detail: text(&dated_detail(command.original_time, &draft.detail))?,
        outcome: text(if draft.outcome.is_empty() { "ok" } else { &draft.outcome })?,
        previous_hash: head.hash,
        hash: audit::GENESIS,
        record: None,
        target: transaction
            .uses(Feature::Format5)?
            .then(|| draft.target.clone().unwrap_or_else(|| command.operation.target())),
    };
    entry.hash = audit::hash(&entry);
    Ok(entry)
}

/// Truncates text to at most `bytes_max` bytes, at a character boundary. Since format 4, an ellipsis shows that.
fn truncate(transaction: &CommandTransaction<'_>, text: &str, bytes_max: usize) -> Result<String, ReadError> {
    let mark = if text.len() > bytes_max && transaction.uses(Feature::DerivedDenials)? { "…" } else { "" };
    Ok([&text[..text.floor_char_boundary(bytes_max - mark.len())], mark].concat())
}

pub(crate) fn record_refusal(
    txn: &mut CommandTransaction<'_>,
    subject: &str,
    code: &str,
    detail: &str,
) -> OperationResult {
    let subject = subject.to_owned();
    let outcome = code.to_owned();
    let detail = detail.to_owned();
    txn.entries.push(AuditEntryDraft { subject, outcome, detail, ..AuditEntryDraft::default() });
    OperationResult::default()
}

/// States the original time at the start of a detail, where no comment can imitate it. The text is frozen.
pub(crate) fn dated_detail(original_time: Option<Millis>, detail: &str) -> String {
    original_time.map_or_else(|| detail.to_owned(), |time| format!("as of {time}: {detail}"))
}

/// The record for the audit entry of a successful operation. `replaces` is true if the entry has a previous
/// state.
pub(crate) fn record(operation: &Operation, replaces: bool) -> Option<Vec<u8>> {
    match operation.replay() {
        Replay::Never => None,
        Replay::Itself => Some(revoq_rows::encode(operation)),
        Replay::As(other) => Some(revoq_rows::encode(&other)),
        Replay::IfReplacing(other) => replaces.then(|| revoq_rows::encode(&other)),
    }
}

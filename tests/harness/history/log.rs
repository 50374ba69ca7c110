//! Replays the audit log, which serves as the witness of what happened.

use std::collections::BTreeMap;

use super::record::{CredentialState, StateChange};
use super::register::LinearizableCredentialState;
use super::{HistoryRule, RuleViolation};

/// The event that an entry records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditEvent {
    /// The credential was issued.
    Issued,
    /// The credential's first use was reported.
    Used,
    /// An administrator changed the credential's state.
    Changed(StateChange),
}

/// An audit log entry for an event that took effect on one credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLogEntry {
    /// The entry's position in the log of changes.
    pub revision: u64,
    /// The credential's number.
    pub credential: u32,
    /// The recorded event.
    pub event: AuditEvent,
    /// The recorded state before the event, or `None` if the credential was just issued.
    pub before: Option<CredentialState>,
    /// The recorded state after the event.
    pub after: CredentialState,
    /// The recorded number of the operation that requested the event.
    pub operation: Option<usize>,
}

/// A value that a credential had from a revision on.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegisterVersion {
    pub(super) entry: AuditLogEntry,
    pub(super) register: LinearizableCredentialState,
}

/// The log, replayed.
#[derive(Debug, Default)]
pub(super) struct ReplayedLog {
    /// The values of each credential, ascending by revision.
    values: BTreeMap<u32, Vec<RegisterVersion>>,
    /// The entries of each operation.
    effects: BTreeMap<usize, Vec<AuditLogEntry>>,
    /// Changes without an operation.
    unattributed: Vec<AuditLogEntry>,
}

impl ReplayedLog {
    /// Replays a log in the given order. An entry that does not follow from earlier ones is reported, and
    /// then assumed to be true.
    pub(super) fn of(log: &[AuditLogEntry]) -> (ReplayedLog, Vec<RuleViolation>) {
        let mut replay = ReplayedLog::default();
        let mut violations = Vec::new();
        let mut broken = |entry: &AuditLogEntry, text: String| {
            let records: Vec<usize> = entry.operation.into_iter().collect();
            violations.push(RuleViolation::new(HistoryRule::Log, entry.credential, text, &records));
        };
        let mut last = None;
        for entry in log {
            let changed = matches!(entry.event, AuditEvent::Changed(_));
            if last.is_some_and(|(revision, also)| {
                entry.revision < revision || entry.revision == revision && (changed || also)
            }) {
                broken(entry, format!("revision {} is duplicated or out of order", entry.revision));
            }
            last = Some((entry.revision, changed));
            match replay.apply(entry) {
                Ok(()) => {}
                Err(text) => broken(entry, text),
            }
            match (entry.operation, entry.event) {
                (Some(operation), _) => replay.effects.entry(operation).or_default().push(*entry),
                (None, AuditEvent::Changed(_)) => replay.unattributed.push(*entry),
                (None, _) => {}
            }
        }
        (replay, violations)
    }

    fn apply(&mut self, entry: &AuditLogEntry) -> Result<(), String> {
        let values = self.values.entry(entry.credential).or_default();
        let before = values.last().map(|value| value.register);
        let followed = match (entry.event, before) {
            (AuditEvent::Issued, None) => Some(LinearizableCredentialState::Inactive),
            (AuditEvent::Used, Some(before)) => before.used(),
            (AuditEvent::Changed(change), Some(before)) => before.after(change),
            _ => None,
        };
        let said = |state: CredentialState| {
            LinearizableCredentialState::ALL.into_iter().find(|register| register.state() == state)
        };
        let register = followed.or(said(entry.after)).unwrap_or(LinearizableCredentialState::Gone);
        values.push(RegisterVersion { entry: *entry, register });
        let AuditLogEntry { revision, event, .. } = entry;
        if followed.is_none() {
            return Err(format!("{event:?} at revision {revision} is not valid in state {before:?}"));
        }
        if entry.before != before.map(LinearizableCredentialState::state) || entry.after != register.state() {
            let said = entry.before;
            let was = entry.after;
            return Err(format!(
                "{event:?} at revision {revision}: logged {said:?} to {was:?}, not {before:?} to {register:?}"
            ));
        }
        Ok(())
    }

    /// The credential's values, ascending by revision.
    pub(super) fn values(&self, credential: u32) -> &[RegisterVersion] {
        self.values.get(&credential).map_or(&[], Vec::as_slice)
    }

    /// The credential's value at a revision, or `None` if it had not been issued yet.
    pub(super) fn at(&self, credential: u32, revision: u64) -> Option<&RegisterVersion> {
        let values = self.values(credential);
        let after = values.partition_point(|value| value.entry.revision <= revision);
        values[..after].last()
    }

    /// The credential's values after a revision.
    pub(super) fn after(&self, credential: u32, revision: u64) -> &[RegisterVersion] {
        let values = self.values(credential);
        &values[values.partition_point(|value| value.entry.revision <= revision)..]
    }

    /// The entries of an operation.
    pub(super) fn effects(&self, operation: usize) -> &[AuditLogEntry] {
        self.effects.get(&operation).map_or(&[], Vec::as_slice)
    }

    /// Operations with an entry.
    pub(super) fn operations(&self) -> impl Iterator<Item = (usize, &[AuditLogEntry])> {
        self.effects.iter().map(|(operation, entries)| (*operation, entries.as_slice()))
    }

    /// Changes for which no operation is named.
    pub(super) fn unattributed(&self) -> &[AuditLogEntry] {
        &self.unattributed
    }
}

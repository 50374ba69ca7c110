//! Batches: many operations in one command.
//!
//! Each operation writes the rows and the audit entry that it would write alone, so a restored cluster
//! replays it like any other. The batch has one revision and one event.

use revoq_credentials::{Millis, Refusal, Revision, Transition};
use revoq_rows::{ReadError, Reader, Rows, WriteBuffer};

use super::{note_repeat, run};
use crate::command::{Command, Operation, audit_entries};
use crate::error::Error;
use crate::lifecycle::revocation::denials;
use crate::limits::{BULK_ENTRIES_MAX, PRUNE_MAX};
use crate::transaction::{CommandTransaction, OperationResult};

/// Applies the operations in order. Those already in effect are skipped, and any other refusal refuses all.
pub(super) fn apply(
    transaction: &mut CommandTransaction<'_>,
    command: &Command,
    operations: &[Operation],
) -> Result<OperationResult, Error> {
    if operations.len() > BULK_ENTRIES_MAX {
        return Err(
            Refusal::limit("bulk_entries_max", BULK_ENTRIES_MAX as u64, "send several commands").into()
        );
    }
    let mut total = OperationResult::default();
    for operation in operations {
        let done = step(transaction, operation)?;
        total.changed += done.changed;
        total.unchanged += done.unchanged;
        total.announce |= done.announce;
        audit_entries::append(transaction, &Command::new(&command.actor, command.time, operation.clone()))?;
    }
    if !total.announce {
        // A repeated request leaves a trace too. Only entries with the outcome `ok` are replayed.
        let detail = format!("{} operations were already in effect", operations.len());
        transaction.audit(command.operation.subject()).detail(detail).outcome = "unchanged".to_owned();
    }
    denials::prune(transaction, PRUNE_MAX)?;
    total.announce |= !transaction.changes.is_empty();
    Ok(total)
}

fn step(transaction: &mut CommandTransaction<'_>, operation: &Operation) -> Result<OperationResult, Error> {
    // Both refusals occur before the operation writes anything.
    match (operation, run(transaction, operation)) {
        (Operation::Transition { .. }, Err(Error::Refused(refusal @ Refusal::Illegal { .. })))
        | (Operation::CreateDevice { .. }, Err(Error::Refused(refusal @ Refusal::Exists { .. }))) => {
            note_repeat(transaction, operation, &refusal)?;
            Ok(OperationResult::one_if(false))
        }
        // A change of devices counts devices, and skips those that were deleted since it listed them.
        (Operation::Transition { transition: Transition::Suspend | Transition::Reactivate, .. }, done)
            if transaction.part_of.is_some() =>
        {
            match done {
                Err(Error::Refused(Refusal::NotFound { .. })) => Ok(OperationResult::one_if(false)),
                done => done.map(|_| OperationResult::one()),
            }
        }
        (_, done) => done,
    }
}

pub(super) fn nested() -> Error {
    Refusal::invalid("operation", "batch", "a batch cannot contain another").into()
}

/// A dry run that finds every operation that a batch would refuse. Reads see the operations accepted so far.
pub struct BatchDryRun<'a> {
    reader: &'a dyn Reader,
    accepted: WriteBuffer,
    revision: Revision,
    time: Millis,
}

impl<'a> BatchDryRun<'a> {
    /// Starts the dry run of a command with this revision and time.
    pub fn new(reader: &'a dyn Reader, revision: Revision, time: Millis) -> BatchDryRun<'a> {
        BatchDryRun { reader, accepted: WriteBuffer::default(), revision, time }
    }

    /// Adds all of the operations or, if one is refused, none.
    pub fn add(&mut self, operations: &[Operation]) -> Result<(), Error> {
        let mut transaction = CommandTransaction::new(self, self.revision, self.time);
        for operation in operations {
            step(&mut transaction, operation)?;
        }
        let writes = transaction.into_writes();
        self.accepted.extend(writes);
        Ok(())
    }
}

impl Reader for BatchDryRun<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.accepted.get(key, self.reader)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.accepted.scan(from, to, limit, self.reader)
    }
}

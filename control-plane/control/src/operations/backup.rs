//! Backups, and what a restored cluster has to be told before it lets devices in.

use revoq_credentials::audit::Verifier;
use revoq_credentials::query::{self, AuditHead};
use revoq_credentials::replay::redo;
use revoq_credentials::{AuditEntry, Certificate, Operation, Refusal};
use revoq_proto::secret::Secret;

use super::{Asked, Operations, precautions};
use crate::access::{Action, Caller, Permit, Reach};
use crate::backup::{Parts, take};
use crate::error::Error;

/// An entry of the lost cluster's audit log that people have to see to.
pub(crate) struct Unfinished {
    pub(crate) number: u64,
    pub(crate) action: String,
    pub(crate) subject: String,
    pub(crate) reason: String,
}

/// How the entries of an audit log are taken.
#[derive(Clone, Copy)]
pub(crate) struct Replay {
    /// Where some are missing, those after them count all the same.
    pub(crate) skips_missing: bool,
    /// No others are to come.
    pub(crate) is_complete: bool,
}

impl Operations {
    /// Everything but messages, sealed.
    pub(crate) async fn take_backup(&self, caller: &Caller, secret: Option<&Secret>) -> Result<Parts, Error> {
        let permit = self.access.permit(caller, Action::TakeBackup, Reach::Cluster)?;
        let secret = secret.ok_or_else(|| {
            let text = "a backup is sealed with a key that follows from the replicas' `secret`, and this replica has none: \
                        give all of them the same one";
            Error::Precondition(text.to_owned())
        })?;
        self.audit(permit, "cluster.backup", "cluster".to_owned(), String::new()).await?;
        let reader = self.read(permit).await?;
        Ok(take(reader, self.key_encryption_key.clone(), secret.clone(), self.now()))
    }

    /// Does once more what the audit log of a lost cluster says. Returns the number of its last entry in force, and what is left.
    pub(crate) async fn replay(
        &self,
        caller: &Caller,
        entries: Vec<AuditEntry>,
        how: Replay,
    ) -> Result<(u64, Vec<Unfinished>), Error> {
        let permit = self.access.permit(caller, Action::Replay, Reach::Cluster)?;
        let restored = query::restored(&self.read(permit).await?)?;
        let restored = restored.ok_or_else(|| {
            Error::Precondition(
                "the cluster waits for no audit log: it was not restored, or devices are let in".to_owned(),
            )
        })?;
        self.plane.migrate().await?;
        let mut until = restored.replayed;
        let mut verifier = Verifier::after(until.number, until.hash);
        let mut unfinished = Vec::new();
        for entry in entries.into_iter().filter(|entry| entry.number > restored.replayed.number) {
            if how.skips_missing && entry.number > until.number + 1 {
                verifier = Verifier::new();
                unfinished.push(Unfinished::missing(until.number + 1, entry.number - 1));
            }
            verifier.check(&entry).map_err(|fault| {
                Error::Precondition(format!(
                    "the log does not go on after entry {}: {fault}. Replay the entries that follow it, restore a later backup, or \
                     accept missing entries with --skip-missing. If you finish now, no later revocation is in force",
                    until.number
                ))
            })?;
            until = AuditHead { number: entry.number, hash: entry.hash };
            unfinished.extend(Box::pin(self.redo(permit, entry)).await?);
        }
        if until != restored.replayed || how.is_complete {
            let is_complete = how.is_complete;
            self.change(permit, Operation::NoteReplay { until, is_complete }).await?;
        }
        Ok((until.number, unfinished))
    }

    async fn redo(&self, permit: Permit<'_>, entry: AuditEntry) -> Result<Vec<Unfinished>, Error> {
        let redo = redo(&entry).map_err(|damaged| Error::Precondition(damaged.to_string()))?;
        let unfinished = |subject, reason| Unfinished {
            number: entry.number,
            action: entry.action.clone(),
            subject,
            reason,
        };
        let (mut left, mut done) = (Vec::new(), Ok(()));
        if let Some(operation) = redo.operation {
            for Certificate { id, tenant, device, .. } in self.take_precautions(permit, &operation).await? {
                left.push(unfinished(
                    format!("certificate {id} of device {tenant}/{device}"),
                    precautions::REMEDY.to_owned(),
                ));
            }
            done = self.repeat(permit, operation).await;
        }
        let reason = match done {
            Ok(()) if redo.is_lost => "the log does not hold it: do it again".to_owned(),
            Ok(()) => return Ok(left),
            Err(Error::Refused(Refusal::NotFound { what, .. })) if what == "authority" => {
                "the authority is not in the backup: if you trust or create it again, repeat this".to_owned()
            }
            Err(error) if is_so_already(&error) => return Ok(left),
            Err(error @ (Error::Refused(_) | Error::Precondition(_) | Error::Invalid { .. })) => {
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        left.push(unfinished(entry.subject.clone(), reason));
        Ok(left)
    }

    async fn repeat(&self, permit: Permit<'_>, operation: Operation) -> Result<(), Error> {
        match operation {
            Operation::Transition { selector, transition, comment } => {
                let asked = Asked { selector, in_hexadecimal: None, issuer_certificate: None };
                match Box::pin(self.transition(permit.caller(), asked, transition, comment, false)).await {
                    Err(Error::NothingToDelete { cause, .. }) => Err(*cause),
                    done => done.map(drop),
                }
            }
            operation => match self.change(permit, operation).await?.certificate {
                Some(id) => self.link_certificate(permit, id).await,
                None => Ok(()),
            },
        }
    }
}

/// It was done before, or concerns something that nobody gets in with, because it is not there.
fn is_so_already(error: &Error) -> bool {
    matches!(
        error,
        Error::NotFound { .. }
            | Error::Refused(Refusal::Illegal { .. } | Refusal::Exists { .. } | Refusal::NotFound { .. })
    )
}

impl Unfinished {
    fn missing(first: u64, last: u64) -> Unfinished {
        Unfinished {
            number: first,
            action: "missing".to_owned(),
            subject: format!("entries {first} to {last}"),
            reason: "nobody knows what they denied: look for their export".to_owned(),
        }
    }
}

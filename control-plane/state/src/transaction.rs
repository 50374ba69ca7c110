//! A command's pending writes, layered over the stored rows, and its result. Reads see earlier writes.

use minicbor::Encode;
use revoq_credentials::records::AuditTarget;
use revoq_credentials::{
    CertificateId, Change, Feature, Fingerprint, Millis, NodeId, Refusal, Revision, TenantName, TokenId,
};
use revoq_rows::{CachedReader, ReadError, Reader, Rows, Write, WriteBuffer};

use crate::command::{Command, OVERTAKEN_PLAN};
use crate::counts::ClusterRowCounts;
use crate::signature_cache::SignatureCache;
use crate::{counts, format, keys};

/// A revision with its time.
#[derive(Debug, Clone, Copy)]
pub struct RevisionTime {
    /// The revision.
    pub revision: Revision,
    /// The cluster time at that revision.
    pub time: Millis,
}

/// A command in progress. Dropping it discards its writes.
pub(crate) struct CommandTransaction<'a> {
    reader: CachedReader<'a>,
    pending: WriteBuffer,
    pub(crate) revision: Revision,
    pub(crate) time: Millis,
    /// When the change first took effect. It differs from `time` only in a replayed transition.
    pub(crate) effective_time: Millis,
    pub(crate) changes: Vec<Change>,
    pub(crate) entries: Vec<AuditEntryDraft>,
    /// The changes that the operation has caused, whose audit entries follow its own.
    pub(crate) consequences: Vec<(Command, Vec<AuditEntryDraft>)>,
    /// The tenant in which the operation has created a device, and whose quota must therefore be checked.
    pub(crate) grown_tenant: Option<TenantName>,
    /// The compromised keys that certificates which are not revoked yet may have.
    pub(crate) compromised_keys: Vec<(TenantName, Fingerprint)>,
    /// See [`Command::condition`].
    pub(crate) condition: Option<Fingerprint>,
    /// The change that the current batch is part of.
    pub(crate) part_of: Option<u64>,
    /// Whether the command is part of a run of `revoqctl apply`, which states every change itself.
    pub(crate) is_declared: bool,
    /// Each registration in a batch may relate the same CA certificates again.
    pub(crate) signatures: SignatureCache,
}

/// The operation's part of an audit entry. The command supplies the rest. The wording of every field is
/// frozen, because replicas of different releases must compute the same hash.
#[derive(Debug, Default)]
pub(crate) struct AuditEntryDraft {
    pub(crate) subject: String,
    pub(crate) before: String,
    pub(crate) after: String,
    pub(crate) detail: String,
    /// The code of a refusal; empty means `ok`.
    pub(crate) outcome: String,
    /// Set if the entry concerns something that the operation does not name.
    pub(crate) target: Option<AuditTarget>,
}

impl AuditEntryDraft {
    pub(crate) fn target(&mut self, target: AuditTarget) -> &mut Self {
        self.target = Some(target);
        self
    }

    pub(crate) fn before(&mut self, text: String) -> &mut Self {
        self.before = text;
        self
    }

    pub(crate) fn after(&mut self, text: String) -> &mut Self {
        self.after = text;
        self
    }

    pub(crate) fn detail(&mut self, text: String) -> &mut Self {
        self.detail = text;
        self
    }
}

impl<'a> CommandTransaction<'a> {
    pub(crate) fn new(reader: &'a dyn Reader, revision: Revision, time: Millis) -> CommandTransaction<'a> {
        CommandTransaction {
            reader: CachedReader::new(reader),
            pending: WriteBuffer::default(),
            revision,
            time,
            effective_time: time,
            changes: Vec::new(),
            entries: Vec::new(),
            consequences: Vec::new(),
            grown_tenant: None,
            compromised_keys: Vec::new(),
            condition: None,
            part_of: None,
            is_declared: false,
            signatures: SignatureCache::default(),
        }
    }

    /// Refuses the command unless its [condition](Command::condition) is the digest of what it finds now.
    pub(crate) fn check_condition(&self, digest: impl FnOnce() -> Fingerprint) -> Result<(), Refusal> {
        match self.condition {
            Some(planned) if planned != digest() => Err(Refusal::precondition(
                OVERTAKEN_PLAN,
                "has changed since the change was planned",
                "try again",
            )),
            _ => Ok(()),
        }
    }

    /// Records that an operator has chosen the value that a kept default stood for.
    pub(crate) fn choose(&mut self, default: &format::KeptDefault) -> Result<(), ReadError> {
        if self.exists(&default.key())? {
            self.delete(default.key());
        }
        Ok(())
    }

    /// Adds an audit entry about `subject`, and returns it so that the caller can set its other fields.
    pub(crate) fn audit(&mut self, subject: String) -> &mut AuditEntryDraft {
        self.entries.push(AuditEntryDraft { subject, ..AuditEntryDraft::default() });
        self.entries.last_mut().expect("an entry was just added")
    }

    pub(crate) fn put<T: Encode<()>>(&mut self, key: Vec<u8>, value: &T) {
        self.pending.put(key, revoq_rows::encode(value));
    }

    /// Writes a row without encoding it.
    pub(crate) fn put_bytes(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.pending.put(key, value);
    }

    /// Writes an index entry, which has a key and no value.
    pub(crate) fn put_index_entry(&mut self, key: Vec<u8>) {
        self.pending.put(key, Vec::new());
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.pending.delete(key);
    }

    pub(crate) fn exists(&self, key: &[u8]) -> Result<bool, ReadError> {
        Ok(self.get(key)?.is_some())
    }

    /// Whether a feature is in use. Rows that depend on a feature are written only then, so that replicas of
    /// different releases stay identical.
    pub(crate) fn uses(&self, feature: Feature) -> Result<bool, ReadError> {
        format::is_in_use(self, feature)
    }

    /// Changes the counts of the cluster.
    pub(crate) fn count(&mut self, change: impl FnOnce(&mut ClusterRowCounts)) -> Result<(), ReadError> {
        let mut counts = counts::counts(self)?;
        change(&mut counts);
        self.put(keys::counts(), &counts);
        Ok(())
    }

    pub(crate) fn into_writes(self) -> Vec<Write> {
        self.pending.into_writes().collect()
    }
}

impl Reader for CommandTransaction<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.pending.get(key, &self.reader)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.pending.scan(from, to, limit, &self.reader)
    }
}

/// The result of an operation that was not refused.
#[derive(Debug, Default)]
pub(crate) struct OperationResult {
    pub(crate) changed: u64,
    pub(crate) unchanged: u64,
    pub(crate) node: Option<NodeId>,
    pub(crate) certificate: Option<CertificateId>,
    pub(crate) token: Option<TokenId>,
    /// Whether to emit an event, even one without changes for broker nodes.
    pub(crate) announce: bool,
}

impl OperationResult {
    /// The result for one changed row, with an event.
    pub(crate) fn one() -> OperationResult {
        OperationResult { changed: 1, announce: true, ..OperationResult::default() }
    }

    /// The result for one row that either changed or was already in the requested state.
    pub(crate) fn one_if(changed: bool) -> OperationResult {
        if changed {
            OperationResult::one()
        } else {
            OperationResult { unchanged: 1, ..OperationResult::default() }
        }
    }
}

/// Refuses a text or byte string that is too long.
pub(crate) fn check_length(field: &str, length: usize, most: usize) -> Result<(), Refusal> {
    if length > most {
        return Err(Refusal::invalid(
            field,
            &format!("{length} bytes"),
            format!("give at most {most} bytes"),
        ));
    }
    Ok(())
}

/// Refuses an addition that would exceed a limit.
pub(crate) fn check_limit(name: &str, existing: u64, limit: u64, remedy: &str) -> Result<(), Refusal> {
    if existing >= limit { Err(Refusal::limit(name, limit, remedy)) } else { Ok(()) }
}

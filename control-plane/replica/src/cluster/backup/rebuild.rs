//! Rebuilds a lost credential state from a base backup and its segments. It interprets no operation.

use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use aws_lc_rs::digest::{Context, SHA256};
use revoq_archive::{Archive, ChangeReader, Plan, Segment};
use revoq_consensus::{Seed, StateReader, Store};
use revoq_credentials::{Fingerprint, Millis, features};
use revoq_pki::Keyring;
use revoq_rows::Write;
use revoq_state::query;
use revoq_state::recovery::RestoredArchive;
use tracing::{info, warn};

use super::base::BackupReader;
use super::history::history;
use super::source::{RestoreSource, offer_less};
use crate::blocking::run_blocking;
use crate::error::Error;
use crate::state::GROUP;

const BASE_ADVICE: &str = "If the file is damaged, move it away to start from an earlier backup. If retention has \
    just deleted it, try again";

/// The point in the lost cluster's history that a restore reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    pub revision: u64,
    /// When that revision was backed up or archived. Inside a segment, the time of the last audit entry.
    pub time: Millis,
    /// The state digest, which only segments record.
    pub digest: Option<Fingerprint>,
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} of {}", self.revision, self.time)?;
        match self.digest {
            Some(digest) => write!(f, ", digest {digest}"),
            None => f.write_str(", without segments"),
        }
    }
}

/// The lost cluster's rows, before a new epoch changes any. Drop it before its store is closed.
pub struct RebuiltState {
    pub point: RestorePoint,
    /// The keys that open the rows.
    pub keyring: Arc<Keyring>,
    pub(super) archive: Option<RestoredArchive>,
    pub(super) seed: Seed,
    /// The rest of the base backup: the message log, if it has one.
    pub(super) base: BackupReader,
}

/// Rebuilds the state in an empty store, which must be deleted after an error. Reading an archive needs a
/// multi-threaded runtime.
#[boxed]
pub async fn rebuild(source: &RestoreSource, store: &Store) -> Result<RebuiltState, Error> {
    if source.is_archive() {
        let (archive, catalog) = source.list().await?;
        return rebuild_plan(source, &archive, &source.plan(&catalog, None)?, store).await;
    }
    let file = File::open(&source.path).map_err(|error| {
        let text = format!(
            "{error}; expected a backup file, or a directory or S3 URL with an optional @NUMBER, or a time such as \
             @2027-01-31T09:30:00Z"
        );
        Error::file(&source.path)(std::io::Error::new(error.kind(), text))
    })?;
    if source.path.extension().is_some_and(|extension| extension == "segment") {
        return Err(source.unusable("a segment needs its base backup: name its directory instead"));
    }
    if source.has_revision() {
        return Err(source.unusable("a backup file holds only one revision: name its directory instead"));
    }
    let bytes = file.metadata().map_err(Error::file(&source.path))?.len();
    let (base, keyring) =
        BackupReader::open(source.path.clone(), Box::new(BufReader::new(file)), &source.secrets, bytes)?;
    RebuiltState::load(base, keyring, store).await?.finish()
}

pub(super) async fn rebuild_plan(
    source: &RestoreSource,
    archive: &Archive,
    plan: &Plan,
    store: &Store,
) -> Result<RebuiltState, Error> {
    let path = archive.location().path(&plan.base.name);
    let until = source.until.unwrap_or(plan.revision());
    info!(base = path, segments = plan.segments.len(), until, "reading the archive");
    let advise = |error| match error {
        Error::Backup { path, reason } => Error::Backup { path, reason: format!("{reason}. {BASE_ADVICE}") },
        error => error,
    };
    let (base, keyring) = BackupReader::open(
        path.into(),
        Box::new(archive.download(&plan.base)),
        &source.secrets,
        plan.bytes(),
    )
    .map_err(advise)?;
    let mut state = RebuiltState::load(base, keyring, store).await.map_err(advise)?;
    let own = history(&state.reader()?, &state.keyring)?;
    let first = plan.segments.first().map(|segment| segment.name);
    if plan.cluster.is_some_and(|cluster| cluster != own.cluster)
        || first.is_some_and(|name| name.history != own)
    {
        let other = first.map_or_else(|| "the segments".to_owned(), |name| name.to_string());
        let reason =
            format!("this backup is from another cluster or epoch than {other}: move one of them away");
        return Err(state.base.unusable(reason));
    }
    if plan.cluster.is_some() {
        state.apply_segments(source, archive, &plan.segments).await?;
    }
    state.finish()
}

/// Adds progress and advice to `changes`.
fn archived_writes(
    archive: &Archive,
    changes: &mut ChangeReader,
    base: &mut BackupReader,
) -> impl Iterator<Item = Result<Write, Error>> {
    std::iter::from_fn(move || {
        let before = changes.bytes_read();
        let write = changes.next()?;
        base.progress.advance(changes.bytes_read() - before);
        Some(write.map_err(|error| match changes.end() {
            Some(end) => offer_less(archive.location(), &error, end.header.name.last),
            None => base.unusable(format!(
                "{error}. To give up every change after this backup, including revocations, restore only its file"
            )),
        }))
    })
}

impl RebuiltState {
    async fn load(mut base: BackupReader, keyring: Keyring, store: &Store) -> Result<RebuiltState, Error> {
        let seed = store.begin_seed(GROUP)?;
        seed.write(&mut base).await?;
        let header = &base.summary.header;
        let point = RestorePoint { revision: header.revision, time: header.time, digest: None };
        Ok(RebuiltState { point, keyring: Arc::new(keyring), archive: None, seed, base })
    }

    async fn apply_segments(
        &mut self,
        source: &RestoreSource,
        archive: &Archive,
        segments: &[Segment],
    ) -> Result<(), Error> {
        let before = self.point.digest.map(|digest| digest.0);
        let mut changes = archive
            .changes(segments, self.point.revision, before, &source.secrets)
            .until(source.until.unwrap_or(u64::MAX));
        self.seed.write(archived_writes(archive, &mut changes, &mut self.base)).await?;
        if let Some(end) = changes.end() {
            let header = end.header;
            let digest = Some(Fingerprint(end.header.digest));
            self.point = RestorePoint { revision: header.name.last, time: header.time, digest };
            self.keyring = Arc::new(Keyring::decode(&end.keyring)?);
        }
        let head = query::audit_head(&self.reader()?)?.map_or(0, |head| head.number);
        if segments.last().is_some_and(|segment| segment.name.last > self.point.revision) {
            let entry = query::audit(&self.reader()?, head.saturating_sub(1), 1)?.pop();
            self.point.time = entry.map_or(self.point.time, |entry| entry.time);
        }
        // A replay would repeat the denials that the operator has dropped.
        let later_entry =
            source.last_saved_entry()?.filter(|last| *last > head && !source.drops_later_denials);
        if let Some(last) = later_entry {
            warn!(
                "audit entries {} to {last} are in no restored segment, and need `revoqctl audit replay`",
                head + 1
            );
        }
        let digest = self.point.digest;
        let is_partial = source.has_revision() || later_entry.is_some() || digest.is_none();
        self.archive = Some(RestoredArchive { digest, is_partial, later_entry });
        Ok(())
    }

    /// Applies the segments of the replica's own archive that follow this state. If that archive is unreachable
    /// or has other later changes, the cluster refuses to open.
    pub(super) async fn extend(mut self, source: &RestoreSource) -> Result<RebuiltState, Error> {
        let Some(path) =
            source.own_archive.as_ref().filter(|path| !source.has_revision() && **path != source.path)
        else {
            return Ok(self);
        };
        let other = RestoreSource::whole(path, source.secrets.clone());
        let own = history(&self.reader()?, &self.keyring)?;
        let listed = other.list().await;
        match listed.and_then(|(archive, catalog)| Ok((archive, catalog.chain(own, self.point.revision)?))) {
            Ok((_, segments)) if segments.is_empty() => {}
            Ok((archive, segments)) => {
                info!(archive = %other, segments = segments.len(), "continuing with the replica's archive");
                self.apply_segments(source, &archive, &segments).await?;
            }
            Err(error) => warn!(%error, "the replica's archive does not continue the restored state"),
        }
        self.finish()
    }

    /// Checks that this binary and the keyring can use the state.
    fn finish(self) -> Result<RebuiltState, Error> {
        self.seed.set_origin(self.point.revision, self.point.digest.map_or_default(|digest| digest.0))?;
        let reader = self.reader()?;
        let known = features::known();
        let unknown: Vec<_> =
            query::features(&reader)?.into_iter().filter(|name| !known.contains(name)).collect();
        if !unknown.is_empty() {
            return Err(Error::Outdated { features: unknown.join(", ") });
        }
        let keys = query::sealing_keys(&reader)?;
        if let Some(id) = keys.needed().find(|id| self.keyring.key(*id).is_err()) {
            let revision = self.point.revision;
            return Err(self.base.unusable(format!(
                "revision {revision} lacks the key-encryption key {id}: restore an earlier revision"
            )));
        }
        self.keyring.activate(keys.current);
        Ok(self)
    }

    /// Returns the rows, with the lost cluster's revision and digest.
    pub fn reader(&self) -> Result<StateReader, Error> {
        Ok(self.seed.reader()?)
    }
}

/// Hashes every row. Unlike the state digest, the result does not depend on how the state was reached.
pub(super) async fn hash_rows(reader: StateReader) -> Result<Vec<u8>, Error> {
    run_blocking(move || {
        let mut hash = Context::new(&SHA256);
        let read = reader.each_row(|key, value| {
            for field in [key, value] {
                hash.update(&field.len().to_be_bytes());
                hash.update(field);
            }
            Ok(true)
        });
        read.map_err(|error| Error::corrupt("the restored state", error))?;
        Ok(hash.finish().as_ref().to_vec())
    })
    .await
}

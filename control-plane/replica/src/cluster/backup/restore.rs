//! Bootstrapping a cluster from a backup.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use revoq_api::AuthenticatedCaller;
use revoq_consensus::{Beginning, StateReader, Store};
use revoq_credentials::{Millis, NodeId, Outcome, Revision, features};
use revoq_pki::signer::{ClusterAuthority, ClusterRole, SealedKeySigner};
use revoq_pki::{Keyring, fresh_ticket_keys};
use revoq_proto::backup::Summary;
use revoq_proto::secret::Secret;
use revoq_rows::{ReadError, Reader, Rows, WriteBuffer};
use revoq_state::cluster::epoch;
use revoq_state::{Command, Operation, apply, query};
use tracing::info;
use zeroize::Zeroizing;

use super::BackupRow;
use super::seal::BackupDecryptor;
use crate::cluster::bootstrap::{IssuedIdentity, Roster};
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::state::data::{DataDirectory, ReplicaMetadata};
use crate::state::{AWAITS_REPLAY, GROUP};

/// Fills the data directory of the first replica. Returns `member` with its node number and cluster name.
pub async fn restore(
    (roster, memory): (Option<&Roster>, MemoryBudget),
    (path, secret): (&Path, &Secret),
    data: &DataDirectory,
    mut member: ReplicaMetadata,
    now: Millis,
) -> Result<ReplicaMetadata, Error> {
    let file = File::open(path).map_err(Error::file(path))?;
    let (summary, mut chunks) = BackupDecryptor::new(secret, BufReader::new(file)).map_err(unusable(path))?;
    let key = Zeroizing::new(chunks.next().map_err(unusable(path))?.unwrap_or_default());
    let key = Arc::new(Keyring::decode(&key)?);
    info!(backup = %path.display(), time = %summary.header.time, messages = summary.messages.is_some(), "restoring");
    data.begin_bootstrap()?;
    data.write_keyring(&key.encode())?;

    let store = Store::open_with(data.state(), memory.credential_store())?;
    let begin = |reader: &StateReader| {
        RestoreBootstrapper { roster, data, key, now }.begin(reader, &summary, &mut member)
    };
    store.seed(GROUP, BackupSectionReader::new(&mut chunks, path), begin).await?;
    store.close().await;

    if let Some(applied) = summary.messages {
        // Sessions still name their broker processes, which the leader declares lost, as after any crash.
        // Like a recovered log, the restored message log starts above the last index of the lost log, however
        // old the backup is.
        let index = epoch::first_index((applied, summary.header.time), now);
        let beginning =
            Beginning { index, node: member.node, address: member.address.clone(), writes: Vec::new() };
        let store = Store::open_with(data.messages(), memory.message_store())?;
        store
            .seed(crate::state::MESSAGES_GROUP, BackupSectionReader::new(&mut chunks, path), |_| {
                Ok(beginning)
            })
            .await?;
        store.close().await;
    }
    info!(revision = summary.header.revision, "{AWAITS_REPLAY}");
    Ok(member)
}

fn unusable(path: &Path) -> impl Fn(String) -> Error {
    move |reason| Error::Backup { path: path.to_owned(), reason }
}

/// The rows of one state. They end at an empty chunk or at the end of the file.
struct BackupSectionReader<'a> {
    chunks: &'a mut BackupDecryptor<BufReader<File>>,
    path: &'a Path,
    rows: std::vec::IntoIter<BackupRow>,
}

impl<'a> BackupSectionReader<'a> {
    fn new(chunks: &'a mut BackupDecryptor<BufReader<File>>, path: &'a Path) -> BackupSectionReader<'a> {
        BackupSectionReader { chunks, path, rows: Vec::new().into_iter() }
    }

    fn next_row(&mut self) -> Result<Option<BackupRow>, String> {
        while self.rows.as_slice().is_empty() {
            let Some(chunk) = self.chunks.next()?.filter(|chunk| !chunk.is_empty()) else { return Ok(None) };
            let rows = revoq_rows::decode::<Vec<BackupRow>>(&chunk);
            self.rows = rows.map_err(|error| format!("cannot decode its rows: {error}"))?.into_iter();
        }
        Ok(self.rows.next())
    }
}

impl Iterator for BackupSectionReader<'_> {
    type Item = Result<(Vec<u8>, Vec<u8>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.next_row().transpose()?;
        Some(row.map(|(key, value)| (key.into(), value.into())).map_err(unusable(self.path)))
    }
}

/// Prepares the first replica of a restored cluster.
struct RestoreBootstrapper<'a> {
    roster: Option<&'a Roster>,
    data: &'a DataDirectory,
    key: Arc<Keyring>,
    now: Millis,
}

impl RestoreBootstrapper<'_> {
    /// Issues this replica's certificate, and replaces the lost replicas with this replica.
    fn begin(
        self,
        reader: &StateReader,
        summary: &Summary,
        member: &mut ReplicaMetadata,
    ) -> Result<Beginning, Error> {
        let RestoreBootstrapper { roster, data, key, now } = self;
        let known = features::known();
        let unknown: Vec<_> =
            query::features(reader)?.into_iter().filter(|name| !known.contains(name)).collect();
        if !unknown.is_empty() {
            return Err(Error::Outdated { features: unknown.join(", ") });
        }
        let cluster =
            query::cluster(reader)?.ok_or_else(|| Error::corrupt("the backup", "it has no cluster"))?;
        key.activate(query::sealing_keys(reader)?.current);
        let ticket_keys = fresh_ticket_keys(key.as_ref(), None)?;
        let authority = ClusterAuthority::open(SealedKeySigner::new(key), &cluster)?;
        let replica = IssuedIdentity::new(&authority, ClusterRole::Replica, &member.name, None, now)?;
        data.write_identity(&replica.identity(&authority))?;
        // `Restore` assigns the node number.
        let node = replica.node(NodeId::default(), member, now)?;
        let replicas = roster.map(Roster::seats).unwrap_or_default();
        let (revision, time) = (Revision(summary.header.revision), summary.header.time);
        let index = epoch::first_index((revision.0, time), now);
        let mut state = RestoredState { backup: reader, changes: WriteBuffer::default(), index, now };
        let restored = state.apply(Operation::Restore { node, replicas, ticket_keys, revision, time })?;
        let node = restored.node.unwrap_or_default();
        if summary.messages.is_some() {
            // Otherwise whichever replica leads first would bootstrap a second, empty message log.
            state.apply(Operation::FoundMessages { replica: node })?;
        }
        (member.node, member.cluster) = (node.0, cluster.name);
        let writes = state.changes.into_writes().collect();
        Ok(Beginning { index, node: node.0, address: member.address.clone(), writes })
    }
}

/// The credential state of the backup, with the commands that precede the first entry of the restored log.
struct RestoredState<'a> {
    backup: &'a StateReader,
    changes: WriteBuffer,
    index: u64,
    now: Millis,
}

impl RestoredState<'_> {
    fn apply(&mut self, operation: Operation) -> Result<Outcome, Error> {
        let command = Command::new(AuthenticatedCaller::Local.to_string(), self.now, operation);
        let applied = apply(&*self, Revision(self.index), &command)?;
        self.changes.extend(applied.writes);
        Ok(applied.result?)
    }
}

impl Reader for RestoredState<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.changes.get(key, self.backup)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.changes.scan(from, to, limit, self.backup)
    }
}

//! Bootstrapping a cluster from a backup or an archive.

use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::{Beginning, Seed, StateReader, Store};
use revoq_credentials::{Millis, NodeId, Outcome, Revision};
use revoq_pki::signer::{ClusterAuthority, ClusterRole, SealedKeySigner};
use revoq_pki::{Keyring, fresh_ticket_keys};
use revoq_proto::backup::Summary;
use revoq_rows::{ReadError, Reader, Rows, Write, WriteBuffer};
use revoq_state::recovery::{GapMarker, RestoredArchive, epoch, restore_options};
use revoq_state::{Command, Operation, apply, query};
use tracing::info;

use super::archived_audit::ArchivedAudit;
use super::rebuild::{RebuiltState, RestorePoint, rebuild};
use super::source::RestoreSource;
use crate::cluster::bootstrap::{IssuedIdentity, Roster};
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::state::data::{DataDirectory, ReplicaMetadata};
use crate::state::{AWAITS_REPLAY, MESSAGES_GROUP};

/// Fills the data directory of the first replica. Returns `member` with its node number and cluster name.
#[boxed]
pub async fn restore(
    roster: Option<&Roster>,
    memory: MemoryBudget,
    source: &RestoreSource,
    data: &DataDirectory,
    mut member: ReplicaMetadata,
    now: Millis,
) -> Result<ReplicaMetadata, Error> {
    info!(backup = %source, "restoring");
    let source = &source.resolve().await?;
    data.begin_bootstrap()?;
    let store = Store::open_with(data.state(), memory.credential_store())?;
    let credentials = async {
        let RebuiltState { point, keyring: key, archive, seed, base } =
            rebuild(source, &store).await?.extend(source).await?;
        let dropped = match source.drops_later_denials {
            true => Some(ArchivedAudit::open(source).await?.denials_after(point.revision).await?),
            false => None,
        };
        data.write_keyring(&key.encode())?;
        mark_recent_certificates(&seed, now).await?;
        let bootstrapper = RestoreBootstrapper { roster, data, key, now, is_drill: source.is_drill, dropped };
        let beginning = bootstrapper.begin(&seed.reader()?, point, archive, &base.summary, &mut member)?;
        seed.finish(beginning).await?;
        Ok::<_, Error>((point, base))
    };
    let restored = credentials.await;
    store.close().await;
    let (point, base) = restored?;

    if let Some(applied) = base.summary.messages {
        // Sessions still name their broker processes, which the leader declares lost, as after any crash. In the
        // new epoch, it also evaluates the credentials of all sessions, which the segments may have revoked.
        // Like a recovered log, the restored message log starts above the last index of the lost log, however
        // old the backup is.
        let time = base.summary.header.time;
        let index = epoch::first_index(applied, time, now);
        let beginning =
            Beginning { index, node: member.node, address: member.address.clone(), writes: Vec::new() };
        let store = Store::open_with(data.messages(), memory.message_store())?;
        let messages = async {
            let seed = store.begin_seed(MESSAGES_GROUP)?;
            seed.write(base).await?;
            Ok::<_, Error>(seed.finish(beginning).await?)
        };
        let restored = messages.await;
        store.close().await;
        restored?;
        info!("restored the sessions and messages of {time}");
    }
    info!("restored up to {point}");
    info!("{AWAITS_REPLAY}");
    Ok(member)
}

/// Does the part of beginning an epoch that grows with the fleet, in bounded memory.
pub(crate) async fn mark_recent_certificates(seed: &Seed, now: Millis) -> Result<(), Error> {
    info!("preparing the new epoch");
    let reader = seed.reader()?;
    let mut marker = GapMarker::new(&reader, Revision(reader.applied() + 1), now)?;
    loop {
        let Some(writes) = marker.next_writes(&reader)? else { return Ok(()) };
        seed.write(writes.into_iter().map(Ok::<_, Error>)).await?;
        tokio::task::yield_now().await;
    }
}

/// Prepares the first replica of a restored cluster.
struct RestoreBootstrapper<'a> {
    roster: Option<&'a Roster>,
    data: &'a DataDirectory,
    key: Arc<Keyring>,
    now: Millis,
    is_drill: bool,
    /// The later denials, if the operator chose to drop them.
    dropped: Option<Vec<String>>,
}

impl RestoreBootstrapper<'_> {
    /// Issues this replica's certificate, and replaces the lost replicas with this replica.
    fn begin(
        self,
        reader: &StateReader,
        point: RestorePoint,
        archive: Option<RestoredArchive>,
        summary: &Summary,
        member: &mut ReplicaMetadata,
    ) -> Result<Beginning, Error> {
        let RestoreBootstrapper { roster, data, key, now, is_drill, dropped } = self;
        let cluster =
            query::cluster(reader)?.ok_or_else(|| Error::corrupt("the backup", "it has no cluster"))?;
        let ticket_keys = fresh_ticket_keys(key.as_ref(), None)?;
        let authority = ClusterAuthority::open(SealedKeySigner::new(key), &cluster)?
            .with_renewals(query::authority_renewals(reader)?);
        let replica = IssuedIdentity::new(&authority, ClusterRole::Replica, &member.name, None, now)?;
        data.write_identity(&replica.identity(&authority))?;
        // `Restore` assigns the node number.
        let node = replica.node(NodeId::default(), member, now)?;
        let replicas = roster.map_or_default(Roster::seats);
        let revision = Revision(point.revision);
        let time = point.time;
        let index = epoch::first_index(revision.0, time, now);
        let mut state = RestoredState { backup: reader, changes: WriteBuffer::default(), index, now };
        let restored =
            state.apply(Operation::Restore { node, replicas, ticket_keys, revision, time, archive })?;
        let node = restored.node.unwrap_or_default();
        if summary.messages.is_some() {
            // Otherwise whichever replica leads first would bootstrap a second, empty message log.
            state.apply(Operation::FoundMessages { replica: node })?;
        }
        if is_drill != restore_options::is_drill(reader)? {
            let detail = if is_drill { "restored as a drill" } else { "restored a drill for production" };
            state.record_option(restore_options::set_drill(is_drill), "restore.drill", detail.to_owned())?;
        }
        if let Some(list) = dropped {
            let write = restore_options::set_dropped_denials(Revision(index), &list);
            state.record_option(
                write,
                "restore.drop-denials",
                format!("dropped every denial after revision {revision}"),
            )?;
        }
        member.node = node.0;
        member.cluster = cluster.name;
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

    /// Stores and audits an option of the restore.
    fn record_option(&mut self, write: Write, action: &str, detail: String) -> Result<(), Error> {
        self.changes.extend(vec![write]);
        let action = action.to_owned();
        let subject = "cluster".to_owned();
        let code = "ok".to_owned();
        self.apply(Operation::RecordRefusal { action, subject, code, detail, target: None }).map(drop)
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

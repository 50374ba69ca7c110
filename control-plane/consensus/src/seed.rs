//! Creating a group with a non-empty initial state. As after a snapshot, its log starts after that state.
use std::io;
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use openraft::storage::RaftLogStorage as _;
use revoq_rows::Write;
use rocksdb::WriteBatch;

use crate::Error;
use crate::digest;
use crate::log::LogStore;
use crate::reader::StateReader;
use crate::store::{
    GroupStore, StateMachineMetadata, Store, put_membership, put_state_meta, row_key, without_wal,
};
use crate::types::{LogId, Membership, Vote, io_error, single_member};

/// The term of the initial state. The first leader is elected in a later term.
const TERM: u64 = 1;
/// Rows are written in batches of this size, which fit in a write buffer.
const BATCH_BYTES: usize = 1024 * 1024;

/// The initial parameters of a seeded group.
#[derive(Debug)]
pub struct Beginning {
    /// The index of the initial state. The first log entry follows it.
    pub index: u64,
    /// The node id of the only replica.
    pub node: u64,
    /// The address of that replica.
    pub address: String,
    /// Changes to apply to the seeded rows.
    pub writes: Vec<Write>,
}

impl Store {
    /// Creates a single-replica group whose state holds `rows`. The group must not exist in this store yet.
    ///
    /// `begin` can read all the rows, and returns the initial parameters.
    /// [`Group::start`](crate::Group::start) then opens the group like any existing one.
    ///
    /// # Errors
    /// Fails if `rows` or `begin` fails, or the store cannot be written. The store must then be deleted.
    pub async fn seed<E: From<Error>>(
        &self,
        group: u32,
        rows: impl IntoIterator<Item = Result<(Vec<u8>, Vec<u8>), E>>,
        begin: impl FnOnce(&StateReader) -> Result<Beginning, E>,
    ) -> Result<(), E> {
        let seed = self.begin_seed(group)?;
        seed.write(rows.into_iter().map(|row| row.map(|(key, value)| Write::Put(key, value)))).await?;
        let beginning = begin(&seed.reader()?)?;
        Ok(seed.finish(beginning).await?)
    }

    /// Like [`Store::seed`], in steps.
    ///
    /// # Errors
    /// This and every method of [`Seed`] fail if the store cannot be read or written. It must then be deleted.
    pub fn begin_seed(&self, group: u32) -> Result<Seed, Error> {
        Ok(Seed { store: Arc::new(self.group(group)?) })
    }
}

/// The state of a group whose log is about to begin.
pub struct Seed {
    pub(crate) store: Arc<GroupStore>,
}

impl Seed {
    /// Applies `writes` in order, up to the first error.
    pub async fn write<E: From<Error>>(
        &self,
        writes: impl Iterator<Item = Result<Write, E>>,
    ) -> Result<(), E> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for write in writes {
            let write = write?;
            bytes += match &write {
                Write::Put(key, value) => key.len() + value.len(),
                Write::Delete(key) | Write::DeleteOnce(key) => key.len(),
            };
            batch.push(write);
            if bytes > BATCH_BYTES {
                put(&self.store, std::mem::take(&mut batch), None).map_err(Error::from)?;
                bytes = 0;
                // Seeding gigabytes takes minutes, so give the caller a chance to cancel.
                tokio::task::yield_now().await;
            }
        }
        Ok(put(&self.store, batch, None).map_err(Error::from)?)
    }

    /// Records the index and digest that these rows had in the group from which they were copied.
    pub fn set_origin(&self, index: u64, digest: digest::Digest) -> Result<(), Error> {
        let applied = Some(LogId::new_term_index(TERM, index));
        let state_meta = StateMachineMetadata { applied, digest, changes_floor: index };
        let metadata = SeedMetadata { state_meta, membership: Membership::default() };
        Ok(put(&self.store, Vec::new(), Some(&metadata))?)
    }

    /// Returns the rows written so far.
    pub fn reader(&self) -> Result<StateReader, Error> {
        Ok(StateReader::new(&self.store)?)
    }

    /// Writes the final changes and the state's metadata, and an empty log that ends at the same index.
    #[boxed]
    pub async fn finish(self, beginning: Beginning) -> Result<(), Error> {
        let Beginning { index, node, address, writes } = beginning;
        let log_id = LogId::new_term_index(TERM, index);
        let membership = Membership::new(Some(log_id), single_member(node, &address));
        // Other replicas receive this digest in the snapshot.
        let digest = digest::advance(&digest::Digest::default(), index, &writes, None);
        let state_meta = StateMachineMetadata { applied: Some(log_id), digest, changes_floor: index };
        put(&self.store, writes, Some(&SeedMetadata { state_meta, membership }))?;
        let mut log = LogStore::open(self.store)?;
        log.save_vote(&Vote::new(TERM, node)).await?;
        log.purge(log_id).await?;
        Ok(())
    }
}

/// Written together with the last rows.
struct SeedMetadata {
    state_meta: StateMachineMetadata,
    membership: Membership,
}

fn put(store: &GroupStore, writes: Vec<Write>, metadata: Option<&SeedMetadata>) -> io::Result<()> {
    store.with_state(|db, family| {
        let mut batch = WriteBatch::default();
        for write in writes {
            match write {
                Write::Put(key, value) => batch.put_cf(family, row_key(&key), value),
                Write::Delete(key) | Write::DeleteOnce(key) => batch.delete_cf(family, row_key(&key)),
            }
        }
        if let Some(SeedMetadata { state_meta, membership }) = metadata {
            put_state_meta(&mut batch, family, state_meta)?;
            put_membership(&mut batch, family, membership)?;
        }
        db.write_opt(batch, &without_wal()).map_err(io_error)
    })
}

//! Fills the store of a stopped replica with a large fleet.
//!
//! Every command goes through the state machine's `apply`, but not through Raft. Its rows are then loaded in
//! key order, as when a backup is restored, so that the store need not compact them.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use revoq_consensus::{Beginning, Budget, Store};
use revoq_credentials::{Millis, Revision};
use revoq_rows::{MemoryStore, ReadError, Reader, Rows, Write, WriteBuffer};
use revoq_state::{Command, Operation, apply, query};
use serde::{Deserialize, Serialize};

use super::certificates::{FleetSize, certificate, der};
use super::table::{Row, TableBuffer};

/// The description of the method, for the report.
pub(super) const METHOD: &str = "one device per certificate, with filler as DER; the state machine applied every \
    command outside Raft, and its rows, including the audit log, were loaded in key order as in a restore";

const CREDENTIALS_GROUP: u32 = 0;
/// Large write buffers make files that are closer in size to compacted ones.
const STORE_BUDGET: Budget = Budget { memory: 512 << 20, may_use_reserve: true, write_back: false };
const PROGRESS_INTERVAL: usize = 1_000_000;
const ACTOR: &str = "revoq-bench";

/// How long it took to generate the state.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FillTimings {
    /// Applying the additions, and writing all rows.
    pub(super) added_s: f64,
    /// Applying the denials.
    pub(super) denied_s: f64,
    /// The revision of the last command.
    revision: u64,
}

/// Adds a fleet to the only replica of a new cluster, which has an authority and was stopped gracefully.
pub(super) async fn fill(data: &Path, size: FleetSize) -> Result<FillTimings> {
    let begun = Instant::now();
    let path = data.join("state");
    let (shared, applied) = read_state(&path).await?;
    let replica = query::nodes(&shared)?.pop().context("the new cluster has no replica")?;
    let index = applied + (size.certificates + size.denied) as u64;
    let address = replica.address.context("the replica has no address")?;
    let beginning = Beginning { index, node: replica.id.0, address, writes: Vec::new() };
    let start = revoq_control::Clock::system().now().minus(size.certificates as u64);
    let mut rows = RowGenerator::new(shared, Revision(applied), size, start);
    std::fs::remove_dir_all(&path)?;
    let store = Store::open_with(&path, STORE_BUDGET)?;
    let all = std::iter::from_fn(|| rows.next_row().transpose());
    let seeded = store.seed(CREDENTIALS_GROUP, all, |_| Ok(beginning)).await;
    store.close().await;
    seeded?;
    let denied_s = rows.denying.as_secs_f64();
    Ok(FillTimings { added_s: begun.elapsed().as_secs_f64() - denied_s, denied_s, revision: index })
}

/// Returns the rows of a store and their revision. The store must be deleted afterwards.
async fn read_state(path: &Path) -> Result<(MemoryStore, u64)> {
    let store = Store::open(path)?;
    let mut rows = MemoryStore::new();
    let mut applied = None;
    // Only seeding reads a group that is not running. It is abandoned once the rows are copied.
    let seeding = store.seed::<anyhow::Error>(CREDENTIALS_GROUP, [], |state| {
        state.each_row(|key, value| {
            rows.commit(&[Write::Put(key.to_vec(), value.to_vec())]);
            Ok(true)
        })?;
        applied = Some(state.applied());
        bail!("abandoned")
    });
    let outcome = seeding.await;
    store.close().await;
    Ok((rows, applied.with_context(|| format!("reading {}: {outcome:?}", path.display()))?))
}

/// Yields the audit log while it applies the commands, then the tables of the fleet, then the shared rows.
///
/// A command sees only the shared rows and those of its own device. That does not change its result, because
/// certificates are distinct and none has expired.
struct RowGenerator {
    size: FleetSize,
    /// When the first certificate is issued. The others follow at one per millisecond.
    start: Millis,
    revision: Revision,
    added: usize,
    shared: MemoryStore,
    /// The writes for the current device.
    pending: WriteBuffer,
    audit: VecDeque<Row>,
    tables: BTreeMap<[u8; 2], TableBuffer>,
    /// The remaining rows, once all commands are applied.
    sorted: Option<Box<dyn Iterator<Item = Row>>>,
    denying: Duration,
}

impl RowGenerator {
    fn new(shared: MemoryStore, revision: Revision, size: FleetSize, start: Millis) -> RowGenerator {
        let (pending, audit, tables, denying) = Default::default();
        RowGenerator {
            size,
            start,
            revision,
            added: 0,
            shared,
            pending,
            audit,
            tables,
            sorted: None,
            denying,
        }
    }

    fn next_row(&mut self) -> Result<Option<Row>> {
        while self.audit.is_empty() && self.added < self.size.certificates {
            self.add_device()?;
        }
        if let Some(row) = self.audit.pop_front() {
            return Ok(Some(row));
        }
        let sorted = self.sorted.get_or_insert_with(|| {
            let tables = std::mem::take(&mut self.tables).into_values().flat_map(TableBuffer::into_sorted);
            let shared: Rows =
                self.shared.rows().map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
            Box::new(tables.map(with_der).chain(shared))
        });
        Ok(sorted.next())
    }

    fn add_device(&mut self) -> Result<()> {
        let n = self.added;
        let time = self.start.plus(self.added as u64);
        self.apply(time, Operation::AddCertificate { certificate: Box::new(certificate(n, time)) })?;
        if let Some(denial) = self.size.denial(n) {
            let begun = Instant::now();
            self.apply(time, denial)?;
            self.denying += begun.elapsed();
        }
        for write in std::mem::take(&mut self.pending).into_writes() {
            let Write::Put(key, value) = write else { bail!("adding certificate {n} deleted a row") };
            let table = [key[0], key[1]];
            match &table {
                b"an" => self.audit.push_back((key, value)),
                // Buffering the DER would double the memory, so `with_der` generates it again.
                b"cx" => self.tables.entry(table).or_default().push(&key, &n.to_ne_bytes()),
                b"ca" | b"cd" | b"ce" | b"cf" | b"ci" | b"cn" | b"ct" | b"de" | b"dn" | b"dx" | b"ex" => {
                    self.tables.entry(table).or_default().push(&key, &value);
                }
                _ => self.shared.commit(&[Write::Put(key, value)]),
            }
        }
        self.added += 1;
        if self.added.is_multiple_of(PROGRESS_INTERVAL) {
            eprintln!("applied {} of {} certificates", self.added, self.size.certificates);
        }
        Ok(())
    }

    fn apply(&mut self, time: Millis, operation: Operation) -> Result<()> {
        self.revision.0 += 1;
        let applied = apply(self, self.revision, &Command::new(ACTOR, time, operation))?;
        applied.result.with_context(|| format!("generating certificate {}", self.added))?;
        self.pending.extend(applied.writes);
        Ok(())
    }
}

impl Reader for RowGenerator {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.pending.get(key, &self.shared)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.pending.scan(from, to, limit, &self.shared)
    }
}

fn with_der((key, value): Row) -> Row {
    if !key.starts_with(b"cx") {
        return (key, value);
    }
    (key, der(usize::from_ne_bytes(value.try_into().expect("the number of a certificate"))))
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Authority, Fingerprint, Status, TenantName};

    use super::*;
    use crate::servers::admin::AUTHORITY;

    const START: Millis = Millis(1_767_225_600_000);

    fn commit(store: &mut MemoryStore, revision: u64, time: Millis, operation: Operation) -> Result<()> {
        let applied = apply(store, Revision(revision), &Command::new(ACTOR, time, operation))?;
        applied.result?;
        store.commit(&applied.writes);
        Ok(())
    }

    fn new_cluster() -> Result<MemoryStore> {
        let authority = Authority {
            tenant: TenantName::default(),
            name: AUTHORITY.parse()?,
            status: Status::ACTIVE,
            fingerprint: Fingerprint::of(&[1]),
            der: vec![1],
            not_before: START,
            not_after: START.plus(1_000_000),
            created: START,
            sealed_key: Some(vec![2]),
            first_use: None,
            changed: None,
            issuers: None,
        };
        let mut store = MemoryStore::new();
        // These commands only check that the cluster's row exists.
        store.commit(&[Write::Put(b"cl".to_vec(), Vec::new())]);
        commit(&mut store, 1, START, Operation::CreateTenant { name: TenantName::default() })?;
        commit(&mut store, 2, START, Operation::Repair {})?;
        commit(&mut store, 3, START, Operation::CreateAuthority { authority })?;
        Ok(store)
    }

    #[test]
    fn the_rows_are_sorted_and_equal_those_of_commands_that_see_the_whole_state() -> Result<()> {
        for (denied, revoke) in [(0, false), (70, true), (300, false)] {
            let size = FleetSize { certificates: 300, denied, revoke };
            let mut expected = new_cluster()?;
            let mut revision = 3;
            let mut generator = RowGenerator::new(expected.clone(), Revision(revision), size, START);
            for n in 0..size.certificates {
                let time = START.plus(n as u64);
                let add = Operation::AddCertificate { certificate: Box::new(certificate(n, time)) };
                for operation in [add].into_iter().chain(size.denial(n)) {
                    revision += 1;
                    commit(&mut expected, revision, time, operation)?;
                }
            }
            let mut rows =
                std::iter::from_fn(|| generator.next_row().transpose()).collect::<Result<Rows>>()?;
            let shared = generator.shared.rows().count();
            assert!(shared < 50, "a table that grows with the fleet is not buffered");
            assert!(rows[..rows.len() - shared].is_sorted());
            rows.sort();
            assert!(rows.iter().map(|(key, value)| (&key[..], &value[..])).eq(expected.rows()));
            assert_eq!(query::counts(&expected)?.denied, denied as u64);
        }
        Ok(())
    }
}

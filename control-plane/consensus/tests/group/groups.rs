//! Several groups share one store without affecting each other.
use std::path::Path;
use std::sync::Arc;

use crate::common::{KvMachine, PlaintextDialer, TIMEOUT, config};
use anyhow::{Result, ensure};
use bytes::Bytes;
use revoq_consensus::{Applied, Config, Group, Machine, Store, Survivor};
use revoq_rows::{ReadError, Reader, Write};

/// A second machine type, which counts commands.
struct CountingMachine;

impl Machine for CountingMachine {
    type Event = ();

    fn apply(&self, reader: &dyn Reader, index: u64, _: &Bytes) -> Result<Applied<()>, ReadError> {
        let before = reader.get(b"k")?.and_then(|row| row.try_into().ok()).map_or(0, u64::from_be_bytes);
        let row = (before + 1).to_be_bytes().to_vec();
        let change = Some(index.to_be_bytes().to_vec());
        Ok(Applied {
            writes: vec![Write::Put(b"k".to_vec(), row.clone())],
            change,
            response: row,
            event: None,
        })
    }

    fn publish(&self, _: u64, _: Vec<(u64, ())>) {}

    fn restored(&self, _: u64, _: &dyn Reader) -> Result<(), ReadError> {
        Ok(())
    }
}

async fn start<M: Machine>(store: &Store, group: u32, machine: Arc<M>) -> Result<Group> {
    let config = Config { group, ..config(1) };
    let group = Group::start(config, store, machine, Arc::new(PlaintextDialer)).await?;
    if !group.is_initialized() {
        group.bootstrap("127.0.0.1:1").await?;
    }
    let mut leadership = group.leadership();
    tokio::time::timeout(TIMEOUT, leadership.wait_for(|now| now.is_leader)).await??;
    Ok(group)
}

async fn both(dir: &Path) -> Result<(Store, Group, Group)> {
    let store = Store::open(dir)?;
    let register = start(&store, 1, Arc::new(KvMachine::default())).await?;
    let counter = start(&store, 2, Arc::new(CountingMachine)).await?;
    Ok((store, register, counter))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_kinds_of_groups_share_a_store() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (store, register, counter) = both(dir.path()).await?;
    for n in 1..=50_u64 {
        let (one, two) =
            tokio::join!(register.propose(format!("k={n}").into_bytes()), counter.propose(Vec::new()));
        one?;
        ensure!(two?.response == n.to_be_bytes());
    }
    ensure!(register.reader()?.get(b"k")? == Some(b"=50".to_vec()));
    ensure!(counter.changes(0, 999)?.len() == 50);
    let pinned = counter.reader()?;
    counter.propose(Vec::new()).await?;
    ensure!(pinned.get(b"k")? == Some(50_u64.to_be_bytes().to_vec()), "a reader is a point-in-time snapshot");
    ensure!(counter.reader()?.applied() > pinned.applied());
    drop(pinned);

    register.shutdown().await;
    counter.shutdown().await;
    drop((register, counter));
    store.close().await;
    let (_store, register, counter) = both(dir.path()).await?;
    ensure!(register.reader()?.get(b"k")? == Some(b"=50".to_vec()));
    ensure!(counter.propose(Vec::new()).await?.response == 52_u64.to_be_bytes());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_group_rejects_proposals() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (_store, register, _counter) = both(dir.path()).await?;
    register.propose(b"k=1".to_vec()).await?;
    register.shutdown().await;
    ensure!(register.running().is_err());
    let refused = register.propose(b"k=2".to_vec()).await;
    ensure!(matches!(refused, Err(revoq_consensus::Error::Stopped(_))), "{refused:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restart_leaves_an_empty_group_uninitialized() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let machine = Arc::new(CountingMachine);
    for is_complete in [false, true] {
        let store = Store::open(dir.path())?;
        let survivor = Survivor::open(&store, &config(1), Arc::clone(&machine)).await?;
        let restart = survivor.restart("127.0.0.1:1", 0, |_| {
            ensure!(is_complete, "interrupted");
            anyhow::Ok((100, None))
        });
        ensure!(restart.await.is_ok() == is_complete);
        let group = Group::start(config(1), &store, Arc::clone(&machine), Arc::new(PlaintextDialer)).await?;
        ensure!(group.is_initialized() == is_complete);
        group.shutdown().await;
        drop(group);
        store.close().await;
    }
    Ok(())
}

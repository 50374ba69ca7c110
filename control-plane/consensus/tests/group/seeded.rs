//! A seeded group continues its log after the initial state, and replicates that state to new members.
use anyhow::{Result, ensure};
use revoq_consensus::{Beginning, Error, Store};
use revoq_rows::{Reader as _, Write};

use crate::common::{TIMEOUT, TestReplica, config, eventually};

const INDEX: u64 = 1_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seeded_group_starts_with_the_given_rows() -> Result<()> {
    let root = tempfile::tempdir()?;
    let dir = root.path().join("1");
    let store = Store::open(&dir)?;
    let row = |key: &str, value: &str| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
    let rows = [row("kept", "=1"), row("lost", "=2")].map(Ok::<_, Error>);
    let begin = |reader: &revoq_consensus::StateReader| {
        assert_eq!(reader.get(b"lost").expect("reads"), Some(b"=2".to_vec()));
        let writes = vec![Write::Delete(b"lost".to_vec())];
        Ok(Beginning { index: INDEX, node: 1, address: "127.0.0.1:1".to_owned(), writes })
    };
    store.seed(config(1).group, rows, begin).await?;
    store.close().await;

    let mut first = TestReplica::start(config(1), &dir, None).await?;
    for _ in 0..2 {
        ensure!(first.group.is_initialized(), "the group exists");
        eventually("the replica is the leader", async || Ok(first.is_leader())).await?;
        ensure!(first.propose("new=3").await?.index > INDEX, "the log continues after the seed");
        ensure!(first.value("kept")?.as_deref() == Some("=1") && first.value("lost")?.is_none());
        ensure!(matches!(first.group.changes(INDEX - 1, 1), Err(Error::Compacted { .. })));
        first = first.kill().await.start().await?;
    }
    let second = TestReplica::start(config(2), &root.path().join("2"), None).await?;
    eventually("the replica is the leader", async || Ok(first.is_leader())).await?;
    first.add_replica(2, &second.address).await?;
    let last = first.propose("new=4").await?.index;
    second.run(|group| async move { group.wait_applied(last, TIMEOUT).await }).await?;
    ensure!(second.value("kept")?.as_deref() == Some("=1"), "the new replica has the seeded rows");
    ensure!(second.group.status().digest == first.group.status().digest, "the states are the same");
    Ok(())
}

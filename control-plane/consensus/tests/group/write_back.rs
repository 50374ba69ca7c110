//! The write-back buffer, compared with a plain map and with write-through replicas.
use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use revoq_consensus::{Budget, Config, StateReader};
use revoq_rows::{MemoryStore, Reader as _, Write};
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

use crate::common::script::Script;
use crate::common::{StoppedReplica, TestReplica, config, eventually, wait_for_convergence};

const BUDGET: Budget = Budget { memory: 2 << 20, may_use_reserve: true, write_back: true };
/// The limits that follow from [`BUDGET`].
const DIRTY_BYTES_MAX: usize = 1 << 20;
const CACHED_BYTES_MAX: usize = (1 << 20) / 3;

async fn bootstrap(config: Config, dir: &Path) -> Result<TestReplica> {
    let replica = TestReplica::start_with(config, dir, None, BUDGET).await?;
    let address = replica.address.clone();
    replica.run(|group| async move { group.bootstrap(&address).await }).await?;
    Ok(replica)
}

async fn restart(stopped: StoppedReplica) -> Result<TestReplica> {
    TestReplica::start_with(stopped.config, &stopped.dir, Some(&stopped.address), BUDGET).await
}

/// The expected rows, and a generator of commands.
#[derive(Default)]
struct Model {
    rows: MemoryStore,
    random: u64,
    /// The keys that were written once and have not been deleted.
    queue: VecDeque<Vec<u8>>,
}

impl Model {
    fn below(&mut self, end: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % end
    }

    /// Returns one of a few keys. They are prefixes of each other, end in zeros, and have lengths on both
    /// sides of the buffer's inline size.
    fn key(&mut self) -> Vec<u8> {
        let mut key = vec![0; [0, 7, 38, 60][self.below(4)]];
        key.extend((0..self.below(4)).map(|_| [0, 1, 255][self.below(3)]));
        key
    }

    fn value(&mut self) -> Vec<u8> {
        let words = if self.below(12) == 0 { 5000 } else { 4 };
        self.random.to_be_bytes().repeat(self.below(words))
    }

    fn write(&mut self) -> Write {
        match self.below(9) {
            0..3 => Write::Put(self.key(), self.value()),
            3..5 => {
                let key = [self.key(), vec![7], self.random.to_be_bytes().to_vec()].concat();
                self.queue.push_back(key.clone());
                Write::Put(key, self.value())
            }
            5 => self.queue.pop_front().map_or_else(|| Write::Delete(self.key()), Write::DeleteOnce),
            6 => self.queue.pop_back().map_or_else(|| Write::Delete(self.key()), Write::DeleteOnce),
            _ => Write::Delete(self.key()),
        }
    }

    fn reads(&mut self) -> Script {
        let gets = (0..12).map(|_| self.key()).collect();
        let scans = (0..12).map(|_| (self.key(), self.key(), [0, 1, 2, 9, usize::MAX][self.below(5)]));
        Script { gets, scans: scans.collect(), ..Script::default() }
    }

    /// Commits a script, and checks what the machine has read.
    async fn run(&mut self, leader: &TestReplica, script: Script) -> Result<()> {
        eventually("the replica leads", async || Ok(leader.is_leader())).await?;
        let command = script.encode();
        let done = leader.run(|group| async move { group.propose(command).await }).await?;
        ensure!(done.response == script.read(&self.rows)?, "the machine read other rows at {}", done.index);
        self.rows.commit(&script.writes());
        let usage = leader.group.write_back_usage();
        ensure!(usage.dirty_bytes <= DIRTY_BYTES_MAX && usage.cached_bytes <= CACHED_BYTES_MAX, "{usage:?}");
        Ok(())
    }

    async fn commit(&mut self, leader: &TestReplica, writes: Vec<Write>) -> Result<()> {
        let script = self.reads().with_writes(writes);
        self.run(leader, script).await
    }

    async fn steps(&mut self, leader: &TestReplica, count: usize) -> Result<()> {
        for _ in 0..count {
            let writes = (0..self.below(30)).map(|_| self.write()).collect();
            self.commit(leader, writes).await?;
        }
        Ok(())
    }
}

fn ensure_rows(reader: &StateReader, expected: &MemoryStore) -> Result<()> {
    let mut rows = expected.rows();
    let mut is_equal = true;
    reader.each_row(|key, value| {
        is_equal = rows.next() == Some((key, value));
        Ok(is_equal)
    })?;
    ensure!(is_equal && rows.next().is_none(), "the rows differ at {}", reader.applied());
    let reads = Model { random: reader.applied(), ..Model::default() }.reads();
    ensure!(reads.read(reader)? == reads.read(expected)?, "the reads differ at {}", reader.applied());
    Ok(())
}

#[tokio::test]
async fn the_machine_and_old_readers_see_the_rows_of_a_plain_map() -> Result<()> {
    for seed in 1..=3 {
        println!("seed {seed}");
        let dir = tempfile::tempdir()?;
        let mut model = Model { random: seed, ..Model::default() };
        // Compactions flush the buffer concurrently.
        let replica = bootstrap(Config { snapshot_logs: 15 * seed, ..config(1) }, dir.path()).await?;
        let mut readers = VecDeque::new();
        for _ in 0..60 {
            model.steps(&replica, 5).await?;
            readers.push_front((replica.group.reader()?, model.rows.clone()));
            readers.iter().try_for_each(|(reader, rows)| ensure_rows(reader, rows))?;
            readers.truncate(model.below(12));
        }
        drop(readers);
        replica.stop().await;
    }
    Ok(())
}

#[tokio::test]
async fn an_old_reader_skips_each_flushed_row_about_once_however_small_its_pages() -> Result<()> {
    for count in [200_u16, 2_000] {
        let dir = tempfile::tempdir()?;
        let replica = bootstrap(config(1), dir.path()).await?;
        let writes = (0..count).map(|n| Write::Put(n.to_be_bytes().to_vec(), vec![1])).collect();
        Model::default().run(&replica, Script::default().with_writes(writes)).await?;
        let reader = replica.group.reader()?;
        eventually("the buffer is flushed", async || Ok(replica.group.write_back_usage().dirty_bytes == 0))
            .await?;
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counts = PerfContext::default();
        counts.reset();
        for first in (0..count).step_by(10) {
            ensure!(reader.scan(&first.to_be_bytes(), &[u8::MAX], 10)?.len() == 10);
        }
        let skipped = counts.metric(PerfMetric::InternalRecentSkippedCount);
        ensure!(skipped <= 2 * u64::from(count), "{skipped} of {count} rows were skipped");
        drop(reader);
        replica.stop().await;
    }
    Ok(())
}

/// Entries are appended well ahead of being applied, so flushes begin and end in between.
#[tokio::test]
async fn prefetched_rows_are_never_outdated() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut model = Model::default();
    let replica = bootstrap(config(1), dir.path()).await?;
    model.steps(&replica, 1).await?;
    for _ in 0..25 {
        let mut commands = Vec::new();
        let mut expected = Vec::new();
        for _ in 0..12 {
            let gets: Vec<_> = (0..200).map(|_| model.below(3_000).to_be_bytes().to_vec()).collect();
            let writes = gets.iter().map(|key| match model.below(2) {
                0 => Write::Delete(key.clone()),
                _ => Write::Put(key.clone(), model.random.to_be_bytes().repeat(model.below(200))),
            });
            let writes = writes.collect();
            let script = Script { gets, ..model.reads() }.with_writes(writes);
            expected.push(script.read(&model.rows)?);
            model.rows.commit(&script.writes());
            commands.push(script.encode());
        }
        let responses = replica.run(|group| async move {
            let mut pending = Vec::new();
            for command in commands {
                pending.push(group.submit(command.into()).await?);
            }
            futures_util::future::try_join_all(pending).await
        });
        ensure!(
            responses.await?.iter().map(|done| &done.response).eq(&expected),
            "the machine read other rows"
        );
        ensure_rows(&replica.group.reader()?, &model.rows)?;
    }
    ensure!(
        replica.machine.prefetched.load(Ordering::Relaxed) > 1_000
            && replica.group.write_back_usage().flushes > 10
    );
    replica.stop().await;
    Ok(())
}

#[tokio::test]
async fn rows_that_are_worth_caching_are_read_from_rocksdb_only_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut model = Model::default();
    let replica = bootstrap(config(1), dir.path()).await?;
    let keys = |last: u8| (0..500_u16).map(move |n| [&n.to_be_bytes()[..], &[last]].concat());
    let read = |last| Script { gets: keys(last).collect(), ..Script::default() };
    for value in [1, 2] {
        let writes = keys(0).chain(keys(1)).map(|key| Write::Put(key, vec![value])).collect();
        model.run(&replica, Script::default().with_writes(writes)).await?;
        eventually("the buffer is flushed", async || Ok(replica.group.write_back_usage().dirty_bytes == 0))
            .await?;
        model.run(&replica, read(0)).await?;
        ensure!(replica.group.write_back_usage().read_rows == 0);
    }
    model.run(&replica, read(1)).await?;
    ensure!(replica.group.write_back_usage().read_rows == 500, "other rows are not cached");

    // The first entry starts the prefetching, whose rows the second one adds to the cache.
    let replica = restart(replica.stop().await).await?;
    for (last, expected) in [(1, 500), (0, 1_000), (0, 1_000)] {
        model.run(&replica, read(last)).await?;
        let usage = replica.group.write_back_usage();
        ensure!(usage.read_rows == expected, "{usage:?}");
    }
    ensure!(replica.machine.prefetched.load(Ordering::Relaxed) == 1_000, "cached rows are visited too");
    replica.stop().await;
    Ok(())
}

#[tokio::test]
async fn absent_rows_do_not_start_the_prefetching() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut model = Model::default();
    let replica = bootstrap(config(1), dir.path()).await?;
    for last in 0..3 {
        let gets = (0..500_u16).map(|n| [&n.to_be_bytes()[..], &[last]].concat()).collect();
        model.run(&replica, Script { gets, ..Script::default() }).await?;
    }
    ensure!(replica.machine.prefetched.load(Ordering::Relaxed) == 0);
    replica.stop().await;
    Ok(())
}

#[tokio::test]
async fn a_crash_loses_the_buffer_and_the_log_restores_it() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut model = Model::default();
    let mut replica = bootstrap(Config { snapshot_logs: 20, ..config(1) }, dir.path()).await?;
    // A flush may happen to precede a crash, so only the crashes that cause a replay count.
    let mut replays = 0;
    while replays < 4 {
        model.steps(&replica, 27).await?;
        let before = replica.group.status().applied;
        replica = restart(replica.kill().await).await?;
        eventually("the log is replayed", async || Ok(replica.group.status().applied > before)).await?;
        replays += usize::from(replica.machine.applied.load(Ordering::Relaxed) > 0);
        ensure_rows(&replica.group.reader()?, &model.rows)?;
        ensure!(before < 2000, "crashes cause no replay");
    }
    model.steps(&replica, 3).await?;
    let replica = restart(replica.stop().await).await?;
    ensure!(replica.machine.applied.load(Ordering::Relaxed) == 0, "a shutdown flushes the buffer");
    ensure_rows(&replica.group.reader()?, &model.rows)?;
    replica.stop().await;
    Ok(())
}

#[tokio::test]
async fn snapshots_and_replays_give_the_digest_of_a_write_through_replica() -> Result<()> {
    let root = tempfile::tempdir()?;
    let mut model = Model::default();
    let election_min = 20 * config(1).election_min;
    let election_max = 20 * config(1).election_max;
    let config = |node| Config { snapshot_logs: 10, election_min, election_max, ..config(node) };
    let mut replicas = vec![bootstrap(config(1), &root.path().join("1")).await?];
    for (node, write_back) in [(2, false), (3, true)] {
        model.steps(&replicas[0], 35).await?;
        let dir = root.path().join(node.to_string());
        let budget = Budget { write_back, ..BUDGET };
        let replica = TestReplica::start_with(config(node), &dir, None, budget).await?;
        replicas[0].add_replica(node, &replica.address).await?;
        replicas.push(replica);
    }
    // The restarted replica fills its buffer and cache by replaying, before a snapshot replaces its rows.
    eventually("a restarted replica gets a snapshot", async || {
        model.steps(&replicas[0], 7).await?;
        wait_for_convergence(&replicas).await?;
        let stopped = replicas.remove(2).kill().await;
        model.steps(&replicas[0], 100).await?;
        replicas.push(restart(stopped).await?);
        wait_for_convergence(&replicas).await?;
        Ok(replicas[2].group.transfer_counts().received > 0)
    })
    .await?;
    model.steps(&replicas[0], 20).await?;
    wait_for_convergence(&replicas).await?;
    let reads = |replica: &TestReplica| crate::common::lock(&replica.machine.published).split_off(0);
    let expected = reads(&replicas[0]);
    let found = reads(&replicas[2]);
    ensure!(found.iter().all(|read| expected.contains(read)), "the follower read other rows");
    for replica in replicas {
        ensure_rows(&replica.group.reader()?, &model.rows)?;
        replica.kill().await;
    }
    Ok(())
}

#[tokio::test]
async fn short_lived_rows_never_reach_rocksdb_and_others_do_in_time() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut model = Model::default();
    let replica = bootstrap(config(1), dir.path()).await?;
    for n in 0..100 {
        let once = vec![b'o', n];
        let plain = vec![b'p', n];
        let puts = [&once, &plain].map(|key| Write::Put(key.clone(), vec![n; 20_000]));
        model.commit(&replica, puts.into()).await?;
        model.commit(&replica, vec![Write::DeleteOnce(once), Write::Delete(plain)]).await?;
    }
    model.commit(&replica, vec![Write::Put(b"kept".into(), Vec::new())]).await?;
    eventually("the buffer is flushed", async || Ok(replica.group.write_back_usage().dirty_bytes == 0))
        .await?;
    // Each flush catches at most two live rows, which then need two tombstones.
    let usage = replica.group.write_back_usage();
    ensure!((1..=4 * usage.flushes).contains(&usage.flushed_rows), "{usage:?}");
    ensure!(replica.group.reader()?.get(b"kept")?.is_some());
    replica.stop().await;
    Ok(())
}

#[tokio::test]
async fn memory_is_bounded_whatever_is_written_read_or_held() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut model = Model::default();
    let replica = bootstrap(config(1), dir.path()).await?;
    let keys = |count: u16| (0..count).map(|n| n.to_be_bytes().to_vec());
    // This entry is larger than the buffer.
    model.commit(&replica, keys(6000).map(|key| Write::Put(key, vec![1])).collect()).await?;
    let scans = keys(500).map(|key| (key, vec![255], 3)).collect();
    model.run(&replica, Script { gets: keys(9000).collect(), scans, ..Script::default() }).await?;
    for key in keys(12) {
        model.commit(&replica, vec![Write::Put(key, vec![2; 200_000])]).await?;
    }
    let mut readers = Vec::new();
    for n in 0..30 {
        model.commit(&replica, vec![Write::Put(b"held".into(), vec![n; 200_000])]).await?;
        readers.push((n, replica.group.reader()?));
        let usage = replica.group.write_back_usage();
        ensure!(usage.pinned_bytes <= 2 * DIRTY_BYTES_MAX, "{usage:?}");
    }
    for (n, reader) in readers {
        ensure!(reader.get(b"held")? == Some(vec![n; 200_000]));
    }
    ensure!(replica.group.write_back_usage().pinned_bytes == 0);
    ensure_rows(&replica.group.reader()?, &model.rows)?;
    replica.stop().await;
    Ok(())
}

//! Estimates how much of a replica's memory is used for watchers.

use anyhow::Result;

use super::events::burst;
use super::fixture::WatchFixture;
use super::pool::WatcherPool;
use super::run::brokers_per_replica;
use crate::system::usage::ResourceUsage;

/// Each replica's baseline memory usage without watchers.
///
/// The baseline is measured once the ring of recent events is full, and includes the store's growth per
/// change. Neither the ring nor that growth is therefore attributed to watchers.
pub(crate) struct MemoryBaseline {
    /// Memory usage in bytes.
    memory: Vec<f64>,
    /// Growth per change, in bytes.
    growth: Vec<f64>,
    /// The number of changes at which `memory` was read.
    changes: usize,
}

impl MemoryBaseline {
    /// Measures the baseline by committing twice as many changes as the ring holds.
    pub(crate) async fn measure(fixture: &mut WatchFixture, ring: usize) -> Result<MemoryBaseline> {
        burst(fixture, ring).await?;
        let full = bytes(&fixture.cluster.replica_usage()?);
        burst(fixture, ring).await?;
        let memory = bytes(&fixture.cluster.replica_usage()?);
        let growth = full.iter().zip(&memory).map(|(full, more)| ((more - full) / ring as f64).max(0.0));
        Ok(MemoryBaseline { growth: growth.collect(), memory, changes: fixture.changes() })
    }

    /// Returns the current memory per watcher in KiB, on the replica where it is highest.
    pub(crate) async fn per_watcher(&self, fixture: &WatchFixture, pool: &mut WatcherPool) -> Result<f64> {
        self.of(&fixture.cluster.replica_usage()?, fixture.changes(), pool).await
    }

    /// Returns the highest memory per watcher in KiB, given the `usage` after `changes` changes.
    pub(crate) async fn of(
        &self,
        usage: &[ResourceUsage],
        changes: usize,
        pool: &mut WatcherPool,
    ) -> Result<f64> {
        let served = brokers_per_replica(&pool.statuses().await?, usage.len());
        let since = (changes - self.changes) as f64;
        let watchers = bytes(usage).into_iter().zip(&self.memory).zip(&self.growth);
        let watchers = watchers.map(|((now, alone), growth)| now - alone - growth * since);
        let each = watchers.zip(served).filter(|(_, served)| *served > 0);
        Ok(each.map(|(bytes, served)| bytes / 1_024.0 / served as f64).fold(0.0, f64::max))
    }
}

fn bytes(usage: &[ResourceUsage]) -> Vec<f64> {
    usage.iter().map(|usage| usage.memory as f64).collect()
}

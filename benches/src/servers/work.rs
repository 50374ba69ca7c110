//! Counts the work of a cluster's replicas. Unlike times, these counts hardly depend on the machine.

use anyhow::Result;
use serde::Serialize;

use super::ReleaseCluster;
use crate::report::Limit;
use crate::report::statistics::MedianAndRange;
use crate::system::http::metric;

/// Halfway to one more of either count for each operation.
const INCREASE_MAX: f64 = 0.5;

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct WorkCounts {
    pub(crate) message_log_commands: f64,
    credential_entries: f64,
}

impl WorkCounts {
    /// Reads the totals.
    pub(crate) async fn read(cluster: &ReleaseCluster) -> Result<WorkCounts> {
        let mut counts = WorkCounts::default();
        for replica in &cluster.replicas {
            counts.message_log_commands +=
                metric(replica.http, "revoq_control_messages_commands_total").await?;
            let revision = metric(replica.http, "revoq_control_applied_revision").await?;
            counts.credential_entries = counts.credential_entries.max(revision);
        }
        Ok(counts)
    }

    /// Returns the work per operation since these totals were read.
    pub(crate) async fn per(self, operations: u64, cluster: &ReleaseCluster) -> Result<WorkCounts> {
        let now = WorkCounts::read(cluster).await?;
        let operations = operations as f64;
        Ok(WorkCounts {
            message_log_commands: (now.message_log_commands - self.message_log_commands) / operations,
            credential_entries: (now.credential_entries - self.credential_entries) / operations,
        })
    }

    /// Limits the largest increase of a count, in the median run. Each run is a measurement and its baseline.
    pub(crate) fn limit(name: &str, runs: impl Iterator<Item = (WorkCounts, WorkCounts)>) -> Option<Limit> {
        let increases = runs.map(|(now, then)| {
            (now.message_log_commands - then.message_log_commands)
                .max(now.credential_entries - then.credential_entries)
        });
        let median = MedianAndRange::of_any(increases)?.median;
        Some((format!("{name}: additional commands or entries"), median, INCREASE_MAX))
    }
}

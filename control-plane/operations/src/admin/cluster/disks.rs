//! Warns about disks that are nearly full.

use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::cluster::disk_reserve::DiskLevel;
use revoq_state::low_disk::tenant_sizes;
use revoq_state::query;

use super::warnings::format_truncated_list;
use crate::admin::AdminOperations;

/// The number of tenants that the warning names.
const TENANTS_MAX: usize = 3;

impl AdminOperations {
    /// Names tenants, so it is only for administrators of the whole cluster.
    pub(super) async fn disk_warning(&self) -> Result<Option<String>, Error> {
        let mut disks = self.cluster.disks.by_node();
        disks.retain(|_, disk| DiskLevel::of(disk) > DiskLevel::Healthy);
        if disks.is_empty() {
            return Ok(None);
        }
        let reader = self.state.stale_read()?;
        let (nodes, sizes) =
            run_blocking(move || Ok((query::nodes(&reader)?, tenant_sizes(&reader)?))).await?;
        let replicas = nodes.iter().filter_map(|node| {
            Some(format!("{} ({} MiB free)", node.name, disks.get(&node.id.0)?.available >> 20))
        });
        let replicas = format_truncated_list(replicas.collect::<Vec<_>>().iter());
        let tenants = sizes.iter().take(TENANTS_MAX);
        let tenants = tenants.map(|(name, bytes)| format!("{name} (about {} MiB)", bytes >> 20));
        let consequence = if self.cluster.disks.level() >= DiskLevel::Low {
            "changes that add data are refused"
        } else {
            "messages and new devices may soon be refused"
        };
        Ok(Some(format!(
            "disk space is low on {replicas}, so {consequence}: free space or enlarge the disks. The tenants with the \
             most device data are {}, and `revoqctl session queues` lists the largest queues",
            format_truncated_list(tenants)
        )))
    }
}

//! Driver: keeps the mesh addresses in the rows of broker nodes up to date.
//!
//! A broker reports its mesh address on its watch stream, and the leader receives it with each lease renewal.
//! The leader updates rows that differ, and clears the address of a node that is gone.
//!
//! The first address puts [`Feature::Mesh`] in use. While a node does not support that feature, nothing is
//! written, and the leader retries at its next check.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::iter;
use revoq_credentials::{Feature, Operation, query};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The delay between checks while no address changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum delay between checks. Each reads every node row, and a thousand brokers may start at once.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The number of concurrent proposals, which share writes to the log on disk.
const CONCURRENT_PROPOSALS: usize = 16;

/// Runs until `stop`.
pub(crate) async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let work = async {
        loop {
            if let Err(error) = adjust(&cluster).await {
                debug!(%error, "cannot store the mesh addresses of broker nodes; retrying");
            }
            sleep(POLL_INTERVAL_MIN).await;
            tokio::select! {
                () = cluster.fencing.leases.wait_for_address_change() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
    }
}

async fn adjust(cluster: &Cluster) -> Result<(), Error> {
    let due = due(cluster)?;
    if due.is_empty() {
        return Ok(());
    }
    cluster.require_feature(Feature::Mesh).await?;
    let propose = |operation| async move {
        match cluster.propose(ACTOR, operation).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => debug!(%refusal, "the node was already removed"),
            Err(error) => debug!(%error, "cannot store a mesh address; retrying"),
        }
    };
    iter(due).for_each_concurrent(CONCURRENT_PROPOSALS, propose).await;
    Ok(())
}

/// Returns the pending address updates. There are none unless this replica is the leader.
fn due(cluster: &Cluster) -> Result<Vec<Operation>, Error> {
    let addresses = cluster.fencing.leases.addresses();
    let mut addresses = addresses.map_err(|status| Error::Unavailable(status.message().to_owned()))?;
    if addresses.is_empty() {
        return Ok(Vec::new());
    }
    let differing = query::nodes(&cluster.state.stale_read()?)?.into_iter().filter_map(|row| {
        let address = addresses.remove(&row.id).filter(|address| *address != row.address)?;
        Some(Operation::SetNodeAddress { node: row.id, address })
    });
    Ok(differing.collect())
}

//! Driver: fetches missing keys, erases obsolete ones, encrypts those on the disk, and finishes an interrupted rotation.

use std::sync::Arc;
use std::time::Duration;

use revoq_pki::{KeysById, SealingKey};
use revoq_state::cluster::key_rotation::{SealingKeyId, SealingKeys};
use revoq_state::query;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::blocking::run_blocking;
use crate::cluster::Cluster;
use crate::error::Error;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of consecutive failures per warning. A few are normal while a replica catches up.
const FAILURES_PER_WARNING: u64 = 60;

/// Runs until `stop`.
pub(crate) async fn run(cluster: Arc<Cluster>, stop: CancellationToken) {
    let work = async {
        let mut pacer = cluster.state.pacer(POLL_INTERVAL);
        let mut synchronizer = KeyringSynchronizer { cluster, brokers_lack_ticket_keys: false };
        let mut failures = 0_u64;
        loop {
            let result = synchronizer.step().await;
            failures = if result.is_ok() { 0 } else { failures + 1 };
            let is_idle = matches!(result, Ok(false));
            match result {
                Ok(_) => {}
                Err(error) if failures.is_multiple_of(FAILURES_PER_WARNING) => {
                    warn!(%error, "cannot complete the key rotation; retrying");
                }
                Err(error) => debug!(%error, "cannot complete the key rotation; retrying"),
            }
            pacer.wait(is_idle).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

struct KeyringSynchronizer {
    cluster: Arc<Cluster>,
    /// While this replica lacked a key, it omitted the ticket keys from its events and snapshots.
    brokers_lack_ticket_keys: bool,
}

impl KeyringSynchronizer {
    /// Returns whether a rotation is unfinished.
    async fn step(&mut self) -> Result<bool, Error> {
        let cluster = &self.cluster;
        if cluster.is_final() && cluster.state.data.awaits_encryption() {
            let data = cluster.state.data.clone();
            run_blocking(move || data.encrypt_keys()).await?;
        }
        let (keys, applied) = {
            let reader = cluster.state.stale_read()?;
            if query::cluster(&reader)?.is_none() {
                return Ok(false);
            }
            (query::sealing_keys(&reader)?, reader.applied())
        };
        for id in cluster.missing_keys(keys) {
            cluster.store_key(cluster.fetch_key(id).await?).await?;
            info!(%id, "fetched the key-encryption key from another replica");
            self.brokers_lack_ticket_keys = true;
        }
        if cluster.seal.ids().into_iter().any(|id| keys.is_obsolete(id, applied)) {
            cluster.update_keyring(move |held| held.retain(|id, _| !keys.is_obsolete(*id, applied))).await?;
            info!(current = %keys.current, "erased the key-encryption keys that are no longer needed");
        }
        if self.brokers_lack_ticket_keys {
            // The new list must be based on the latest one, or it would bring back dropped keys.
            cluster.state.read().await?;
            cluster.rotate_ticket_keys().await?;
            self.brokers_lack_ticket_keys = false;
        }
        if keys.previous.is_some() && cluster.state.group.leadership().borrow().is_leader {
            cluster.finish_key_rotation().await?;
        }
        Ok(keys.previous.is_some())
    }
}

impl Cluster {
    /// Returns the keys that a state needs and this replica lacks.
    pub fn missing_keys(&self, keys: SealingKeys) -> Vec<SealingKeyId> {
        let held = self.seal.ids();
        keys.needed().filter(|id| !held.contains(id)).collect()
    }

    pub(super) async fn store_key(&self, SealingKey { id, key }: SealingKey) -> Result<(), Error> {
        self.update_keyring(move |held| drop(held.insert(id, key))).await
    }

    async fn update_keyring(&self, change: impl FnOnce(&mut KeysById) + Send + 'static) -> Result<(), Error> {
        let keyring = self.seal.clone();
        let data = self.state.data.clone();
        run_blocking(move || keyring.update(change, |encoded| data.write_keyring(encoded))).await
    }
}

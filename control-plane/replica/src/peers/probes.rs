//! Tells whether another replica responds, before a request depends on it.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_proto::v1::PeerClockRequest;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use super::{CHANNELS_MAX, PeerClients};

/// For this long, the end of a probe also serves later callers, so that many requests cause few probes.
const REUSE_PERIOD: Duration = Duration::from_millis(50);
/// See [`Probe::is_silent`].
const SILENCE: Duration = Duration::from_millis(100);

/// A cheap call to another replica. It holds the time at which it ended.
#[derive(Clone, Default)]
pub(crate) struct Probe(Arc<SetOnce<Instant>>);

/// The latest probe of each address.
#[derive(Default)]
pub(super) struct Probes(Mutex<HashMap<String, Probe>>);

impl Probe {
    /// Waits briefly for a response or an error. A distant replica is silent at first, so a caller must ask again.
    pub(crate) async fn is_silent(&self) -> bool {
        timeout(SILENCE, self.0.wait()).await.is_err()
    }
}

impl PeerClients {
    /// Returns a probe that is open or has just ended.
    pub(crate) fn probe(&self, address: &str) -> Probe {
        let mut probes = self.probes.0.lock();
        let is_current = |probe: &&Probe| probe.0.get().is_none_or(|ended| ended.elapsed() < REUSE_PERIOD);
        if let Some(probe) = probes.get(address).filter(is_current) {
            return probe.clone();
        }
        if probes.len() >= CHANNELS_MAX {
            probes.clear();
        }
        let probe = Probe::default();
        probes.insert(address.to_owned(), probe.clone());
        let ended = Arc::clone(&probe.0);
        let client = self.client(address);
        self.runtime.spawn(async move {
            // After an error, the caller's own request fails at once too.
            _ = async { client?.clock(PeerClockRequest {}).await }.await;
            _ = ended.set(Instant::now());
        });
        probe
    }
}

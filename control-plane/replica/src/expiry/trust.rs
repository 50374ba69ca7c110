//! Driver: derives this replica's trust anchors and its listener's certificate from its own state.
//!
//! This needs no quorum, so replicas reach each other even after all their certificates have expired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::expiry::Validity;
use revoq_credentials::pem;
use revoq_pki::signer::{ClusterAuthority, ListenerIssuer};
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::blocking::run_blocking;
use crate::clock::next_tick;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::peers::ReplicaIdentity;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 24 * 3_600_000;
/// How long a retired issuer stays trusted, so that the other replicas can replace their listeners' certificates.
const RETIREMENT_DELAY: Duration = Duration::from_secs(5);
/// A replica that cannot confirm its state for this long stops presenting the previous authority. That may have
/// been retired, in which case the leader could not connect to tell it.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct TrustUpdater {
    cluster: Arc<Cluster>,
    identity: ReplicaIdentity,
    /// When each issuer was last seen in the state.
    issuers: BTreeMap<Vec<u8>, Instant>,
    /// When the state was last known to be current, or to have no overlap.
    confirmed: Instant,
    /// The generation, the issuer and the day of the listener's separate certificate.
    served: Option<(u32, ListenerIssuer, u64)>,
    stored_root: Vec<u8>,
}

impl TrustUpdater {
    /// Updates `identity` once before it returns.
    pub(super) fn new(cluster: Arc<Cluster>, identity: ReplicaIdentity) -> TrustUpdater {
        let (issuers, served, stored_root) = Default::default();
        let mut updater =
            TrustUpdater { cluster, identity, issuers, confirmed: Instant::now(), served, stored_root };
        updater.update();
        updater
    }

    /// Never returns.
    pub(super) async fn run(mut self) {
        loop {
            next_tick(POLL_INTERVAL).await;
            let Some(authority) = self.update() else { continue };
            if self.stored_root != authority.root() {
                self.store_root(authority.root()).await;
            }
            if authority.renewals().previous.is_none()
                || matches!(timeout(POLL_INTERVAL, self.cluster.state.read()).await, Ok(Ok(_)))
            {
                self.confirmed = Instant::now();
            }
        }
    }

    fn update(&mut self) -> Option<ClusterAuthority> {
        let authority = known_authority(&self.cluster, &self.identity)?;
        self.issuers.retain(|_, seen| seen.elapsed() < RETIREMENT_DELAY);
        self.issuers.extend(authority.issuers().map(|issuer| (issuer.clone(), Instant::now())));
        self.identity.set_issuers(self.issuers.keys().cloned().collect());
        if let Err(error) = self.update_listener(&authority) {
            warn!(%error, "cannot issue a certificate for this replica's listener; retrying");
        }
        Some(authority)
    }

    fn update_listener(&mut self, authority: &ClusterAuthority) -> Result<(), Error> {
        let clock = &self.cluster.state.clock;
        let own = self.identity.chain()?.swap_remove(0);
        let now = clock.now();
        let wall = clock.local().now();
        // Peers verify by their wall clocks, which cluster time follows only once they are connected.
        let latest = now.max(wall);
        let wanted =
            if authority.serving_previous(now).is_some() && self.confirmed.elapsed() < ISOLATION_TIMEOUT {
                Some((ListenerIssuer::Previous, now))
            } else {
                let is_invalid = Validity::of(&own)
                    .is_some_and(|own| own.not_after < latest || now.min(wall) < own.not_before);
                is_invalid.then_some((ListenerIssuer::Current, latest))
            };
        let served = wanted.map(|(by, time)| (authority.renewals().generation(), by, time.0 / DAY_MS));
        if served != self.served {
            let chain = wanted.map(|(by, time)| authority.issue_replica_server(&own, time, by));
            self.identity.set_server_chain(chain.transpose()?);
            self.served = served;
        }
        Ok(())
    }

    async fn store_root(&mut self, root: &[u8]) {
        let data = self.cluster.state.data.clone();
        let text = pem::encode(pem::CERTIFICATE, root);
        match run_blocking(move || data.update_root(&text)).await {
            Ok(()) => self.stored_root = root.to_vec(),
            Err(error) => warn!(%error, "cannot store the cluster's root certificate; retrying"),
        }
    }
}

/// Returns the authority in the local state, unless that state is older than the replica's own certificate. A
/// new replica that replays the log passes through authorities that were retired long ago.
pub(super) fn known_authority(cluster: &Cluster, identity: &ReplicaIdentity) -> Option<ClusterAuthority> {
    let own = identity.current().issuer()?;
    let authority = cluster.authority(&cluster.state.stale_read().ok()?).ok();
    authority.filter(|authority| authority.issuers().any(|issuer| *issuer == own))
}

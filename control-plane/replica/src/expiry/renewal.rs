//! Driver: renews this replica's certificate, for the same key.
//!
//! The fingerprint is committed before the certificate is stored or presented, and the previous certificate
//! stays valid, so a crash at any step only causes another renewal.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::expiry::Validity;
use revoq_credentials::{Fingerprint, Millis, NodeId};
use revoq_pki::signer::{ClusterAuthority, SealedKeySigner};
use revoq_proto::pem;
use revoq_state::certificates::ExpiryCommand;
use revoq_state::{Operation, query};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::blocking::run_blocking;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;
use crate::peers::ReplicaIdentity;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// A lagging replica accepts an unknown certificate only if its own log ends within a minute of the time of
/// issue, so a certificate that took longer to commit must not be used.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A renewal waits while the wall clock and cluster time differ by more than this, in milliseconds.
const SKEW_MAX_MS: u64 = 60_000;

/// Never returns.
pub(super) async fn run(cluster: Arc<Cluster>, identity: ReplicaIdentity) {
    let mut delay = POLL_INTERVAL;
    loop {
        sleep(delay).await;
        delay = match step(&cluster, &identity).await {
            Ok(()) => POLL_INTERVAL,
            Err(error) => {
                warn!(%error, "cannot renew this replica's certificate; retrying");
                (delay * 2).min(RETRY_DELAY_MAX)
            }
        };
    }
}

async fn step(cluster: &Cluster, identity: &ReplicaIdentity) -> Result<(), Error> {
    let chain = identity.chain()?;
    let (leaf, wall) = (validity(&chain[0])?, cluster.state.clock.local().now());
    if !is_valid(leaf, wall) && switch_to_previous(cluster, identity, wall).await? {
        return Ok(());
    }
    let now = cluster.state.clock.verified().filter(|now| now.0.abs_diff(wall.0) <= SKEW_MAX_MS);
    let Some(now) = now.filter(|now| *now >= leaf.renewal_time()) else { return Ok(()) };
    // A certificate cannot outlive the cluster authority.
    if Validity::earliest(&chain[1..]).is_some_and(|issuer| issuer.not_after <= leaf.not_after.max(now)) {
        return Ok(());
    }
    let renewed = timeout(COMMIT_TIMEOUT, issue(cluster, &chain[0], now)).await;
    let renewed = renewed.map_err(|_| Error::Unavailable("the commit timed out".to_owned()))??;
    install(cluster, identity, renewed).await?;
    info!("renewed this replica's certificate");
    Ok(())
}

/// Returns the new chain in PEM, once its fingerprint is committed.
async fn issue(cluster: &Cluster, leaf: &[u8], now: Millis) -> Result<String, Error> {
    let row = query::cluster(&cluster.state.read().await?)?;
    let row = row.ok_or_else(|| Error::Unavailable("the cluster is not initialized".to_owned()))?;
    let chain =
        ClusterAuthority::open(SealedKeySigner::new(cluster.seal.clone()), &row)?.renew_replica(leaf, now)?;
    let command = ExpiryCommand::RenewReplica {
        node: NodeId(cluster.state.group.status().node),
        fingerprint: Fingerprint::of(&chain[0]),
        not_after: validity(&chain[0])?.not_after,
    };
    cluster.propose(ACTOR, Operation::Expiry(command)).await??;
    Ok(pem::encode_certificates(&chain))
}

/// Returns to the previous certificate if that one is valid at `wall`. If most clocks were years ahead and are
/// then corrected, no peer accepts the certificate that was issued meanwhile, so no renewal could commit.
async fn switch_to_previous(
    cluster: &Cluster,
    identity: &ReplicaIdentity,
    wall: Millis,
) -> Result<bool, Error> {
    let Some(previous) = cluster.state.data.previous_certificate()? else { return Ok(false) };
    let chain = pem::decode_all("the previous certificate", pem::CERTIFICATE, &previous)?;
    if !is_valid(validity(&chain[0])?, wall) {
        return Ok(false);
    }
    install(cluster, identity, previous).await?;
    warn!("this replica's certificate is not valid now, so it uses the previous one; check the clocks");
    Ok(true)
}

async fn install(cluster: &Cluster, identity: &ReplicaIdentity, chain_pem: String) -> Result<(), Error> {
    let (data, identity) = (cluster.state.data.clone(), identity.clone());
    run_blocking(move || data.replace_certificate(&chain_pem).map(|()| identity.replace_chain(chain_pem)))
        .await
}

fn is_valid(validity: Validity, time: Millis) -> bool {
    (validity.not_before..=validity.not_after).contains(&time)
}

fn validity(der: &[u8]) -> Result<Validity, Error> {
    Validity::of(der).ok_or_else(|| Error::corrupt("the replica's certificate", "it is malformed"))
}

//! Driver: renews this replica's certificate, for the same key, and takes its steps in an overlap.
//!
//! The fingerprint is committed before the certificate is stored or presented, and the previous certificate
//! stays valid, so a crash at any step only causes another renewal.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::expiry::Validity;
use revoq_credentials::{Fingerprint, Millis, NodeId, NodeKind, pem};
use revoq_limits::Backoff;
use revoq_pki::signer::ClusterAuthority;
use revoq_state::certificates::ExpiryCommand;
use revoq_state::cluster::authority::AuthorityStep;
use revoq_state::{Operation, query};
use tokio::time::timeout;
use tracing::{info, warn};

use super::trust::known_authority;
use crate::blocking::run_blocking;
use crate::clock::next_tick;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;
use crate::peers::ReplicaIdentity;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));
/// A lagging replica accepts an unknown certificate only if its own log ends within a minute of the time of
/// issue, so a certificate that took longer to commit must not be used.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A renewal waits while the wall clock and cluster time differ by more than this, in milliseconds.
const SKEW_MAX_MS: u64 = 60_000;

/// Never returns.
pub(super) async fn run(cluster: Arc<Cluster>, identity: ReplicaIdentity) {
    let mut backoff = BACKOFF;
    let mut delay = POLL_INTERVAL;
    loop {
        next_tick(delay).await;
        delay = match step(&cluster, &identity).await {
            Ok(()) => {
                backoff.reset();
                POLL_INTERVAL
            }
            Err(error) => {
                warn!(%error, "cannot renew this replica's certificate; retrying");
                backoff.fail(rand::random())
            }
        };
    }
}

async fn step(cluster: &Cluster, identity: &ReplicaIdentity) -> Result<(), Error> {
    let chain = identity.chain()?;
    let leaf = validity(&chain[0])?;
    let wall = cluster.state.clock.local().now();
    if !is_valid(leaf, wall) && switch_to_previous(cluster, identity, wall).await? {
        return Ok(());
    }
    let now = cluster.state.clock.verified().filter(|now| now.0.abs_diff(wall.0) <= SKEW_MAX_MS);
    let (Some(now), Some(authority)) = (now, known_authority(cluster, identity)) else { return Ok(()) };
    if now < leaf.renewal_time() && chain.get(1).is_some_and(|issuer| issuer == authority.issuing()) {
        return advance_overlap(cluster, &authority, now).await;
    }
    let renewed = timeout(COMMIT_TIMEOUT, issue(cluster, &chain[0], now)).await;
    let renewed = renewed.map_err(|_| Error::Unavailable("the commit timed out".to_owned()))??;
    install(cluster, identity, renewed).await?;
    info!("renewed this replica's certificate");
    Ok(())
}

/// Confirms that this replica has moved to the new authority, and retires the previous one once it has expired.
async fn advance_overlap(cluster: &Cluster, authority: &ClusterAuthority, now: Millis) -> Result<(), Error> {
    let Some(previous) = authority.previous_validity() else { return Ok(()) };
    let node = NodeId(cluster.state.group.status().node);
    let generation = authority.renewals().generation();
    let (mut replicas, _) = query::previous_authority_users(&cluster.state.stale_read()?, now)?;
    replicas.retain(|pending| pending.kind == NodeKind::Replica);
    let step = if replicas.iter().any(|pending| pending.id == node) {
        AuthorityStep::Confirm { node, generation }
    } else if replicas.is_empty() && previous.not_after < now {
        AuthorityStep::Retire { generation, force: true }
    } else {
        return Ok(());
    };
    cluster.propose(ACTOR, Operation::ClusterAuthority(step)).await??;
    Ok(())
}

/// Returns the new chain in PEM, once its fingerprint is committed.
async fn issue(cluster: &Cluster, leaf: &[u8], now: Millis) -> Result<String, Error> {
    let authority = cluster.authority(&cluster.state.read().await?)?;
    let chain = authority.renew_node(NodeKind::Replica, leaf, now)?;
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
    let has_same_issuer =
        chain.get(1).is_some_and(|issuer| identity.chain().is_ok_and(|own| own.get(1) == Some(issuer)));
    if !has_same_issuer || !is_valid(validity(&chain[0])?, wall) {
        return Ok(false);
    }
    install(cluster, identity, previous).await?;
    warn!("this replica's certificate is not valid now, so it uses the previous one; check the clocks");
    Ok(true)
}

async fn install(cluster: &Cluster, identity: &ReplicaIdentity, chain_pem: String) -> Result<(), Error> {
    let data = cluster.state.data.clone();
    let identity = identity.clone();
    run_blocking(move || data.replace_certificate(&chain_pem).map(|()| identity.replace_chain(chain_pem)))
        .await
}

fn is_valid(validity: Validity, time: Millis) -> bool {
    (validity.not_before..=validity.not_after).contains(&time)
}

fn validity(der: &[u8]) -> Result<Validity, Error> {
    Validity::of(der).ok_or_else(|| Error::corrupt("the replica's certificate", "it is malformed"))
}

//! An import survives the loss of the leader.

use anyhow::{Context, Result, ensure};
use rcgen::RevocationReason::Unspecified;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{ClusterAccess, FleetConfig, InProcessTestCluster, ProcessFleet, is_long};
use serde_json::json;

use super::server::FileServer;
use super::{TIMEOUT, connect, ctl, session, trust, wait_for_source, write};
use crate::revoqctl::fails;

fn entries() -> u64 {
    if is_long() { 1_000_000 } else { 100_000 }
}

fn large_crl(root: &ExternalAuthority) -> Result<Vec<u8>> {
    root.crl(2, (1..=entries()).map(|serial| (serial, Unspecified)))
}

async fn check_complete(cluster: &ClusterAccess, root: &ExternalAuthority) -> Result<()> {
    wait_for_source(cluster, |source| source["entries"] == entries() && source["problems"] == json!([]))
        .await?;
    session(cluster, &root.leaf("unlisted", entries() + 1)?).await?;
    for serial in (1..=10).map(|tenths| tenths * entries() / 10) {
        ensure!(connect(cluster, &root.leaf("listed", serial)?).await?.is_none(), "{serial}");
    }
    Ok(())
}

/// Known certificates are imported first, so their cut marks the start of the import.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_completes_after_the_leader_is_killed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(3, 1) }).await?;
    let root = ExternalAuthority::root("Plant")?;
    trust(&fleet, "plant", &root.pem()).await?;
    write(&fleet, "ca.crl", large_crl(&root)?)?;
    let client = session(&fleet, &root.leaf("pump", 7)?).await?;
    let leader = fleet.leader().await?;
    let kill = async {
        client.ended().await?;
        fleet.replica_process(leader).kill().await
    };
    let (done, ()) = tokio::try_join!(ctl(&fleet, "crl import plant ca.crl --wait --timeout 60s"), kill)?;
    ensure!(done["entries"] == entries() && done["fence"]["effective"] == true, "{done}");
    check_complete(&fleet, &root).await?;
    fleet.start_replica(leader).await?;
    fleet.wait_for_agreement(TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_loses_the_quorum_has_an_unknown_outcome() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(3, 1) }).await?;
    let root = ExternalAuthority::root("Plant")?;
    trust(&fleet, "plant", &root.pem()).await?;
    write(&fleet, "ca.crl", large_crl(&root)?)?;
    let client = session(&fleet, &root.leaf("pump", 7)?).await?;
    let leader = fleet.leader().await?;
    let kill = async {
        client.ended().await?;
        let [first, second] = [1, 2].map(|offset| fleet.replica_process((leader + offset) % 3));
        tokio::try_join!(first.kill(), second.kill())
    };
    let import = format!("--context {} crl import plant ca.crl --timeout 2s", fleet.data(leader).display());
    tokio::try_join!(fails(&fleet, &import, "the import was interrupted"), kill).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_takes_over_polling_and_the_import() -> Result<()> {
    let mut lab = InProcessTestCluster::start(3, 1).await?;
    let root = ExternalAuthority::root("Plant")?;
    trust(&lab, "plant", &root.pem()).await?;
    let server = FileServer::start(&root.crl(1, [])?).await?;
    let large = large_crl(&root)?;
    ctl(&lab, "setting set outbound_allow 127.0.0.1").await?;
    ctl(&lab, &format!("crl follow plant {} --interval 1s", server.url)).await?;
    let client = session(&lab, &root.leaf("pump", 7)?).await?;
    let status = lab.status(0).await?;
    let leader = status.nodes.iter().position(|node| node.node == status.leader).context("a leader")?;
    server.publish(&large);
    client.ended().await?;
    lab.cluster.stop_replica(leader).await;
    check_complete(&lab, &root).await?;
    server.publish(&root.crl(3, [])?);
    wait_for_source(&lab, |source| source["number"] == "3").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

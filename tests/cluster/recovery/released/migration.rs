//! Upgrades in which every process is stopped, and the safeguards of the migration to format 4.

use revoq_tests::released::{FIFTH, FIRST, SECOND, SEVENTH, SIXTH, THIRD};
use serde_json::Value;

use super::*;
use crate::revoqctl::json;

/// Commands that every release has.
const CHANGES: [&str; 11] = [
    "tenant create acme",
    "authority create plant --tenant acme",
    "certificate issue valve --authority plant --tenant acme",
    "authority revoke plant --tenant acme --yes",
    "authority trust partner --certificate partner.pem",
    "certificate register gateway gateway.pem",
    "device delete gateway --yes",
    "administrator issue olga --role operator",
    "device suspend honest",
    "device reactivate honest",
    "device revoke stolen --reason keyCompromise --yes --wait",
];

async fn start_current_broker(fleet: &ProcessFleet) -> Result<()> {
    fleet.broker_process(0).replace_binary(binary("revoq-broker")?).await;
    fleet.start_broker(0).await?;
    fleet.wait_ready().await
}

/// A replica that shuts down keeps the rows and the digest that the release wrote, and a killed one applies its log
/// again. The digest is a hash chain over all writes, so they agree later only if they agree on those entries.
async fn reapply_log(commit: &str) -> Result<()> {
    let release = UnpackedRelease::find(commit)?;
    let fleet = &start(&release, FleetConfig { settings: Vec::new(), ..FleetConfig::sized(3, 1) }).await?;
    let released = async |line: &str| release.revoqctl_ok(fleet, &Vec::from_iter(line.split(' '))).await;
    let audit = async || {
        let log: Value = serde_json::from_str(&released("audit list --all --output json").await?)?;
        let entries = log["items"].as_array().context("no entries")?.iter();
        entries.map(|entry| entry.get("hash").cloned().context("no hash")).collect::<Result<Vec<_>>>()
    };
    let honest = fleet.issue("honest").await?;
    let stolen = fleet.issue("stolen").await?;
    let partner = ExternalAuthority::root("partner")?;
    write(fleet, "partner.pem", partner.pem())?;
    write_leaf(fleet, "gateway.pem", &partner.leaf("gateway", 1)?)?;
    for line in CHANGES {
        released(line).await?;
    }
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    let before = audit().await?;
    fleet.wait_for_agreement(TIMEOUT).await?;
    ensure!(fleet.replica_process(2).terminate(TIMEOUT).await?.success());
    for n in [0, 1] {
        fleet.replica_process(n).kill().await?;
    }

    for n in 0..3 {
        fleet.replica_process(n).replace_binary(binary("revoq-control")?).await;
        fleet.start_replica(n).await?;
    }
    fleet.wait_ready().await?;
    start_current_broker(fleet).await?;
    fleet.wait_for_agreement(TIMEOUT).await?;
    ensure!(fleet.running_replicas().await?.len() == 3, "a replica has exited");
    let after = audit().await?;
    ensure!(before.iter().all(|hash| after.contains(hash)), "the audit chain has changed");
    session(fleet, &honest.leaf).await?;
    ensure!(!is_accepted(fleet, &stolen.leaf).await?, "the revocation is lost");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_a_killed_replica_of_each_release_results_in_the_same_digest() -> Result<()> {
    for commit in [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH] {
        reapply_log(commit).await.context(commit)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_or_an_older_replica_prevents_the_migration() -> Result<()> {
    let cases = [(1, vec![HOLD], HOLD.0), (3, vec![], "runs an earlier release")];
    for (commit, (replicas, variables, cause)) in
        [THIRD, SIXTH].into_iter().flat_map(|commit| cases.clone().map(|case| (commit, case)))
    {
        let release = UnpackedRelease::find(commit)?;
        let fleet = &start(&release, patient(FleetConfig::sized(replicas, 1))).await?;
        let device = fleet.issue("meter").await?;
        let replica = fleet.replica_process(0);
        replica.terminate(TIMEOUT).await?;
        replica.replace_binary(binary("revoq-control")?).await;
        fleet.start_replica_with(0, &variables).await?;
        let code = replica.wait_for_exit(TIMEOUT).await?.code();
        ensure!(code == Some(2) && replica.log().contains(cause), "exit code {code:?}: {}", replica.log());

        replica.replace_binary(release.path("revoq-control")).await;
        fleet.start_replica(0).await?;
        fleet.wait_ready().await?;
        session(fleet, &device.leaf).await?;
        release.revoqctl_ok(fleet, &["device", "suspend", "meter", "--wait"]).await?;
        fleet.wait_for_agreement(TIMEOUT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_broker_node_gets_no_lease() -> Result<()> {
    let fleet = &start(&UnpackedRelease::find(THIRD)?, FleetConfig::sized(1, 1)).await?;
    let device = fleet.issue("meter").await?;
    let live = session(fleet, &device.leaf).await?;
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fleet.replica_process(0).replace_binary(binary("revoq-control")?).await;
    fleet.start_replica(0).await?;
    until("the migrated cluster refuses the broker node", TIMEOUT, || async {
        let is_refused = fleet.broker_process(0).log().contains("which the cluster uses");
        Ok((is_refused && fleet.replica_ready(0).await).then_some(()))
    })
    .await?;
    live.ended().await?;
    ensure!(fleet.connect(0, &device, "meter").await.is_err(), "the broker node still accepts clients");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_pruned_its_audit_log_confirms_a_revocation() -> Result<()> {
    let fleet = &start(&UnpackedRelease::find(THIRD)?, patient(single_replica_plan())).await?;
    let device = fleet.issue("meter").await?;
    let clock = FakeClock::new(fleet, 0)?;
    clock.restart(fleet, 0).await?;
    clock.set(150)?;
    until("the audit log is pruned", TIMEOUT, || async {
        succeed(fleet, "cluster accept-clock").await?;
        Ok(json(fleet, "audit prune archive --older-than 2m").await?["pruned"]
            .as_u64()
            .filter(|count| *count > 0))
    })
    .await?;
    // A broker node that stops first can record its exit.
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    fleet.replica_process(0).replace_binary(binary("revoq-control")?).await;
    clock.restart(fleet, 0).await?;
    start_current_broker(fleet).await?;
    let live = session(fleet, &device.leaf).await?;
    succeed(fleet, "device revoke meter --yes --wait").await?;
    live.ended().await.map(drop)
}

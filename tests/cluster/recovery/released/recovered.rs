//! A cluster that release 0.4.0 has recovered keeps its digest and its rejections through an upgrade.

use super::*;
use crate::backup::NO_UNKNOWN_BROKERS;
use crate::backup::epochs::restore_without_log;
use crate::revoqctl::revision_of;

const DENIAL: &str = "device revoke old-named --yes";

/// Commits a denial, whose fence release 0.4.0 may withhold.
async fn deny(fleet: &ProcessFleet, line: &str) -> Result<()> {
    let done = run(fleet, line).await?;
    ensure!(done.code == 0 || done.err.contains("is committed"), "{line}: {done:?}");
    Ok(())
}

/// Issues a certificate while all clocks are ahead, so that a denial by time misses it.
async fn miss_a_date(fleet: &ProcessFleet) -> Result<()> {
    let clock = FakeClock::new(fleet, 0)?;
    for n in 0..fleet.replicas() {
        clock.restart(fleet, n).await?;
    }
    for (seconds, device) in [(1_800, "misdated"), (0, "timely")] {
        clock.set_cluster_time(fleet, seconds).await?;
        fleet.issue(device).await?;
    }
    fails(fleet, "certificate revoke --authority factory --issued-before now --yes", "cluster time was ahead")
        .await
}

/// Restores the cluster, and writes each kind of row that only format 4 adds. Returns two trusted CAs.
async fn recover(fleet: &ProcessFleet) -> Result<[ExternalAuthority; 2]> {
    let plant = trust(fleet, "plant", "--device-name old-${cn} --label unit=${cn}").await?;
    succeed(fleet, "cluster backup state.backup").await?;
    restore_without_log(fleet).await?;
    fleet.wait_ready().await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    // An unconfirmed rule, a past rule, and aliases with their update.
    session(fleet, &plant.leaf("pump", 1)?).await?;
    succeed(fleet, "authority registration plant on-first-use --device-name ${cn} --label other=${cn}")
        .await?;
    miss_a_date(fleet).await?;
    ensure!(fleet.replica_metric(0, "revoq_control_registration_aliases").await? > 0.0, "there is no alias");
    succeed_all(
        fleet,
        &[
            "device create old-named",
            &format!("{DENIAL} --no-wait"),
            "certificate revoke --label unit=labelled --yes --no-wait",
        ],
    )
    .await?;
    // An unknown issuer, and a path that is extended later.
    let hall = plant.intermediate("hall")?;
    fleet.register("gateway", &hall.leaf("gateway", 1)?.chain[0]).await?;
    write(fleet, "hall.pem", hall.pem())?;
    succeed(fleet, "authority trust hall --certificate hall.pem").await?;
    // An authority whose issuers need a confirmation.
    let second = trust(fleet, "second", "").await?;
    session(fleet, &second.leaf("valve", 1)?).await?;
    fails(fleet, "device suspend gateway", "confirm-issuers").await?;
    Ok([plant, second])
}

/// Checks first use, a denial, the rejections that only the past rule causes, and the replicas' digests. Each call
/// uses new certificates, because broker nodes cache rejections.
async fn check(fleet: &ProcessFleet, authorities: &[ExternalAuthority], serial: &mut u64) -> Result<()> {
    for authority in authorities {
        *serial += 3;
        let live = session(fleet, &authority.leaf(&format!("meter-{serial}"), *serial)?).await?;
        deny(fleet, &format!("device revoke meter-{serial} --yes")).await?;
        live.ended().await?;
        for (name, serial) in [("named", *serial + 1), ("labelled", *serial + 2)] {
            ensure!(
                !is_accepted(fleet, &authority.leaf(name, serial)?).await?,
                "{name} {serial} is accepted"
            );
        }
    }
    fleet.wait_for_agreement(TIMEOUT).await?;
    ensure!(fleet.running_replicas().await?.len() == fleet.replicas(), "a replica has exited");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_cluster_rejects_the_same_certificates_before_and_after_its_upgrade() -> Result<()> {
    let config = FleetConfig { has_static_peers: true, ..FleetConfig::default() };
    let fleet = &start(&UnpackedRelease::find(FOURTH)?, patient(config)).await?;
    let authorities = &recover(fleet).await?;
    let serial = &mut 1;
    check(fleet, authorities, serial).await?;
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    // These apply their logs again, and must reach the digest of the replica that shuts down.
    for n in [0, 1] {
        fleet.replica_process(n).kill().await?;
    }
    fleet.upgrade_all().await?;
    fleet.wait_feature("format-5").await?;
    check(fleet, authorities, serial).await?;

    let earlier = revision_of(fleet, "revoke", "device default/old-named").await?;
    fails(fleet, &format!("cluster fence {earlier}"), "repeat the denial").await?;
    let repeated = run(fleet, &format!("{DENIAL} --wait --output json")).await?;
    let result: serde_json::Value = serde_json::from_str(&repeated.out).unwrap_or_default();
    ensure!(result["fence"]["effective"] == true, "{repeated:?}");
    succeed(fleet, "authority confirm-issuers second").await?;
    session(fleet, &authorities[1].leaf("named", 2)?).await.map(drop)
}

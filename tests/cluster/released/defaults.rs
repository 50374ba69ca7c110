//! An upgrade stores the earlier defaults that a cluster relies on, and disconnects nobody.

use anyhow::{Context, Result, ensure};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::released::SEVENTH;
use revoq_tests::{FleetConfig, ProcessFleet, UnpackedRelease, until};

use super::{FINALIZE, HOLD, TIMEOUT, current, start_released};
use crate::revoqctl::{json, stdout, succeed};
use crate::safe_defaults::admits_anonymous;
use crate::safe_defaults::disk::is_encrypted;

async fn kept(fleet: &ProcessFleet) -> Result<Vec<String>> {
    let status = json(fleet, "cluster status").await?;
    let warnings = status["warnings"].as_array().context("no warnings")?.iter().filter_map(|it| it.as_str());
    Ok(warnings.filter(|it| it.starts_with("the upgrade has")).map(String::from).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_defaults_that_a_cluster_relies_on_are_listed_until_an_operator_chooses() -> Result<()> {
    let release = UnpackedRelease::find(SEVENTH)?;
    let config = FleetConfig { has_static_peers: true, replica_environment: vec![HOLD], ..current(1) };
    let fleet = start_released(&release, config).await?;
    let vendor = ExternalAuthority::root("Vendor")?;
    std::fs::write(fleet.directory().join("ca.pem"), vendor.pem())?;
    std::fs::write(fleet.directory().join("odd.policy"), "allow connect\ndeny subscribe secret/*")?;
    for line in [
        "tenant create unused",
        "tenant create strict",
        "policy apply odd odd.policy --all --tenant strict",
        "setting set client_certificate optional",
        "authority trust vendor --certificate ca.pem --registration on-first-use",
    ] {
        release.revoqctl_ok(&fleet, &line.split(' ').collect::<Vec<_>>()).await?;
    }
    let chips = [vendor.leaf("chip", 1)?, vendor.leaf("chip", 2)?];
    let connect = async |index: usize| {
        until("a chip connects", TIMEOUT, || fleet.connect_leaf(0, &chips[index], "chip")).await
    };
    let pump = fleet.issue("pump").await?;
    connect(0).await?;

    fleet.upgrade_all().await?;
    ensure!(!is_encrypted(fleet.data(0))?, "the previous release must be able to return");
    let mut client = fleet.connect(0, &pump, "pump").await?;
    client.subscribe("#").await?;
    succeed(&fleet, FINALIZE).await?;
    fleet.set("cut_deadline", "3s").await?;
    client.publish("anything", "still open").await?;
    ensure!(client.next_message().await?.payload == "still open");
    ensure!(admits_anonymous(&fleet).await?);
    connect(1).await?;
    until("the keys are encrypted", TIMEOUT, || async { Ok(is_encrypted(fleet.data(0))?.then_some(())) })
        .await?;
    ensure!(stdout(&fleet, "policy show odd --tenant strict").await?.contains("secret/* # literal"));
    ensure!(!stdout(&fleet, "policy list --tenant strict").await?.contains("allow-all"));

    // Any tenant may have anonymous clients through a listener, so even the unused one stays open.
    let choices = [
        "setting set anonymous allow",
        "policy attach allow-all --all --tenant unused",
        "authority registration vendor on-first-use --tenant default --several-keys=false",
        "policy apply own-topics --wait",
    ];
    for (done, line) in choices.into_iter().enumerate() {
        let listed = kept(&fleet).await?;
        ensure!(listed.len() == choices.len() - done, "before {line}: {listed:#?}");
        ensure!(
            listed.concat().contains(line.trim_end_matches(" --wait")),
            "{line} is not suggested: {listed:#?}"
        );
        succeed(&fleet, line).await?;
    }
    ensure!(kept(&fleet).await?.is_empty());
    let mut client = fleet.connect(0, &pump, "again").await?;
    ensure!(client.subscribe("#").await.is_err(), "the documented step must isolate the tenant");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_new_defaults_apply_where_nothing_relies_on_the_earlier_ones() -> Result<()> {
    let fleet = start_released(&UnpackedRelease::find(SEVENTH)?, current(1)).await?;
    fleet.upgrade_all().await?;
    succeed(&fleet, FINALIZE).await?;
    until("the tenant has its initial policies", TIMEOUT, || async {
        Ok(stdout(&fleet, "policy list").await?.contains("own-topics").then_some(()))
    })
    .await?;
    succeed(&fleet, "setting set client_certificate optional --wait").await?;
    ensure!(!admits_anonymous(&fleet).await? && kept(&fleet).await?.is_empty());
    Ok(())
}

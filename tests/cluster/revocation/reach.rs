//! A denial reaches what its command describes, and destroys nothing else.

use anyhow::{Result, ensure};
use rcgen::RevocationReason::KeyCompromise;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{InProcessTestCluster, packets};

use super::*;
use crate::revoqctl::{fails, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compromised_key_is_denied_in_every_certificate_of_its_tenant() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let maker = ExternalAuthority::root("Maker")?;
    let first = maker.leaf("pump", 1)?;
    let [second, third, foreign] = [2, 3, 4].map(|serial| maker.leaf_for(&first, "pump", serial));
    let [second, third, foreign] = [second?, third?, foreign?];
    lab.create_open_tenant("acme").await?;
    write(&lab, "foreign", &[&foreign.chain[0]])?;
    succeed(&lab, "--tenant acme certificate register pump foreign.pem").await?;
    for leaf in [&second, &first] {
        register(&lab, "pump", &[&leaf.chain[0]]).await?;
    }
    let client = session(&lab, &second).await?;
    let done = json(&lab, "certificate revoke pump.pem --reason key-compromise").await?;
    ensure!(done["credentials"] == 2 && done["fence"]["nodes"][0]["sessions_cut"] == 1, "{done}");
    client.ended().await?;
    ensure!(is_rejected(&lab, &second).await?);
    write(&lab, "third", &[&third.chain[0]])?;
    fails(&lab, "certificate register pump third.pem", "key").await?;
    session(&lab, &foreign).await?.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cutoff_applies_to_chips_that_have_never_connected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let vendor = ExternalAuthority::root("Vendor")?;
    trust(&lab, "vendor", &vendor, " --registration on-first-use").await?;
    let chip =
        |name, year| vendor.leaf_with(name, |params| params.not_before = rcgen::date_time_ymd(year, 1, 1));
    succeed(&lab, "certificate revoke --authority vendor --issued-before 2021-01-01").await?;
    let suspension = json(&lab, "certificate suspend --authority vendor --issued-before 2023-01-01").await?;
    let lab = lab.restart().await?;
    let [old, held, new] = [chip("old", 2020)?, chip("held", 2022)?, chip("new", 2024)?];
    session(&lab, &new).await?;
    ensure!(is_rejected(&lab, &old).await? && is_rejected(&lab, &held).await?);
    ensure!(succeed(&lab, "session refused").await?.out.contains("was issued before 2021-01-01"));
    succeed(&lab, &format!("certificate reactivate --undo {} --wait", suspension["revision"])).await?;
    revoq_tests::until("the chip is accepted", TIMEOUT, || connect(&lab, &held)).await?;
    ensure!(is_rejected(&lab, &old).await?);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_revocation_of_a_root_fails_and_names_an_unknown_intermediate() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let root = ExternalAuthority::root("Root")?;
    let line = root.intermediate("Line")?;
    let leaf = with_issuer(line.leaf("pump", 1)?, &line);
    trust(&lab, "root", &root, "").await?;
    register(&lab, "pump", &[&leaf.chain[0]]).await?;
    let client = session(&lab, &leaf).await?;
    for line in ["authority revoke root --dry-run", "authority revoke root", "authority revoke root"] {
        fails(&lab, line, "`CN=Line`").await?;
    }
    trust(&lab, "line", &line, "").await?;
    client.ended().await?;
    fails(&lab, "authority revoke root", "already").await?;
    ensure!(is_rejected(&lab, &leaf).await?);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compromised_certificate_cannot_move_and_a_crl_names_other_tenants() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Factory")?;
    let [stolen, moved] = [factory.leaf("stolen", 1)?, factory.leaf("moved", 2)?];
    trust(&lab, "maker", &factory, "").await?;
    lab.create_open_tenant("acme").await?;
    register(&lab, "stolen", &[&stolen.chain[0]]).await?;
    succeed(&lab, "device revoke stolen --reason key-compromise").await?;
    succeed(&lab, "device delete stolen").await?;
    fails(&lab, "--tenant acme certificate register stolen stolen.pem", "compromised").await?;
    ensure!(is_rejected(&lab, &stolen).await?);

    write(&lab, "moved", &[&moved.chain[0]])?;
    succeed(&lab, "--tenant acme certificate register moved moved.pem").await?;
    let mut client = session(&lab, &moved).await?;
    std::fs::write(lab.directory().join("factory.crl"), factory.crl(1, [(2, KeyCompromise)])?)?;
    succeed(&lab, "--tenant default administrator issue ann --role administrator --out ann.toml").await?;
    let own = succeed(&lab, "--context ann.toml crl import maker factory.crl").await?;
    ensure!(!own.err.contains("acme"), "{own:?}");
    let whole = succeed(&lab, "crl import maker factory.crl").await?;
    ensure!(whole.err.contains("acme"), "{whole:?}");
    client.ping().await?;
    succeed(&lab, "--tenant acme crl import maker factory.crl --issuer maker.pem").await?;
    client.ended().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_command_never_destroys_the_owner() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let mut client = lab.connect(0, &lab.issue("pump").await?, "pump").await?;
    for (line, other) in [
        ("revoke --authority factory", "authority revoke factory"),
        ("revoke --tenant-all", "tenant revoke default"),
        ("delete --device pump", "device delete 'pump'"),
        ("delete --authority factory", "authority delete factory"),
        ("delete --tenant-all", "tenant delete default"),
        ("revoke --device pump --reason certificate-hold", "`suspend`"),
        ("revoke --issued-before now --reason certificate-hold", "`suspend`"),
    ] {
        fails(&lab, &format!("certificate {line} --yes"), other).await?;
    }
    client.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_must_confirm_the_loss_of_queued_messages() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("sessions", "replicated").await?;
    lab.set("message_access", "allow").await?;
    lab.set("outbound_allow", "127.0.0.1").await?;
    // It never responds.
    let receiver = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    for name in ["full", "empty"] {
        succeed(
            &lab,
            &format!("webhook create {name} --filter {name}/# --url http://{}/", receiver.local_addr()?),
        )
        .await?;
    }
    let pump = lab.issue("pump").await?;
    let mut away = lab.connect_retrying(0, &pump.leaf, packets::persistent("away", 600)?, TIMEOUT).await?;
    away.subscribe("full/#").await?;
    drop(away);
    lab.set("will_on_cut", "false").await?;
    let mut publisher = lab.connect(0, &pump, "publisher").await?;
    publisher.publish_acknowledged("full/a", "1").await?;
    for line in ["webhook delete full", "topic-map set full/# devices/${device}/#"] {
        fails(&lab, line, "--yes").await?;
        succeed(&lab, &format!("{line} --yes")).await?;
    }
    succeed(&lab, "webhook delete empty").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_suspension_is_undone_at_once() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    succeed(&lab, "device create pump --label site=north").await?;
    let pump = lab.issue("pump").await?;
    for selection in
        ["device suspend pump", "device suspend --label site=north", "certificate suspend --label site=north"]
    {
        for undone in 0..2 {
            let mut revisions = Vec::new();
            for _ in 0..2 {
                let done = run(&lab, &format!("{selection} -o json")).await?;
                revisions.push(serde_json::from_str::<serde_json::Value>(&done.out)?["revision"].clone());
            }
            ensure!(is_rejected(&lab, &pump.leaf).await?);
            succeed(&lab, &format!("device reactivate --undo {} --wait", revisions[undone])).await?;
            ensure!(!is_rejected(&lab, &pump.leaf).await?, "{selection}: {revisions:?}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

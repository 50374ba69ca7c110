//! Devices of an external authority that are registered when they first connect.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, date_time_ymd};
use revoq_credentials::Fingerprint;
use revoq_mqtt::{ReasonCode, Version};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{ConnectRejection, InProcessTestCluster, LeafCertificate, MqttTestClient, until};

use crate::revoqctl::{fails, json, succeed};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn connect(
    lab: &InProcessTestCluster,
    broker: usize,
    leaf: &LeafCertificate,
    client_id: &str,
) -> Result<Result<MqttTestClient, ConnectRejection>> {
    MqttTestClient::connect(lab.broker(broker), lab.tls(Some(leaf))?, Version::V5, client_id).await
}

/// Retries until the client is accepted, because a broker node may receive a new rule slightly later.
pub(crate) async fn connect_until_accepted(
    lab: &InProcessTestCluster,
    broker: usize,
    leaf: &LeafCertificate,
    client_id: &str,
) -> Result<MqttTestClient> {
    until("accepted", TIMEOUT, async || Ok(connect(lab, broker, leaf, client_id).await?.ok())).await
}

pub(crate) async fn trust(
    lab: &InProcessTestCluster,
    name: &str,
    authority: &ExternalAuthority,
    options: &[&str],
) -> Result<()> {
    let file = format!("{name}-ca.pem");
    std::fs::write(lab.directory().join(&file), authority.pem())?;
    lab.revoqctl_ok(&[&["authority", "trust", name, "--certificate", &file], options].concat())
        .await
        .map(drop)
}

/// Checks that the client is rejected, and returns the cause that `session refused` reports.
pub(crate) async fn cause(
    lab: &InProcessTestCluster,
    leaf: &LeafCertificate,
    client_id: &str,
) -> Result<String> {
    match connect(lab, 0, leaf, client_id).await? {
        Err(ConnectRejection::ConnAck(ReasonCode::NotAuthorized)) => {}
        Err(other) => anyhow::bail!("{client_id}: {other:?}"),
        Ok(_) => anyhow::bail!("{client_id} was accepted"),
    }
    let refused = lab.revoqctl_json(&["session", "refused"]).await?;
    let items = refused["items"].as_array().context("a list")?;
    let mine = items.iter().find(|item| item["client_id"] == client_id).context("no such refusal")?;
    Ok(mine["cause"].as_str().context("the cause is a string")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_are_registered_on_first_use() -> Result<()> {
    let mut lab = InProcessTestCluster::start(1, 2).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    let line = factory.intermediate("Line 7")?;
    let options = [
        "--registration",
        "on-first-use",
        "--device-name",
        "Pumpe ${cn}",
        "--label",
        "site=${dn.L}",
        "--several-keys",
    ];
    trust(&lab, "pumps", &factory, &options).await?;

    // A device's first certificate is presented to two broker nodes at once. Its second certificate is added
    // to the same device. A third client sends an intermediate with its certificate.
    let north = |params: &mut CertificateParams| {
        params.distinguished_name.push(DnType::LocalityName, "north");
    };
    let first = factory.leaf_with("7", north)?;
    let second = factory.leaf("7", 2)?;
    let below = line.leaf("8", 1)?;
    let whole = LeafCertificate { chain: [below.chain, line.chain.clone()].concat(), key: below.key };
    let (here, there) = tokio::join!(
        connect_until_accepted(&lab, 0, &first, "here"),
        connect_until_accepted(&lab, 1, &first, "there")
    );
    let mut here = here?;
    let mut there = there?;
    here.ping().await?;
    there.ping().await?;
    connect_until_accepted(&lab, 0, &second, "second").await?.ping().await?;
    connect_until_accepted(&lab, 1, &whole, "whole").await?.ping().await?;
    let device = lab.revoqctl_json(&["device", "show", "Pumpe 7"]).await?;
    ensure!(device["made_by"] == "pumps" && device["certificates"] == 2, "{device:#}");
    ensure!(device["labels"]["site"] == "north", "{device:#}");

    // A restarted broker node has an empty cache, and must look the certificate up.
    lab.cluster.stop_broker(0).await;
    lab.cluster.start_broker(0).await?;
    connect_until_accepted(&lab, 0, &first, "again").await?.ping().await?;
    let device = lab.revoqctl_json(&["device", "show", "Pumpe 7"]).await?;
    ensure!(device["certificates"] == 2, "{device:#}");

    lab.revoqctl_ok(&["authority", "suspend", "pumps", "--yes", "--wait"]).await?;
    there.ended().await?;
    let late = cause(&lab, &factory.leaf("9", 3)?, "late").await?;
    ensure!(late == "authority suspended; authority default/pumps", "{late}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_that_match_no_rule_are_rejected_with_a_cause() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    trust(&lab, "pumps", &factory, &["--registration", "on-first-use"]).await?;
    connect_until_accepted(&lab, 0, &factory.leaf("good", 1)?, "good").await?;
    lab.revoqctl_ok(&["device", "create", "taken"]).await?;

    let taken = factory.leaf("taken", 2)?;
    let authority = |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let line = factory.intermediate("Line 7")?;
    for (client_id, leaf, expected) in [
        ("taken", &taken, "exists, and the rule of authority default/pumps did not make it"),
        ("slash", &factory.leaf("a/b", 3)?, "device `a/b` is not valid: 1 to 128 characters"),
        ("authority", &factory.leaf_with("x", authority)?, "it is a CA certificate"),
        ("broken", &line.leaf("x", 4)?, "certificate not registered"),
        ("stranger", &ExternalAuthority::root("Pump factory")?.leaf("x", 5)?, "certificate not registered"),
    ] {
        let cause = cause(&lab, leaf, client_id).await?;
        ensure!(cause.contains(expected), "{client_id}: {cause}");
    }
    // An expired certificate fails in the handshake.
    let expired = factory.leaf_with("x", |params| params.not_after = date_time_ymd(2020, 1, 1))?;
    ensure!(connect(&lab, 0, &expired, "expired").await?.is_err(), "an expired certificate is accepted");
    let refused = lab.revoqctl_ok(&["session", "refused"]).await?;
    ensure!(refused.contains("expired"), "{refused}");

    // Apply the remedy that the reported cause of the refusal suggests.
    std::fs::write(
        lab.directory().join("taken.pem"),
        revoq_credentials::pem::encode_certificates(&taken.chain),
    )?;
    lab.revoqctl_ok(&["certificate", "register", "taken", "taken.pem"]).await?;
    connect_until_accepted(&lab, 0, &taken, "taken").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_awaiting_approval_is_accepted_once_approved() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    trust(&lab, "pumps", &factory, &[]).await?;
    let leaf = factory.leaf("Pumpe 7", 1)?;
    let unknown = cause(&lab, &leaf, "before").await?;
    ensure!(unknown == "certificate not registered", "{unknown}");
    lab.revoqctl_ok(&["authority", "registration", "pumps", "on-approval", "--wait"]).await?;
    // Each rejected attempt shows the operator the command that approves it.
    let waits = async |client_id| {
        let cause = cause(&lab, &leaf, client_id).await?;
        let rest =
            cause.strip_prefix("awaiting approval; `revoqctl ").and_then(|rest| rest.split('`').next());
        Ok(rest.map(str::to_owned))
    };
    let command =
        until("the broker node applies the new rule", TIMEOUT, async || waits("once").await).await?;
    ensure!(waits("twice").await? == Some(command.clone()), "the second attempt has a different cause");
    let listed = lab.revoqctl_json(&["certificate", "list", "--state", "suspended"]).await?;
    ensure!(listed["items"][0]["device"] == "Pumpe 7", "{listed:#}");
    let diagnosis = lab.revoqctl_json(&["device", "diagnose", "Pumpe 7"]).await?.to_string();
    let advises = |verb| diagnosis.contains(&format!("`revoqctl certificate {verb} "));
    ensure!(advises("approve") && !advises("reactivate"), "{diagnosis}");
    lab.revoqctl_ok(&command.split(' ').collect::<Vec<_>>()).await?;
    connect_until_accepted(&lab, 0, &leaf, "approved").await?.ping().await?;
    // Approve all pending certificates at once.
    let others = [factory.leaf("Pumpe 8", 2)?, factory.leaf("Pumpe 9", 3)?];
    for leaf in &others {
        let cause = cause(&lab, leaf, "next").await?;
        ensure!(cause.starts_with("awaiting approval"), "{cause}");
    }
    let all = ["certificate", "reactivate", "--authority", "pumps", "--issued-before", "now"];
    let done = lab.revoqctl(&all).await?;
    ensure!(
        done.code == 0 && done.err.contains("`revoqctl certificate approve --authority pumps`"),
        "{done:?}"
    );
    for leaf in &others {
        connect_until_accepted(&lab, 0, leaf, "next").await?.ping().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_renewed_authority_cuts_no_session_and_says_so() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Factory")?;
    trust(&lab, "old", &factory, &["--registration", "on-first-use"]).await?;
    let leaf = factory.leaf("pump", 1)?;
    let mut client = connect_until_accepted(&lab, 0, &leaf, "pump").await?;
    let alone = succeed(&lab, "authority delete old --dry-run").await?;
    ensure!(alone.out.contains("1 live session") && !alone.err.contains("takes over"), "{alone:?}");
    std::fs::write(lab.directory().join("new.pem"), factory.renewed_root_pem("Factory")?)?;
    succeed(&lab, "authority trust new --certificate new.pem --registration on-first-use").await?;
    let renewed = succeed(&lab, "authority delete old --dry-run").await?;
    ensure!(renewed.out.contains("0 live sessions") && renewed.err.contains("takes over"), "{renewed:?}");
    succeed(&lab, "authority delete old --yes --wait").await?;
    client.ping().await?;
    connect_until_accepted(&lab, 0, &leaf, "again").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn approval_lifts_no_suspension() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    trust(&lab, "pumps", &factory, &["--registration", "on-approval"]).await?;
    let mut leaves = HashMap::new();
    for (name, serial) in ["new", "newer", "used", "unused", "held", "doubted"].into_iter().zip(1..) {
        let leaf = factory.leaf(name, serial)?;
        let is_pending = async || Ok(cause(&lab, &leaf, name).await?.starts_with("awaiting").then_some(()));
        until("the certificate awaits approval", TIMEOUT, is_pending).await?;
        leaves.insert(name, leaf);
    }
    let id = |name: &str| Fingerprint::of(&leaves[name].chain[0]);
    succeed(&lab, &format!("certificate approve {}", id("unused"))).await?;
    succeed(&lab, "certificate approve --device used --wait").await?;
    connect_until_accepted(&lab, 0, &leaves["used"], "used").await?;
    fails(&lab, &format!("certificate approve {}", id("used")), "already accepted").await?;
    lab.wait_feature("format-5").await?;
    for name in ["used", "unused", "doubted"] {
        succeed(&lab, &format!("certificate suspend {} --wait", id(name))).await?;
        fails(&lab, &format!("certificate approve {}", id(name)), "is suspended. Only `reactivate`").await?;
    }
    succeed(&lab, "device suspend held --wait").await?;

    for option in ["--device", "--authority"] {
        let misspelled = lab.revoqctl(&["certificate", "approve", option, "pmups"]).await?;
        ensure!(misspelled.code == 3 && misspelled.err.contains("pmups"), "{misspelled:?}");
    }
    let early = json(&lab, "certificate approve --all --issued-before 2020-01-01 --wait").await?;
    ensure!(early["revision"].is_null() && early["approved"][0].is_null(), "{early:#}");
    for (options, is_effective) in [("--all --dry-run", None), ("--authority pumps --wait", Some(true))] {
        let done = json(&lab, &format!("certificate approve {options}")).await?;
        let approved = done["approved"].as_array().context("a list")?;
        let devices: BTreeSet<_> = approved.iter().filter_map(|one| one["device"].as_str()).collect();
        ensure!(devices == BTreeSet::from(["new", "newer"]) && done["skipped"] == 4, "{done:#}");
        ensure!(done["fence"]["effective"].as_bool() == is_effective, "{done:#}");
    }
    for name in ["new", "newer"] {
        connect_until_accepted(&lab, 0, &leaves[name], name).await?.ping().await?;
    }
    for name in ["used", "unused", "held", "doubted"] {
        ensure!(connect(&lab, 0, &leaves[name], name).await?.is_err(), "{name} is accepted");
    }
    let again = succeed(&lab, "certificate approve --all").await?;
    ensure!(again.out == "approve 0 certificates, 4 left suspended\n", "{again:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_label_says_how_to_reach_certificates_that_have_never_connected() -> Result<()> {
    const WARNING: &str = "does not reach certificates that have never connected";
    let lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    let line = factory.intermediate("Line 7")?;
    trust(&lab, "root", &factory, &[]).await?;
    trust(&lab, "pumps", &line, &["--registration", "on-first-use", "--label", "site=north"]).await?;
    fails(&lab, "certificate suspend --label site=north", "has never connected").await?;
    connect_until_accepted(&lab, 0, &line.leaf("seen", 1)?, "seen").await?;
    succeed(&lab, "authority create own").await?;
    succeed(&lab, "certificate issue issued --authority own").await?;

    for (command, is_warned) in [
        ("suspend --issued-before 2100-01-01 --dry-run", false),
        ("suspend --authority pumps --dry-run", false),
        ("suspend --label site=north --wait", true),
        ("reactivate --label site=north --wait", false),
    ] {
        let done = succeed(&lab, &format!("certificate {command}")).await?;
        let has_remedy = done.err.contains("`revoqctl authority registration pumps on-approval`");
        ensure!((done.err.contains(WARNING), has_remedy) == (is_warned, is_warned), "{command}: {done:?}");
    }

    // Both remedies work.
    std::fs::write(lab.directory().join("serials.csv"), "serial\n0x02\n")?;
    succeed(&lab, "certificate revoke --issuer pumps-ca.pem --from serials.csv --wait").await?;
    ensure!(connect(&lab, 0, &line.leaf("listed", 2)?, "listed").await?.is_err(), "it is accepted");
    succeed(&lab, "authority registration pumps on-approval --wait").await?;
    let unseen = cause(&lab, &line.leaf("unseen", 3)?, "unseen").await?;
    ensure!(unseen.starts_with("awaiting approval"), "{unseen}");
    let done = succeed(&lab, "certificate suspend --label site=north").await?;
    ensure!(!done.err.contains(WARNING), "{done:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_shares_lookups_and_returns_as_soon_as_it_is_reactivated() -> Result<()> {
    let mut lab = InProcessTestCluster::start(1, 1).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    trust(&lab, "pumps", &factory, &["--registration", "on-first-use"]).await?;
    let leaves = (1..=100).map(|n| factory.leaf(&format!("pump-{n}"), n)).collect::<Result<Vec<_>>>()?;
    try_join_all(leaves.iter().map(|leaf| connect_until_accepted(&lab, 0, leaf, ""))).await?;
    let metrics = lab.cluster.replica(0)?.http_address().context("an HTTP address")?;
    let calls =
        revoq_tests::http::metric(metrics, "revoq_control_calls_total", "Lookups\",method=\"Register")
            .await?;
    ensure!((2.0..100.0).contains(&calls), "{calls} calls");

    for (kind, name) in [("tenant", "default"), ("authority", "pumps")] {
        lab.revoqctl_ok(&[kind, "suspend", name, "--wait"]).await?;
        // The restarted node looks the certificates up during the suspension.
        lab.cluster.stop_broker(0).await;
        lab.cluster.start_broker(0).await?;
        let new = factory.leaf(kind, 1_000)?;
        for leaf in [&leaves[0], &new] {
            until("rejected", TIMEOUT, async || Ok(cause(&lab, leaf, kind).await.ok())).await?;
        }
        lab.revoqctl_ok(&[kind, "reactivate", name, "--wait"]).await?;
        for leaf in [&leaves[0], &new] {
            let result = connect(&lab, 0, leaf, "").await?.map(drop);
            ensure!(result.is_ok(), "{kind}: {result:?}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

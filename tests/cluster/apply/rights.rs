//! No run of `revoqctl apply` gives a client a right that neither file gives, or silently drops what both allow.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_proto::v1::configuration_client::ConfigurationClient;
use revoq_proto::v1::declaration::Object;
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::run_with;

use super::{BACKEND, PASSWORD, apply, connect, expect, write};
use crate::revoqctl::{json, run, stdout, succeed};

const MAPPED: &str = r#"
[tenants.default.policies.own]
all = true
text = """
allow connect
allow publish,subscribe devices/${device}/#
"""

[tenants.default.topic_maps]
"me/#" = "devices/${device}/#"
"#;

pub(super) async fn start(replicas: usize, brokers: usize) -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(replicas, brokers).await?;
    lab.wait_feature("format-7").await?;
    Ok(lab)
}

fn policy(name: &str) -> String {
    format!("[tenants.default.policies.{name}]\nall = true\ntext = 'allow publish {name}'\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_runs_through_different_replicas_end_as_one_of_the_files() -> Result<()> {
    let lab = start(3, 0).await?;
    let prune = async |replica: usize, name: &str| {
        let login = format!("[tenants.default.logins.{name}]\npassword = {{ env = 'PASSWORD' }}\n");
        write(&lab, name, policy(name) + &login)?;
        let endpoint = lab.replica(replica).to_string();
        let mut command = lab.revoqctl_command(&["apply", name, "--prune", "--endpoint", &endpoint])?;
        run_with(command.env("PASSWORD", PASSWORD)).await
    };
    for round in 0..10 {
        expect(&lab, &(policy("left") + &policy("right")), &["--prune"], 0, &[]).await?;
        let (left, right) = tokio::try_join!(prune(1, "left"), prune(2, "right"))?;
        ensure!(left.code == 0 && right.code == 0, "{left:?} {right:?}");
        let file = stdout(&lab, "export").await?;
        let objects =
            ["policies.left", "logins.left", "policies.right", "logins.right"].map(|it| file.contains(it));
        ensure!(
            objects == [true, true, false, false] || objects == [false, false, true, true],
            "round {round}: {file}"
        );
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_is_refused_once_another_run_or_an_administrator_has_changed_its_tenant() -> Result<()> {
    let lab = start(1, 0).await?;
    succeed(&lab, "tenant create other").await?;
    let client = ConfigurationClient::new(lab.channel(0)?);
    let plan = async |id| {
        let exported = client.clone().export(v1::ExportConfigurationRequest {}).await?.into_inner();
        anyhow::Ok(v1::ConfigurationRun { id, planned_revision: exported.revision })
    };
    let step = async |run, tenant: &str, name: &str| {
        let object = Some(Object::Device(v1::DeviceDeclaration::default()));
        let declaration =
            v1::Declaration { tenant: tenant.into(), name: name.into(), object, ..Default::default() };
        let request = v1::ApplyConfigurationRequest {
            declarations: vec![declaration],
            run: Some(run),
            ..Default::default()
        };
        let status = client.clone().apply(request).await.err();
        status.map(|status| {
            status.metadata().get("revoq-code").is_some_and(|code| code == "configuration_changed")
        })
    };
    let [first, second] = [plan(1).await?, plan(2).await?];
    ensure!(step(first, "default", "a").await.is_none() && step(first, "default", "b").await.is_none());
    ensure!(step(second, "default", "c").await == Some(true) && step(second, "other", "c").await.is_none());
    succeed(&lab, "policy apply own-topics").await?;
    ensure!(step(first, "default", "d").await == Some(true));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_moves_with_its_topic_map_and_the_cut_is_announced() -> Result<()> {
    let lab = start(1, 1).await?;
    expect(&lab, MAPPED, &[], 0, &[]).await?;
    let mut listener = lab.connect(0, &lab.issue("listener").await?, "listener").await?;
    listener.subscribe("me/commands").await?;
    let mut sensor = lab.connect(0, &lab.issue("sensor").await?, "sensor").await?;
    let moved = MAPPED.replace("devices/", "things/");
    expect(&lab, &moved, &["--dry-run"], 0, &["This cuts 1 session", "listener"]).await?;
    let mut applying = Box::pin(expect(&lab, &moved, &[], 0, &[]));
    loop {
        sensor.publish_acknowledged("me/reading", "1").await?;
        if let Some(result) = futures_util::FutureExt::now_or_never(applying.as_mut()) {
            break result?;
        }
    }
    drop(applying);
    sensor.publish_acknowledged("me/reading", "2").await?;
    listener.ping().await.err().context("the session has stayed without its subscription")?;
    let entries = json(&lab, "audit list --all").await?;
    let entries = entries["items"].as_array().context("a list")?;
    let moves: Vec<_> =
        entries.iter().filter(|entry| entry["after"].to_string().contains("things/")).collect();
    ensure!(moves.len() == 2 && moves[0]["revision"] == moves[1]["revision"], "{moves:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wider_policy_does_not_reach_the_clients_that_the_file_omits() -> Result<()> {
    let lab = start(1, 0).await?;
    expect(&lab, MAPPED, &[], 0, &[]).await?;
    let moved = MAPPED.replace("all = true", "labels = ['service']");
    let wider = moved.replace("subscribe devices/${device}/#", "subscribe #");
    expect(&lab, &wider, &[], 2, &["`allow publish,subscribe #` of policy own", "every client"]).await?;
    let narrower = moved.replace("publish,subscribe", "publish");
    expect(&lab, &narrower, &[], 0, &["it stays attached"]).await?;
    expect(&lab, &wider, &["--prune"], 0, &["~ policy default/own"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_than_a_thousand_changes_are_split_only_if_that_is_safe() -> Result<()> {
    let lab = start(1, 0).await?;
    let devices = format!("devices = {:?}", Vec::from_iter((0..1_100).map(|number| format!("d{number}"))));
    expect(&lab, &MAPPED.replace("all = true", &devices), &[], 0, &["several revisions"]).await?;
    let wider = MAPPED.replace("allow connect", "allow connect\nallow publish news");
    expect(&lab, &wider, &["--prune"], 2, &["make them in several runs"]).await?;
    expect(&lab, MAPPED, &["--prune"], 0, &["~ policy default/own"]).await?;
    expect(&lab, &wider, &["--prune"], 0, &["1 changed"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_is_rotated_while_its_tenant_is_suspended() -> Result<()> {
    let lab = start(1, 1).await?;
    expect(&lab, BACKEND, &[], 0, &[]).await?;
    succeed(&lab, "tenant suspend default --yes --wait").await?;
    let rotated = apply(&lab, BACKEND, &[], "battery staple").await?;
    ensure!(rotated.code == 0 && rotated.out.contains("~ login default/backend"), "{rotated:?}");
    ensure!(connect(&lab, "battery staple").await?.is_none(), "the suspension stays");
    succeed(&lab, "tenant reactivate default --yes --wait").await?;
    ensure!(connect(&lab, PASSWORD).await?.is_none() && connect(&lab, "battery staple").await?.is_some());

    write(&lab, "password", "by hand")?;
    for line in [
        "password set backend --device backend --password-file password",
        "device label backend team=a",
        "password delete backend --yes",
    ] {
        let done = succeed(&lab, line).await?;
        ensure!(done.err.contains("the next run can revert"), "{line}: {done:?}");
    }
    let of_fleet = run(&lab, "password set kiosk --device kiosk --password-file password").await?;
    ensure!(of_fleet.code == 0 && !of_fleet.err.contains("revert"), "{of_fleet:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_truncated_file_does_not_remove_the_threshold_and_yaml_is_explained() -> Result<()> {
    let lab = start(1, 0).await?;
    expect(&lab, "[settings]\nrevocation_threshold = 5", &[], 0, &[]).await?;
    expect(&lab, "[settings]", &["--prune"], 0, &["! setting revocation_threshold"]).await?;
    ensure!(stdout(&lab, "export").await?.contains("revocation_threshold"));
    expect(&lab, "[settings]\nrevocation_threshold = 'none'", &["--prune"], 0, &["1 changed"]).await?;
    for text in ["# Revoq\n---\nsettings: {}", "tenants:\n  acme: {}", "{\"settings\": {}}"] {
        expect(&lab, text, &[], 2, &["must be TOML"]).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

//! Causes reach JSON as codes with fields.

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::external::ExternalAuthority;

use crate::first_use::{cause, connect_until_accepted, trust};
use crate::revoqctl::{fails, json, succeed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pending_approval_has_a_code_until_it_is_resolved_and_its_client_id_finds_the_device() -> Result<()>
{
    let lab = InProcessTestCluster::start(3, 1).await?;
    lab.wait_feature("format-7").await?;
    let factory = ExternalAuthority::root("Factory")?;
    trust(&lab, "pumps", &factory, &[]).await?;
    succeed(&lab, "authority registration pumps on-approval --wait").await?;
    let leaf = factory.leaf("pump", 1)?;
    let text = cause(&lab, &leaf, "pump-client").await?;
    let refusal = json(&lab, "session refused").await?["items"][0].clone();
    let id = refusal["fields"]["certificate"].as_str().with_context(|| refusal.to_string())?;
    ensure!(text == format!("awaiting approval; `revoqctl certificate approve {id}` approves it"), "{text}");
    ensure!(refusal["code"] == "awaiting_approval" && refusal["is_resolved"] == false, "{refusal}");
    let diagnosis = json(&lab, "device diagnose pump").await?;
    for part in [&diagnosis, &diagnosis["problems"][0], &diagnosis["history"][0]] {
        ensure!(part["code"] == "awaiting_approval", "{diagnosis:#}");
    }

    succeed(&lab, &format!("certificate approve {id} --wait")).await?;
    ensure!(json(&lab, "session refused").await?["items"][0]["is_resolved"] == true);
    let _pump = connect_until_accepted(&lab, 0, &leaf, "pump-client").await?;
    let diagnosis = json(&lab, "device diagnose --client-id pump-client").await?;
    ensure!(diagnosis["is_connected"] == true && diagnosis["device"] == "pump", "{diagnosis:#}");
    let _valve = connect_until_accepted(&lab, 0, &lab.issue("valve").await?.leaf, "pump-client").await?;
    fails(&lab, "device diagnose --client-id pump-client", "name one of pump, valve").await?;
    let failed = lab.revoqctl(&["device", "diagnose", "nobody", "--output", "json"]).await?;
    let error: serde_json::Value = serde_json::from_str(failed.err.lines().last().unwrap_or_default())?;
    ensure!(error["code"] == "not_found" && error["fields"]["what"] == "device", "{error}");
    lab.cluster.shutdown().await;
    Ok(())
}

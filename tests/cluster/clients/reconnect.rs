//! Clients whose library reconnects automatically return after a suspension, without any application code.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::OutputFollower;

use super::{DevicePemFiles, OUTPUT_TIMEOUT, paho_client};

const CONNECTED_LINE: &str = "\"connected\", \"code\": 0}";

/// Starts a client with paho's network loop in the main thread (`forever`) or in a background thread.
async fn start(
    lab: &InProcessTestCluster,
    files: &DevicePemFiles,
    paho: &str,
    version: &str,
    forever: bool,
) -> Result<OutputFollower> {
    let id = format!("{paho}-{version}-{forever}");
    let topic = format!("meters/{id}");
    let mut command = paho_client(lab, Some(files), paho, version)?;
    command.args(["--id", &id, "--subscribe", &topic, "--publish", &topic, "hello"]);
    command.args(if forever { &["--forever"][..] } else { &["--seconds", "180"] });
    OutputFollower::start(&mut command)
}

/// Waits until the client is accepted and receives its own message.
async fn expect_connected(process: &mut OutputFollower) -> Result<()> {
    process.wait_for_line(CONNECTED_LINE, OUTPUT_TIMEOUT).await?;
    process.wait_for_line("\"message\"", OUTPUT_TIMEOUT).await?;
    Ok(())
}

/// Waits until the client is disconnected and two of its retries are rejected by CONNACK.
async fn expect_rejected(process: &mut OutputFollower) -> Result<()> {
    process.wait_for_line("\"disconnected\"", OUTPUT_TIMEOUT).await?;
    for _ in 0..2 {
        let connack = process.wait_for_line("\"connected\"", OUTPUT_TIMEOUT).await?;
        // The MQTT 3.1.1 or the 5.0 code, depending on the protocol and library versions.
        ensure!(connack.contains("\"code\": 5}") || connack.contains("\"code\": 135}"), "{connack}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_reconnects_automatically_after_a_suspension() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let meter = lab.issue("meter").await?;
    let directory = lab.write_pem(&meter)?;
    let files = DevicePemFiles { chain: directory.join("chain.pem"), key: directory.join("key.pem") };
    let mut processes = Vec::new();
    for (paho, version) in [("1.6.1", "3"), ("1.6.1", "5"), ("2.1.0", "3"), ("2.1.0", "5")] {
        for forever in [false, true] {
            let name = format!("paho {paho}, MQTT {version}, forever: {forever}");
            processes.push((name, start(&lab, &files, paho, version, forever).await?));
        }
    }
    for (name, process) in &mut processes {
        expect_connected(process).await.with_context(|| name.clone())?;
    }
    lab.change(0, Transition::Suspend, meter.selector()).await?;
    for (name, process) in &mut processes {
        expect_rejected(process).await.with_context(|| name.clone())?;
    }
    ensure!(lab.sessions().await?.total == 0, "a suspended client was accepted");
    lab.change(0, Transition::Reactivate, meter.selector()).await?;
    for (name, process) in &mut processes {
        expect_connected(process).await.with_context(|| name.clone())?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

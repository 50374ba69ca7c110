//! Clients whose library reconnects automatically return after a suspension, without any application code.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use revoq_tests::Lab;
use revoq_tests::process::Talker;

use super::{Files, HEARD_WITHIN, device};

const IN: &str = "\"connected\", \"code\": 0}";

/// Starts a client with paho's network loop in the main thread (`forever`) or in a background thread.
async fn start(lab: &Lab, files: &Files, paho: &str, version: &str, forever: bool) -> Result<Talker> {
    let id = format!("{paho}-{version}-{forever}");
    let topic = format!("meters/{id}");
    let mut command = device(lab, Some(files), paho, version)?;
    command.args(["--id", &id, "--subscribe", &topic, "--publish", &topic, "hello"]);
    command.args(if forever { &["--forever"][..] } else { &["--seconds", "180"] });
    Talker::start(&mut command)
}

/// Waits until the client is accepted and receives its own message.
async fn talks(talker: &mut Talker) -> Result<()> {
    talker.hear(IN, HEARD_WITHIN).await?;
    talker.hear("\"message\"", HEARD_WITHIN).await?;
    Ok(())
}

/// Waits until the client is disconnected and two of its retries are rejected by CONNACK.
async fn is_refused(talker: &mut Talker) -> Result<()> {
    talker.hear("\"disconnected\"", HEARD_WITHIN).await?;
    for _ in 0..2 {
        let answer = talker.hear("\"connected\"", HEARD_WITHIN).await?;
        // The MQTT 3.1.1 or the 5.0 code, depending on the protocol and library versions.
        ensure!(answer.contains("\"code\": 5}") || answer.contains("\"code\": 135}"), "{answer}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_reconnects_automatically_after_a_suspension() -> Result<()> {
    let lab = Lab::start(1, 1).await?;
    let meter = lab.issue("meter").await?;
    let folder = lab.write_pem(&meter)?;
    let files = Files { chain: folder.join("chain.pem"), key: folder.join("key.pem") };
    let mut talkers = Vec::new();
    for (paho, version) in [("1.6.1", "3"), ("1.6.1", "5"), ("2.1.0", "3"), ("2.1.0", "5")] {
        for forever in [false, true] {
            let name = format!("paho {paho}, MQTT {version}, forever: {forever}");
            talkers.push((name, start(&lab, &files, paho, version, forever).await?));
        }
    }
    for (name, talker) in &mut talkers {
        talks(talker).await.with_context(|| name.clone())?;
    }
    lab.change(0, Transition::Suspend, meter.selector()).await?;
    for (name, talker) in &mut talkers {
        is_refused(talker).await.with_context(|| name.clone())?;
    }
    ensure!(lab.sessions().await?.total == 0, "a suspended client was accepted");
    lab.change(0, Transition::Reactivate, meter.selector()).await?;
    for (name, talker) in &mut talkers {
        talks(talker).await.with_context(|| name.clone())?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

//! Behaviour of real-world clients that examples do not show: a one-second keep-alive, no client id, a
//! username without a password, no username, a burst of SUBSCRIBE packets, and a PUBLISH queued before
//! connecting.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_proto::v1::Transition;
use revoq_proto::v1::selector::Selector;
use revoq_tests::process::{OutputFollower, python};
use revoq_tests::{InProcessTestCluster, until};
use tokio::process::Command;

use super::{DevicePemFiles, OUTPUT_TIMEOUT, paho_script, script, write_root_certificate};

/// The credential that a client authenticates with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientCredential {
    Certificate,
    Token,
}

fn telemetry_client(
    lab: &InProcessTestCluster,
    files: Option<&DevicePemFiles>,
    paho: &str,
    version: &str,
) -> Result<Command> {
    paho_script(lab, "field.py", lab.broker(0), files, paho, version)
}

/// Starts the client, and waits until its three SUBSCRIBE and two PUBLISH packets are acknowledged and it has
/// received its own message.
async fn start_and_check(mut command: Command) -> Result<OutputFollower> {
    let mut process = OutputFollower::start(&mut command)?;
    process.wait_for_line("\"connected\", \"code\": 0", OUTPUT_TIMEOUT).await?;
    let done = |heard: &[String], event: &str, count: usize| {
        heard.iter().filter(|line| line.contains(event)).count() >= count
    };
    for (event, count) in [("\"subscribed\"", 3), ("\"published\"", 2), ("\"message\"", 1)] {
        while !done(process.lines_read(), event, count) {
            process
                .wait_for_line("event", OUTPUT_TIMEOUT)
                .await
                .with_context(|| format!("{count} times {event}"))?;
        }
    }
    let asked = |line: &String| line.contains("\"subscribed\"") && !line.contains("[1]");
    ensure!(!process.lines_read().iter().any(asked), "{:?}", process.lines_read());
    Ok(process)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn telemetry_clients_of_every_kind_are_served() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let device = lab.issue("meter").await?;
    let directory = lab.write_pem(&device)?;
    let files = DevicePemFiles { chain: directory.join("chain.pem"), key: directory.join("key.pem") };
    lab.create_token("meter", "A1_TEST_TOKEN").await?;
    lab.set("client_certificate", "optional").await?;
    lab.set("anonymous", "refuse").await?;
    for (paho, version) in
        [("1.6.1", "31"), ("1.6.1", "311"), ("1.6.1", "5"), ("2.1.0", "31"), ("2.1.0", "311"), ("2.1.0", "5")]
    {
        for (files, token) in
            [(Some(&files), Some("A1_TEST_TOKEN")), (None, Some("A1_TEST_TOKEN")), (Some(&files), None)]
        {
            // MQTT 3.1 does not allow an empty client id.
            let id = if version == "31" { "field" } else { "" };
            let mut command = telemetry_client(&lab, files, paho, version)?;
            command.args(["--id", id, "--keepalive", "1"]);
            if let Some(token) = token {
                command.args(["--username", token]);
            }
            start_and_check(command)
                .await
                .with_context(|| format!("paho {paho}, MQTT {version}, {token:?}"))?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// The command for a client of `device` that presents only a certificate, or only a token as its username.
async fn device_client(
    lab: &InProcessTestCluster,
    device: &str,
    paho: &str,
    version: &str,
    by: ClientCredential,
) -> Result<Command> {
    if by == ClientCredential::Certificate {
        let directory = lab.write_pem(&lab.issue(device).await?)?;
        let files = DevicePemFiles { chain: directory.join("chain.pem"), key: directory.join("key.pem") };
        return telemetry_client(lab, Some(&files), paho, version);
    }
    let token = format!("TOKEN_OF_{device}");
    lab.create_token(device, &token).await?;
    let mut command = telemetry_client(lab, None, paho, version)?;
    command.args(["--username", &token]);
    Ok(command)
}

/// Every device uses the topics under `v1/devices/me`. Each receives its own messages and those that the
/// service sends to it, but no messages of another device.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_map_gives_each_device_its_own_topics() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    lab.set("anonymous", "refuse").await?;
    lab.revoqctl_ok(&["device", "create", "service", "--label", "service=yes"]).await?;
    lab.revoqctl_ok(&["policy", "apply", "own-topics"]).await?;
    lab.revoqctl_ok(&["topic-map", "set", "thingsboard", "--wait"]).await?;
    let mut service = lab.connect(0, &lab.issue("service").await?, "service").await?;
    service.subscribe("devices/+/attributes").await?;
    let mut processes = Vec::new();
    for (device, paho, version, by) in [
        ("meter-1", "1.6.1", "311", ClientCredential::Token),
        ("meter-2", "2.1.0", "5", ClientCredential::Token),
        ("meter-3", "1.6.1", "5", ClientCredential::Certificate),
        ("meter-4", "2.1.0", "311", ClientCredential::Certificate),
    ] {
        let mut command = device_client(&lab, device, paho, version, by).await?;
        command.args(["--will", "v1/devices/me/attributes", "gone"]);
        processes.push((device, start_and_check(command).await?));
        let heard = service.next_message().await?.topic;
        ensure!(heard.as_str() == format!("devices/{device}/attributes"), "{heard}");
    }
    for (device, process) in &mut processes {
        service
            .publish_acknowledged(&format!("devices/{device}/rpc/request/7"), &format!("for {device}"))
            .await?;
        process.wait_for_line(&format!("for {device}"), OUTPUT_TIMEOUT).await?;
    }
    for (device, process) in processes {
        let messages: Vec<_> =
            process.lines_read().iter().filter(|line| line.contains("\"message\"")).collect();
        let own = |line: &&&String| line.contains("v1/devices/me/attributes") && line.contains("temperature");
        let asked = |line: &&&String| {
            line.contains("v1/devices/me/rpc/request/7") && line.contains(&format!("for {device}"))
        };
        let own = messages.iter().filter(own).count();
        let asked = messages.iter().filter(asked).count();
        ensure!((own, asked, messages.len()) == (1, 1, 2), "{device}: {messages:?}");
        drop(process);
        let will = service.next_message().await?;
        ensure!(
            will.topic.as_str() == format!("devices/{device}/attributes") && will.payload == "gone",
            "{will:?}"
        );
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// A client that pings stays connected beyond the timeout, and is disconnected once it falls silent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_one_second_keep_alive_is_honoured_and_enforced() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    let label = format!("reason=\"{}\"", ReasonCode::KeepAliveTimeout.name());
    let cut = async || lab.metric(0, "revoq_broker_session_faults_total", &label).await;
    for (paho, version) in [("1.6.1", "311"), ("2.1.0", "5")] {
        let before = cut().await?;
        let mut command = telemetry_client(&lab, None, paho, version)?;
        // Three pings on one connection take twice as long as the timeout.
        command.args(["--id", "pinger", "--keepalive", "1", "--silent-after-pings", "3"]);
        let mut process = OutputFollower::start(&mut command)?;
        process.wait_for_line("\"silent\"", OUTPUT_TIMEOUT).await?;
        until("the client times out", OUTPUT_TIMEOUT, || async {
            Ok((lab.sessions().await?.total == 0 && cut().await? > before).then_some(()))
        })
        .await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// The tutorial's client without a certificate: the token in its topic identifies it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_in_the_topic_authenticates_a_client() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    lab.set("anonymous", "refuse").await?;
    let token = lab.create_token("meter", "A1_TEST_TOKEN").await?;
    let port = lab.topic_token_address(0)?.port().to_string();
    let wait_for_session = async |device: Option<&str>| {
        let found = || async {
            let sessions = lab.sessions().await?.sessions;
            Ok((sessions.first().map(|session| session.device.as_str()) == device).then_some(()))
        };
        until("the session list is as expected", OUTPUT_TIMEOUT, found).await
    };
    for paho in ["1.6.1", "2.1.0"] {
        let mut command = Command::new(python(paho)?);
        command.arg(script("tutorial.py")).arg(&port).arg(write_root_certificate(&lab)?).args([
            "",
            "",
            "300",
            "A1_TEST_TOKEN",
        ]);
        let mut process = OutputFollower::start(&mut command)?;
        process
            .wait_for_line("\"connected\", \"code\": 0", OUTPUT_TIMEOUT)
            .await
            .with_context(|| format!("paho {paho}"))?;
        wait_for_session(Some("meter")).await?;
        lab.change(0, Transition::Suspend, Selector::TokenId(token.id.clone())).await?;
        process.wait_for_line("lost", OUTPUT_TIMEOUT).await?;
        let refused = lab.metric(0, "revoq_broker_refused_total", "").await?;
        let again = || async {
            Ok((lab.metric(0, "revoq_broker_refused_total", "").await? >= refused + 2.0).then_some(()))
        };
        until("the client retries and is rejected", OUTPUT_TIMEOUT, again).await?;
        wait_for_session(None).await?;
        lab.change(0, Transition::Reactivate, Selector::TokenId(token.id.clone())).await?;
        wait_for_session(Some("meter")).await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

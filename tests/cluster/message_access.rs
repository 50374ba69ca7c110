//! Administrators follow the messages that devices publish, and publish messages to devices.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_tests::mqtt::message;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster};
use serde_json::{Value, json};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);
const FOLLOWING: &str = "following the clients of all broker nodes";

/// Starts `revoqctl message follow` against replica `n`, with standard error merged into standard output.
async fn follow(lab: &InProcessTestCluster, n: usize, arguments: &[&str]) -> Result<OutputFollower> {
    let endpoint = lab.replica(n).to_string();
    let common = ["--output", "json", "--endpoint", &endpoint, "message", "follow"];
    let inner = lab.revoqctl_command(&[&common, arguments].concat())?;
    let inner = inner.as_std();
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 2>&1"#]).arg(inner.get_program()).args(inner.get_args());
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut process = OutputFollower::start(&mut command)?;
    process.wait_for_line(FOLLOWING, TIMEOUT).await?;
    Ok(process)
}

/// Publishes to broker node `n` with `mosquitto_pub`.
async fn publish(
    lab: &InProcessTestCluster,
    n: usize,
    device: &DeviceWithCertificate,
    arguments: &[&str],
) -> Result<()> {
    let pem = lab.write_pem(device)?;
    let port = lab.broker(n).port().to_string();
    let mut command = Command::new("mosquitto_pub");
    command.args(["-h", "localhost", "-p", &port, "-V", "mqttv5", "-i", "mosquitto"]).args(arguments);
    command.arg("--cafile").arg(pem.join("root.pem"));
    command.arg("--cert").arg(pem.join("chain.pem")).arg("--key").arg(pem.join("key.pem"));
    let done = run_with(&mut command).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(())
}

/// Waits until no broker node copies messages, which takes a few seconds after the last follower has left.
async fn wait_for_no_followers(lab: &InProcessTestCluster) -> Result<()> {
    for broker in 0..lab.brokers() {
        lab.wait_metric(broker, "revoq_broker_followers", "", 0.0).await?;
    }
    Ok(())
}

/// Creates another tenant with a device called `name`.
async fn device_in_other_tenant(lab: &InProcessTestCluster, name: &str) -> Result<DeviceWithCertificate> {
    let tenant = || "acme".to_owned();
    lab.create_open_tenant("acme").await?;
    let request =
        v1::CreateAuthorityRequest { tenant: tenant(), name: "factory".into(), ..Default::default() };
    v1::authorities_client::AuthoritiesClient::new(lab.channel(0)?).create(request).await?;
    lab.issue_in("acme", "factory", name).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_shown_through_any_node_and_replica() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    let refused = lab.revoqctl(&["message", "follow", "pump"]).await?;
    ensure!(refused.code == 4 && refused.err.contains("message_access allow"), "off by default: {refused:?}");
    lab.set("message_access", "allow").await?;
    let pump = lab.issue("pump").await?;
    let other = lab.issue("other").await?;
    let stranger = device_in_other_tenant(&lab, "pump").await?;
    let mut followers = Vec::new();
    for replica in 0..3 {
        followers.push(follow(&lab, replica, &["pump"]).await?);
        followers.push(follow(&lab, replica, &["--filter", "site/+/temp"]).await?);
    }
    ensure!(lab.metric(0, "revoq_broker_followers", "").await? == 6.0, "expected six followers");
    for broker in 0..2 {
        publish(&lab, broker, &stranger, &["-t", "site/1/temp", "-m", "secret"]).await?;
        publish(&lab, broker, &other, &["-t", "elsewhere", "-m", "secret"]).await?;
        let value = format!("2{broker}.5");
        publish(&lab, broker, &pump, &["-t", "site/1/temp", "-q", "1", "-r", "-m", &value]).await?;
        for follower in &mut followers {
            let line = follower.wait_for_line(&format!("\"payload\":\"{value}\""), TIMEOUT).await?;
            let shown: Value = serde_json::from_str(&line)?;
            ensure!(shown["device"] == "pump" && shown["topic"] == "site/1/temp", "{line}");
            ensure!(shown["qos"] == 1 && shown["retain"] == true && shown["size"] == 4, "{line}");
        }
    }
    for follower in &followers {
        ensure!(
            !follower.lines_read().iter().any(|line| line.contains("secret")),
            "{:?}",
            follower.lines_read()
        );
    }
    lab.set("message_access", "refuse").await?;
    for follower in followers {
        ensure!(follower.wait_for_exit(TIMEOUT).await? == 4, "a follower did not exit with code 4");
    }
    wait_for_no_followers(&lab).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_follower_does_not_block_a_flood_and_accounts_for_every_message() -> Result<()> {
    const MESSAGES: u64 = 50_000;
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("message_access", "allow").await?;
    let pump = lab.issue("pump").await?;
    let mut client = lab.connect(0, &pump, "pump").await?;
    let of = Some(v1::follow_request::Of::Device("pump".to_owned()));
    let request = v1::FollowRequest { tenant: "default".to_owned(), of };
    let mut topics = v1::topics_client::TopicsClient::new(lab.channel(0)?);
    let mut updates = topics.follow(request).await?.into_inner();
    let first = updates.message().await?.and_then(|update| update.update);
    ensure!(matches!(first, Some(v1::follow_update::Update::Nodes(_))), "{first:?}");
    // The follower reads nothing until the broker has processed the whole flood.
    let packets = vec![message("flood", &"x".repeat(100), None)?; 1_000];
    for _ in (0..MESSAGES).step_by(packets.len()) {
        client.send_all(&packets).await?;
    }
    client.ping().await?;
    let mut shown = 0;
    let mut left_out = 0;
    while shown + left_out < MESSAGES {
        let update = tokio::time::timeout(TIMEOUT, updates.message()).await;
        match update.context("some messages are unaccounted for")??.context("the stream ended")?.update {
            Some(v1::follow_update::Update::Message(_)) => shown += 1,
            Some(v1::follow_update::Update::LeftOut(count)) => left_out += count,
            _ => {}
        }
    }
    ensure!(shown + left_out == MESSAGES && shown > 0 && left_out > 0, "{shown} shown, {left_out} left out");
    drop((updates, topics));
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_administrators_message_reaches_clients_on_every_node() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    lab.set("message_access", "allow").await?;
    lab.set("sessions", "replicated").await?;
    lab.wait_linked().await?;
    let pump = lab.issue("pump").await?;
    let (mut persistent, _) = super::persistent_sessions::connect_persistent(&lab, &pump).await?;
    persistent.subscribe("pump/+").await?;
    let mut other = lab.connect(1, &pump, "other").await?;
    other.subscribe("pump/+").await?;
    let follower = follow(&lab, 2, &["--filter", "pump/#", "--count", "2"]).await?;

    let publish = ["message", "publish", "pump/valve"];
    let done = lab.revoqctl_ok(&[&publish[..], &["sesame", "--qos", "1", "--retain"]].concat()).await?;
    ensure!(done == "published\n", "{done}");
    for client in [&mut persistent, &mut other] {
        let received = client.next_message().await?;
        ensure!(received.topic.as_str() == "pump/valve" && received.payload == "sesame", "{received:?}");
    }
    let mut late = lab.connect(0, &pump, "late").await?;
    late.subscribe("pump/valve").await?;
    ensure!(late.next_message().await?.payload == "sesame", "the message was not retained");
    let unheard = lab.revoqctl_ok(&["message", "publish", "nobody/listens", "x"]).await?;
    ensure!(unheard.contains("has no subscribers"), "{unheard}");
    let refused = lab.revoqctl(&["message", "publish", "$SYS/broker/version", "9"]).await?;
    ensure!(refused.code == 2, "{refused:?}");

    lab.revoqctl_ok(&["message", "publish", "pump/valve", ""]).await?;
    ensure!(follower.wait_for_exit(TIMEOUT).await? == 0, "the follower did not exit after two messages");
    let audit =
        lab.revoqctl_ok(&["audit", "list", "--all", "--tenant", "default", "--output", "json"]).await?;
    for expected in ["message.follow", "of pump/#", "message.publish", "to pump/valve"] {
        ensure!(audit.contains(expected), "{expected} is not in {audit}");
    }
    ensure!(!audit.contains("sesame"), "the audit log contains the payload: {audit}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_clients_follow_and_publish_over_rest_while_replicas_restart() -> Result<()> {
    let mut lab = InProcessTestCluster::start(3, 1).await?;
    lab.set("message_access", "allow").await?;
    let pump = lab.issue("pump").await?;
    let token =
        lab.revoqctl_ok(&["api-token", "create", "chart", "--role", "operator", "--output", "json"]).await?;
    let token: Value = serde_json::from_str(&token)?;
    let token = format!("authorization: Bearer {}", token["token"].as_str().context("there is a token")?);
    let url = format!("http://{}/api/v1/messages", lab.rest(1)?);
    let mut curl = Command::new("curl");
    let mut events = OutputFollower::start(curl.args(["-sSN", "-H", &token, &format!("{url}?device=pump")]))?;
    events.wait_for_line("event: nodes", TIMEOUT).await?;
    events.wait_for_line(r#"data: {"missing":[]}"#, TIMEOUT).await?;
    // The broker node fails over to another replica, and its messages must still arrive.
    for stopped in [0, 2] {
        lab.cluster.stop_replica(stopped).await;
        let mut client = lab.connect(0, &pump, "pump").await?;
        let value = format!("\"payload\":\"without {stopped}\"");
        let end = Instant::now() + TIMEOUT;
        loop {
            client.publish_acknowledged("state", &format!("without {stopped}")).await?;
            match events.wait_for_line(&value, Duration::from_millis(500)).await {
                Err(_) if Instant::now() < end => {}
                heard => break drop(heard?),
            }
        }
        lab.cluster.start_replica(stopped).await?;
        let is_ready = || async { Ok(lab.cluster.replica(stopped)?.is_ready().then_some(())) };
        revoq_tests::until("the replica has caught up", TIMEOUT, is_ready).await?;
        lab.cluster.wait_ready().await?;
    }
    let body = json!({"topic": "pump/valve", "payload_base64": "AP8=", "qos": 1}).to_string();
    let arguments = ["-sS", "-H", &token, "-H", "content-type: application/json", "-d", &body, &url];
    let done = revoq_tests::process::run("curl", arguments).await?;
    ensure!(done.out == r#"{"has_subscribers":false,"outcome":"no_subscribers"}"#, "{done:?}");
    // Kill the API client, so that it does not close the stream cleanly.
    drop(events);
    wait_for_no_followers(&lab).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_with_its_api_token_even_if_the_name_is_reused() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("message_access", "allow").await?;
    lab.issue("pump").await?;
    let create = ["api-token", "create", "chart", "--role", "operator", "--output", "json"];
    let token: Value = serde_json::from_str(&lab.revoqctl_ok(&create).await?)?;
    let header = format!("authorization: Bearer {}", token["token"].as_str().context("there is a token")?);
    let url = format!("http://{}/api/v1/messages?device=pump", lab.rest(0)?);
    let mut events = OutputFollower::start(Command::new("curl").args(["-sSN", "-H", &header, &url]))?;
    events.wait_for_line("event: nodes", TIMEOUT).await?;
    lab.revoqctl_ok(&["api-token", "remove", "chart"]).await?;
    lab.revoqctl_ok(&create).await?;
    events.wait_for_line("was removed", TIMEOUT).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withhold_hides_retained_payloads_and_allow_does_not() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("sessions", "replicated").await?;
    let pump = lab.issue("pump").await?;
    publish(&lab, 0, &pump, &["-t", "state", "-q", "1", "-r", "-m", "secret"]).await?;
    lab.set("message_access", "allow").await?;
    let table = lab.revoqctl_ok(&["retained", "list"]).await?;
    ensure!(table.contains("secret"), "`allow` hides the payload: {table}");

    lab.revoqctl_ok(&["setting", "set", "message_access", "withhold", "--wait"]).await?;
    let table = lab.revoqctl_ok(&["retained", "list"]).await?;
    ensure!(table.contains("(withheld)") && !table.contains("secret"), "{table}");
    let list = lab.revoqctl_json(&["retained", "list"]).await?;
    let item = &list["items"][0];
    ensure!(item["payload"] == "" && item["payload_withheld"] == true && item["size"] == 6, "{item}");
    for command in [&["message", "follow", "pump"][..], &["message", "publish", "state", "x"]] {
        let refused = lab.revoqctl(command).await?;
        ensure!(refused.code == 4 && refused.err.contains("message_access"), "{refused:?}");
    }
    let invalid = lab.revoqctl(&["setting", "set", "message_access", "never"]).await?;
    ensure!(invalid.code == 2 && invalid.err.contains("refuse, allow, withhold"), "{invalid:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

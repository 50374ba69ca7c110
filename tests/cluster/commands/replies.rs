//! Properties, replies and the outcomes of a command.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::{Connect, Version};
use revoq_proto::v1;
use revoq_proto::v1::publishing_client::PublishingClient;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::{InProcessTestCluster, MqttTestClient, http, until};
use serde_json::{Value, json};
use tokio::process::Command;

use super::{Backend, TIMEOUT, responder, revoqctl};

/// With two broker nodes, at least one of the three replicas must use another replica's.
async fn start() -> Result<(InProcessTestCluster, Backend)> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    lab.set("lease", "1m").await?;
    lab.set("message_access", "allow").await?;
    lab.set("sessions", "replicated").await?;
    lab.wait_linked().await?;
    let backend = Backend::with_role(&lab, "messenger", &[]).await?;
    Ok((lab, backend))
}

async fn metric(lab: &InProcessTestCluster, n: usize, name: &str, label: &str) -> Result<f64> {
    http::metric(lab.cluster.replica(n)?.http_address().context("no metrics")?, name, label).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_gets_its_reply_or_says_why_not() -> Result<()> {
    let (lab, backend) = start().await?;
    let mut devices = Vec::new();
    for (node, version, topic) in [(0, "5", "a/new"), (1, "5", "b/new"), (0, "3", "a/old"), (1, "3", "b/old")]
    {
        devices.push(responder(&lab, node, version, topic, 1).await?);
        backend
            .publish(json!({"topic": format!("{topic}/reply"), "payload": "stale", "retain": true}))
            .await?;
        for (replica, qos) in [(0, 0), (1, 1), (2, 1)] {
            let command = json!({"topic": topic, "payload": replica.to_string(), "qos": qos, "wait": "2m"});
            let done = backend.at(lab.rest(replica)?).publish(command).await?;
            ensure!(
                done["outcome"] == "replied" && done["reply"]["payload"] == format!("done {replica}"),
                "{done}"
            );
        }
    }
    check_properties(&lab, &backend, &mut devices[1]).await?;
    check_outcomes(&lab, &backend).await?;
    check_invalid_requests(&backend).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reply_without_correlation_data_answers_one_request_of_all_replicas() -> Result<()> {
    let (lab, backend) = start().await?;
    let tls = lab.tls(Some(&lab.issue("pump").await?.leaf))?;
    let connect = Connect::new(Version::V311, "pump".parse()?);
    let device = MqttTestClient::connect_with(lab.broker(0), tls, connect).await?;
    let mut device = device.ok().context("rejected")?;
    // A replica may not know yet that a broker node serves it.
    for replica in 0..3 {
        backend.at(lab.rest(replica)?).publish(json!({"topic": "none", "payload": ""})).await?;
    }
    for topic in ["a", "b", "c", "d"] {
        device.subscribe(topic).await?;
        let mut requests = Vec::new();
        for replica in 0..3 {
            let backend = backend.at(lab.rest(replica)?);
            let message = json!({"topic": topic, "payload": "?", "wait": "1m"});
            requests.push(tokio::spawn(async move { backend.publish(message).await }));
            device.next_message().await?;
        }
        for (replica, request) in requests.into_iter().enumerate() {
            device.publish_acknowledged(&format!("{topic}/reply"), &replica.to_string()).await?;
            let response = request.await??;
            ensure!(
                response["reply"]["payload"].as_str() == Some(&replica.to_string()),
                "{topic}, {replica}: {response}"
            );
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

async fn check_properties(
    lab: &InProcessTestCluster,
    backend: &Backend,
    device: &mut OutputFollower,
) -> Result<()> {
    let command = json!({
        "topic": "b/new", "payload": "rest", "wait": 120, "response_topic": "answers", "correlation_data": "7",
        "message_expiry_interval": 900, "payload_format_indicator": true, "content_type": "text/x",
        "user_properties": {"k": "v"},
    });
    let expected = json!({
        "topic": "answers", "payload": "done rest", "truncated": false, "content_type": "text/plain",
        "correlation_data": "7", "user_properties": [{"name": "status", "value": "200"}],
    });
    let done = backend.publish(command).await?;
    ensure!(done["reply"] == expected, "{done}");
    let line = "message publish b/new cli --wait 2m --response-topic answers --correlation-data 7 --expiry 15m --utf8 \
                --content-type text/x --user-property k=v";
    let done = revoqctl(lab, line).await?;
    ensure!(done.code == 0 && done.out == "done cli\n", "{done:?}");
    for payload in ["rest", "cli"] {
        let seen: Value = serde_json::from_str(&device.wait_for_line(payload, TIMEOUT).await?)?;
        ensure!(seen["ResponseTopic"] == "answers" && seen["CorrelationData"] == "37", "{seen}");
        ensure!(seen["ContentType"] == "text/x" && seen["PayloadFormatIndicator"] == 1, "{seen}");
        ensure!(seen["UserProperty"] == json!([["k", "v"]]), "{seen}");
        ensure!(seen["MessageExpiryInterval"].as_u64().is_some_and(|left| left <= 900), "{seen}");
    }
    let tenant = "default".to_owned();
    let topic = "b/new".to_owned();
    let request = v1::PublishMessageRequest {
        tenant,
        topic,
        payload: "large".into(),
        wait_ms: 120_000,
        ..Default::default()
    };
    let reply = PublishingClient::new(lab.channel(1)?).publish(request).await?.into_inner().reply;
    ensure!(reply.is_some_and(|reply| reply.truncated && reply.payload.len() == 256 * 1024), "not truncated");
    Ok(())
}

async fn check_outcomes(lab: &InProcessTestCluster, backend: &Backend) -> Result<()> {
    let sleeper = lab.issue("sleeper").await?;
    let pem = lab.write_pem(&sleeper)?;
    let port = lab.broker(1).port().to_string();
    let subscribe = |option: &str| {
        let mut command = Command::new("mosquitto_sub");
        command.args(["-h", "localhost", "-p", &port, "-i", "sleeper", "-c", "-q", "1", "-t", "sleeper"]);
        command.arg("--cafile").arg(pem.join("root.pem")).args(option.split(' '));
        command.arg("--cert").arg(pem.join("chain.pem")).arg("--key").arg(pem.join("key.pem"));
        command
    };
    ensure!(run_with(&mut subscribe("-E")).await?.code == 0);
    let outcome = async |topic: &str, wait: &str| {
        let command = json!({"topic": topic, "payload": "ignore", "qos": 1, "wait": wait});
        Ok::<_, anyhow::Error>(backend.publish(command).await?["outcome"].clone())
    };
    until("the device is offline", TIMEOUT, || async {
        Ok((outcome("sleeper", "0").await? == "queued").then_some(()))
    })
    .await?;
    for (topic, wait, expected, code) in [
        ("a/new", "0", "sent", 0),
        ("b/new", "0", "sent", 0),
        ("a/new", "100ms", "timed_out", 8),
        ("b/old", "100ms", "timed_out", 8),
        ("nobody", "5m", "no_subscribers", 3),
        ("sleeper", "5m", "queued", 7),
    ] {
        ensure!(outcome(topic, wait).await? == expected, "{topic} is not {expected}");
        let done =
            revoqctl(lab, &format!("message publish {topic} ignore --qos 1 --wait {wait} -o json")).await?;
        ensure!(done.code == code && done.out.contains(expected), "{done:?}");
    }
    let mut observer = lab.connect(0, &sleeper, "observer").await?;
    observer.subscribe("#").await?;
    ensure!(outcome("sleeper", "100ms").await? == "queued", "an observer hides that the device is offline");
    let received = run_with(&mut subscribe("-C 1")).await?;
    ensure!(received.out == "ignore\n", "{received:?}");
    ensure!(metric(lab, 0, "revoq_control_publish_requests_total", "timed_out").await? >= 2.0);
    Ok(())
}

async fn check_invalid_requests(backend: &Backend) -> Result<()> {
    for (field, mut message) in [
        ("wait", json!({"wait": "6m"})),
        ("wait", json!({"wait": "soon"})),
        ("wait", json!({"wait": -1})),
        ("response_topic", json!({"wait": 1, "response_topic": "t"})),
        ("response_topic", json!({"wait": 1, "response_topic": "a/+"})),
        ("response_topic", json!({"wait": 1, "response_topic": "$share/g/a"})),
        ("response_topic", json!({"wait": 1, "response_topic": "$revoq/events/presence"})),
        ("user_properties", json!({"user_properties": [{"name": "Revoq-Device", "value": "pump"}]})),
        ("content_type", json!({"content_type": "a\0"})),
        ("properties", json!({"correlation_data": "x".repeat(70_000)})),
        ("payload_format_indicator", json!({"payload_format_indicator": 1, "payload_base64": "/w=="})),
    ] {
        message["topic"] = "t".into();
        let (status, problem) = backend.call("POST", "messages", message).await?;
        ensure!([400, 422].contains(&status) && problem["field"] == field, "{field}: {problem}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_requests_wait_at_once_and_share_their_audit_entries() -> Result<()> {
    const REQUESTS: usize = 1_000;
    revoq_resources::open_files::raise_limit();
    let (mut lab, backend) = start().await?;
    let without_node = async {
        for n in 0..3 {
            if metric(&lab, n, "revoq_control_watchers", "").await? == 0.0 {
                return Ok(n);
            }
        }
        Err(anyhow::anyhow!("every replica serves a broker node"))
    };
    let replica = without_node.await?;
    let backend = backend.at(lab.rest(replica)?);
    let open = async |count: usize| {
        let is_reached = || async {
            let open = metric(&lab, replica, "revoq_control_publish_requests_open", "").await?;
            Ok((open == count as f64).then_some(()))
        };
        until("the requests wait", TIMEOUT, is_reached).await
    };
    let command = |topic: &str, n: usize| {
        backend.publish(json!({"topic": topic, "payload": n.to_string(), "qos": 1, "wait": "5m"}))
    };
    let _devices =
        (responder(&lab, 1, "5", "new", REQUESTS + 1).await?, responder(&lab, 0, "3", "old", 50).await?);
    // The device replies only after one more command, and in reverse order.
    let release = async { open(REQUESTS).await.map(|()| command("new", REQUESTS))?.await };
    let (replies, _) = tokio::try_join!(try_join_all((0..REQUESTS).map(|n| command("new", n))), release)?;
    let in_order = try_join_all((0..50).map(|n| command("old", n))).await?;
    for (n, done) in replies.iter().enumerate().chain(in_order.iter().enumerate()) {
        ensure!(done["reply"]["payload"] == format!("done {n}"), "request {n}: {done}");
    }
    open(0).await?;

    lab.cluster.stop_replica(replica).await;
    let audit = lab.revoqctl_ok(&["audit", "list", "--all", "--output", "json"]).await?;
    let counts = audit.split("\"detail\"").filter(|entry| entry.contains(" more message"));
    let counted: usize =
        counts.filter_map(|entry| entry.split(['"', ' ']).find_map(|word| word.parse::<usize>().ok())).sum();
    let entries = audit.matches("message.publish").count();
    ensure!(
        entries < 30 && counted + entries - audit.matches(" more message").count() >= REQUESTS + 51,
        "{audit}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_requests_are_limited_and_end_when_their_broker_node_stops() -> Result<()> {
    const FITTING: usize = 383;
    let mut lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("lease", "1m").await?;
    lab.set("message_access", "allow").await?;
    let mut device = lab.connect(0, &lab.issue("slow").await?, "slow").await?;
    device.subscribe("slow").await?;
    let tenant = "default".to_owned();
    let topic = "slow".to_owned();
    let payload = vec![b'x'; 256 * 1024].into();
    let request =
        v1::PublishMessageRequest { tenant, topic, payload, wait_ms: 300_000, ..Default::default() };
    let client = PublishingClient::new(lab.channel(0)?);
    let send = || {
        let mut client = client.clone();
        let request = request.clone();
        async move { client.publish(request).await }
    };
    let mut waiting = Vec::new();
    // One at a time, because a request ends at once if the device's mailbox has no room for its message.
    for _ in 0..FITTING {
        waiting.push(tokio::spawn(send()));
        device.next_message().await?;
    }
    let refused = send().await.err().context("the request beyond the limit was accepted")?;
    ensure!(refused.code() == tonic::Code::ResourceExhausted, "{refused}");
    ensure!(metric(&lab, 0, "revoq_control_limit_refusals_total", "publish_requests").await? == 1.0);
    lab.cluster.stop_broker(0).await;
    for result in tokio::time::timeout(TIMEOUT, try_join_all(waiting)).await?? {
        ensure!(
            result.is_err_and(|status| status.code() == tonic::Code::DeadlineExceeded),
            "the outcome is unknown"
        );
    }
    ensure!(
        send().await.is_err_and(|status| status.code() == tonic::Code::Unavailable),
        "nothing was published"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

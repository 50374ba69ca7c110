//! The content of requests, retries and skipped messages.

use anyhow::{Context, Result, bail, ensure};
use revoq_credentials::pem;
use revoq_mqtt::{Forwarded, ForwardedProperty, Packet, PacketId};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::{http, mqtt, until};
use serde_json::{Value, json};

use super::{Receiver, TIMEOUT, create, payload, start, succeed, wait_for_error, wait_for_status, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_events_arrive_signed_and_in_order() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let Packet::Publish(mut binary) = mqtt::message("data/ü", "", Some(PacketId::FIRST))? else {
        bail!("PUBLISH")
    };
    binary.payload = vec![0xff, 0, 1].into();
    binary.properties.forwarded = Forwarded::new([ForwardedProperty::User("unit".parse()?, "K".parse()?)])?;
    publisher.send(&Packet::Publish(binary)).await?;
    publisher.receive().await?;
    publisher.send(&mqtt::message("data/a", "QoS 0", None)?).await?;
    publisher.publish_acknowledged("other", "no match").await?;
    let text = "{\"t\": \"20 °C\"}\n";
    for payload in [text, "", "last"] {
        publisher.publish_acknowledged("data/a", payload).await?;
    }
    receiver.expect(&["/wAB", "QoS 0", text, "", "last"]).await?;
    let requests = receiver.requests()?;
    let first = &requests[0]["messages"][0];
    ensure!(first["encoding"] == "base64" && first["topic"] == "data/ü", "{first}");
    ensure!(first["user_properties"] == json!([["unit", "K"]]), "{first}");
    ensure!(requests.iter().all(|one| one["port"] == requests[0]["port"]), "the connection is not reused");
    wait_for_status(&lab, |now| now["state"] == "active" && now["delivered"] == 5 && now["backlog"] == 0)
        .await?;

    succeed(&lab, "webhook delete hook --yes").await?;
    lab.set("events", "on").await?;
    create(&lab, "$revoq/events/presence/#", &receiver.url).await?;
    publisher.publish_acknowledged("data/a", "after the deletion").await?;
    let _valve = lab.connect(0, &lab.issue("valve").await?, "valve").await?;
    let messages = receiver.messages_until("valve").await?;
    let event: Value = serde_json::from_str(payload(&messages[5]))?;
    ensure!(event["type"] == "presence.connected" && event["device"] == "valve", "{event}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_are_retried_and_only_a_rejected_message_is_skipped() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    write(&lab, "webhook.refuse", "429 2")?;
    let large = "l".repeat(300 * 1024);
    let half = "h".repeat(130 * 1024);
    for payload in ["a", "b", "poison", "c", &large, &half, &half, "end"] {
        publisher.publish_acknowledged("data/a", payload).await?;
    }
    wait_for_error(&lab, "429").await?;
    write(&lab, "webhook.refuse", "401 3600")?;
    ensure!(wait_for_error(&lab, "401").await?["backlog"] == 8);
    let requests = receiver.requests()?;
    let time = |n: usize| requests[n]["time"].as_f64().context("a time");
    ensure!(time(1)? - time(0)? > 1.9, "Retry-After is ignored");
    ensure!(requests[0]["id"] == requests[1]["id"] && requests[0]["messages"] == requests[1]["messages"]);

    // The receiver responds with 400 until it has one of the last two secrets.
    let update = format!("webhook update hook --rotate-secret --url {}/new", receiver.url);
    let secret = succeed(&lab, &update).await?.out;
    succeed(&lab, &update).await?;
    ensure!(wait_for_error(&lab, "check its secret").await?["skipped"] == 0);
    std::fs::remove_file(lab.directory().join("webhook.refuse"))?;
    succeed(&lab, "cluster rotate-key").await?;
    write(&lab, "webhook.secret", secret)?;
    receiver.expect(&["a", "b", "c", &large, &half, &half, "end"]).await?;
    for request in receiver.requests()?.iter().filter(|request| request["status"] == 200) {
        let messages = request["messages"].as_array().context("a list")?;
        let bytes: usize = messages.iter().map(|message| payload(message).len()).sum();
        ensure!(request["path"] == "/new" && (messages.len() == 1 || bytes <= 256 * 1024), "{bytes} bytes");
    }
    let status = wait_for_status(&lab, |now| now["delivered"] == 7).await?;
    ensure!(status["skipped"] == 1 && status["dropped"] == 0 && status["state"] == "active", "{status}");
    let metrics = lab.cluster.layout().replicas[0].http;
    ensure!(http::metric(metrics, "revoq_control_webhook_skipped_total", "").await? == 1.0);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_needs_a_trusted_certificate_and_evictions_are_counted_meanwhile() -> Result<()> {
    let (lab, _plain, mut publisher) = start().await?;
    let authority = ExternalAuthority::root("Servers")?;
    let leaf = authority.leaf_with("receiver", |params| {
        params.subject_alt_names = vec![rcgen::SanType::IpAddress([127, 0, 0, 1].into())];
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    })?;
    let key = pem::encode("PRIVATE KEY", leaf.key.secret_der());
    write(&lab, "receiver.pem", [pem::encode_certificates(&leaf.chain), key].concat())?;
    let receiver = Receiver::start(&lab, &["127.0.0.1:0", "receiver.pem"]).await?;
    succeed(&lab, &format!("webhook update hook --url {}", receiver.url.replace("http", "https"))).await?;
    lab.wait_feature("quotas").await?;
    succeed(&lab, "setting set quota_queue_messages 8").await?;
    let mut published = 0;
    while wait_for_status(&lab, |_| true).await?["dropped"] == 0 {
        ensure!(published < 2000, "nothing is evicted");
        publisher.publish_acknowledged("data/a", &format!("<{published}>")).await?;
        published += 1;
    }
    wait_for_error(&lab, "certificate").await?;
    write(&lab, "servers.pem", authority.pem())?;
    succeed(&lab, "authority trust servers --certificate servers.pem").await?;
    succeed(&lab, "webhook update hook").await?;
    let received = receiver.messages_until(&format!("<{}>", published - 1)).await?.len();
    wait_for_status(&lab, |now| now["delivered"] == received && now["dropped"] == published - received)
        .await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_large_requests_are_limited_and_block_no_small_ones() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    for n in 0..5 {
        succeed(&lab, &format!("webhook create {n} --filter large --url http://{}", silent.local_addr()?))
            .await?;
    }
    publisher.publish_acknowledged("large", &"l".repeat(256 * 1024)).await?;
    let metrics = lab.cluster.layout().replicas[0].http;
    until("a request waits", TIMEOUT, || async {
        Ok((http::metric(metrics, "revoq_control_webhook_waits_total", "").await? > 0.0).then_some(()))
    })
    .await?;
    publisher.publish_acknowledged("data/a", "small").await?;
    receiver.expect(&["small"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recorded_publisher_is_a_field() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    publisher.publish_acknowledged("data/a", "unrecorded").await?;
    lab.set("publisher_identity", "on").await?;
    publisher.publish_acknowledged("data/a", "device").await?;
    succeed(&lab, "message publish data/a operator --qos 1").await?;
    let messages = receiver.messages_until("operator").await?;
    let [unrecorded, device, operator] = &messages[..] else { bail!("{messages:?}") };
    ensure!(unrecorded.get("publisher").is_none() && device.get("user_properties").is_none(), "{messages:?}");
    let issued = crate::revoqctl::json(&lab, "certificate list --device sensor").await?;
    let fingerprint = &issued["items"][0]["fingerprint"];
    let received = &device["publisher"]["received"];
    let expected = json!({
        "device": "sensor", "client_id": "sensor", "credentials": [fingerprint], "operator": false, "received": received,
    });
    ensure!(device["publisher"] == expected && received.is_string(), "{device}");
    ensure!(operator["publisher"]["operator"] == true, "{operator}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_renames_a_webhook_under_traffic_and_loses_nothing() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let file = format!(
        "[tenants.default.webhooks.renamed]\nfilter = 'data/#'\nurl = '{}'\nsecret = {{ file = 'webhook.secret' }}",
        receiver.url
    );
    write(&lab, "revoq.toml", file)?;
    let mut applying = Box::pin(succeed(&lab, "apply revoq.toml --prune"));
    let mut sent = 0;
    let done = loop {
        publisher.publish_acknowledged("data/a", &sent.to_string()).await?;
        sent += 1;
        if let Some(result) = futures_util::FutureExt::now_or_never(applying.as_mut()) {
            break result?;
        }
    };
    drop(applying);
    ensure!(done.out.contains("- webhook default/hook"), "{done:?}");
    publisher.publish_acknowledged("data/a", "last").await?;
    let messages = receiver.messages_until("last").await?;
    let received = std::collections::BTreeSet::from_iter(messages.iter().map(payload));
    ensure!(received.len() == sent + 1, "{} of {sent} messages", received.len() - 1);
    lab.cluster.shutdown().await;
    Ok(())
}

//! `revoqctl tenant usage`, its route and its metrics.

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use revoq_mqtt::{Connect, QoS, Version};
use revoq_proto::v1;
use revoq_proto::v1::tenants_client::TenantsClient;
use revoq_tests::{FleetConfig, InProcessTestCluster, ProcessFleet, http, until};
use serde_json::Value;

use super::{OLGA, TIMEOUT, rest_client, start, usage_of};
use crate::isolation::transport::HttpClient;
use crate::revoqctl::{fails, json, stdout, succeed};

async fn get(client: &HttpClient, target: &str) -> Result<Value> {
    let response = client.send("GET", target, "").await?.to_string();
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("a body")?.1)?)
}

async fn wait_metrics(lab: &InProcessTestCluster, is_expected: impl Fn(&str) -> bool) -> Result<()> {
    let address = lab.cluster.replica(0)?.http_address().context("an HTTP listener")?;
    let scrape = async || Ok(is_expected(&http::page(address, "/metrics").await?).then_some(()));
    until("the replica has the expected metrics", TIMEOUT, scrape).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_adds_up_the_nodes_and_a_tenant_sees_only_its_own() -> Result<()> {
    let lab = start(1, 2).await?;
    lab.wait_linked().await?;
    for line in ["authority create ca --tenant acme", "setting set quota_byte_rate 10MiB --tenant acme"] {
        succeed(&lab, line).await?;
    }
    let device = lab.issue_in("acme", "ca", "pump").await?;
    lab.set("quota_devices", "5").await?;
    let mut clients = [lab.connect(0, &device, "a").await?, lab.connect(1, &device, "b").await?];
    for client in &mut clients {
        client.subscribe("news").await?;
    }
    lab.connect(0, &device, "c").await?.publish_acknowledged("news", &"x".repeat(1_000)).await?;
    for client in &mut clients {
        client.next_message().await?;
    }
    let usage = until("the nodes have counted", TIMEOUT, async || {
        Ok(Some(usage_of(&lab, "acme").await?)
            .filter(|usage| usage["connections"] == 2 && usage["messages_out"] == 2))
    })
    .await?;
    ensure!(usage["devices"] == 1 && usage["messages_in"] == 1, "{usage}");
    ensure!(usage["bytes_in"].as_u64() > Some(1_000) && usage["bytes_out"].as_u64() > Some(2_000), "{usage}");
    ensure!(
        usage["quotas"]["quota_devices"] == 5 && usage["quotas"]["quota_byte_rate"] == 10 << 20,
        "{usage}"
    );
    ensure!(usage_of(&lab, "default").await?["messages_in"] == 0);

    let own = json(&lab, &format!("{OLGA} tenant usage")).await?;
    let page = get(&rest_client(&lab).await?, "/api/v1/usage").await?;
    for list in [own, page] {
        ensure!(list["items"][0]["messages_out"] == 2 && list["items"][1].is_null(), "{list}");
    }
    fails(&lab, &format!("{OLGA} tenant usage default"), "an administrator of tenant default").await?;
    fails(&lab, "tenant usage acne", "no tenant `acne`").await?;
    for line in ["tenant usage", "tenant usage acme"] {
        let text = stdout(&lab, line).await?;
        ensure!(text.contains("1 of 5") && text.contains("10.0 MiB/s"), "{text}");
    }
    wait_metrics(&lab, |page| {
        page.contains("revoq_control_tenant_devices{tenant=\"acme\"} 1\n")
            && page.contains("revoq_control_tenant_quota{tenant=\"acme\",setting=\"quota_devices\"} 5\n")
    })
    .await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_has_the_stored_messages_and_names_a_silent_node() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(1, 2) }).await?;
    fleet.wait_message_log().await?;
    let device = fleet.issue("pump").await?;
    let connect =
        Connect { clean_start: false, keepalive_s: 0, ..Connect::new(Version::V311, "pump".parse()?) };
    let mut client = fleet.connect_retrying(0, &device.leaf, connect, TIMEOUT).await?;
    client.subscribe_at("news", QoS::AtLeastOnce).await?;
    client.publish("news", &"x".repeat(1_000)).await?;
    until("the message is queued", TIMEOUT, async || {
        let usage = json(&fleet, "tenant usage default").await?["items"][0].take();
        Ok((usage["sessions"] == 1 && usage["queued_bytes"].as_u64() > Some(1_000)).then_some(()))
    })
    .await?;
    fleet.broker_process(1).pause().await?;
    let done = succeed(&fleet, "tenant usage").await?;
    ensure!(
        done.err.contains("are missing, because no response arrived") && done.err.contains("from its start"),
        "{done:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_and_metrics_cover_a_thousand_tenants() -> Result<()> {
    let lab = start(1, 1).await?;
    let tenants = TenantsClient::new(lab.channel(0)?);
    let create = async |n: usize| {
        tenants.clone().create(v1::CreateTenantRequest { name: format!("t{n:03}") }).await.map(drop)
    };
    stream::iter(0..1_000).map(create).buffer_unordered(50).try_collect::<()>().await?;
    succeed(&lab, "authority create ca --tenant t999").await?;
    lab.set("quota_devices", "7").await?;
    let _client = lab.connect(0, &lab.issue_in("t999", "ca", "pump").await?, "pump").await?;

    let list = json(&lab, "tenant usage").await?;
    let items = list["items"].as_array().context("a list")?;
    ensure!(items.len() == 1_002 && items.iter().all(|item| item["quotas"]["quota_devices"] == 7));
    ensure!(items[1_001]["tenant"] == "t999" && items[1_001]["connections"] == 1, "{}", items[1_001]);
    let token = json(&lab, "api-token create billing --role auditor").await?;
    let rest = HttpClient::with_token(lab.rest(0)?, token["token"].as_str().context("a token")?);
    let first = get(&rest, "/api/v1/usage?limit=1000").await?;
    let last =
        get(&rest, &format!("/api/v1/usage?cursor={}", first["next"].as_str().context("a cursor")?)).await?;
    ensure!(last["items"][1]["tenant"] == "t999" && last["next"].is_null(), "{last}");

    wait_metrics(&lab, |page| page.matches("revoq_control_tenant_devices{").count() == 1_002).await?;
    succeed(&lab, "tenant delete t500 --yes").await?;
    wait_metrics(&lab, |page| !page.contains("t500")).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

//! An operator lists and disconnects sessions across linked nodes.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{QoS, ReasonCode};
use revoq_tests::SessionEnd;
use serde_json::Value;
use tokio::time::timeout;

use super::{MeshFixture, NODES, TIMEOUT, message, publish};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_on_all_nodes_are_listed_and_disconnected_with_their_subscriptions() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    let other = fixture.lab.issue("other").await?;
    let mut subscribers = Vec::new();
    for node in 0..NODES {
        let mut subscriber = fixture.client(node, &format!("subscriber-{node}")).await?;
        subscriber.subscribe("news").await?;
        subscribers.push(subscriber);
    }
    let mut publisher = fixture.lab.connect(0, &other, "publisher").await?;
    let news = message("news", "all is well", QoS::AtLeastOnce)?;
    let list = ["session", "list", "--device", "device", "--output", "json"];
    let list =
        async || -> Result<Value> { Ok(serde_json::from_str(&fixture.lab.revoqctl_ok(&list).await?)?) };
    let sessions = list().await?;
    let items = sessions["items"].as_array().context("a list")?;
    for node in 1..=NODES {
        let name = format!("broker-{node}");
        let client_id = format!("subscriber-{}", node - 1);
        let is_it = |item: &&Value| item["node_name"] == *name && item["client_id"] == *client_id;
        ensure!(items.iter().filter(is_it).count() == 1, "{name}: {sessions:#}");
    }
    ensure!(items.len() == NODES, "{sessions:#}");
    ensure!(publish(&mut publisher, &news).await? == ReasonCode::Success, "the message has no subscribers");
    for subscriber in &mut subscribers {
        subscriber.next_message().await?;
    }

    fixture.lab.revoqctl_ok(&["session", "disconnect", "--device", "device"]).await?;
    for subscriber in subscribers {
        let end = subscriber.ended().await?;
        ensure!(matches!(end, SessionEnd::Disconnect(_)), "{end:?}");
    }
    ensure!(list().await?["items"] == Value::Array(Vec::new()), "some sessions remain");
    let unheard = async {
        while publish(&mut publisher, &news).await? != ReasonCode::NoMatchingSubscribers {}
        Ok::<_, anyhow::Error>(())
    };
    timeout(TIMEOUT, unheard).await.context("other nodes still forward to disconnected clients")??;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

//! Messages of shared subscriptions and retained messages survive a disconnection, like other queued
//! messages.

use std::collections::BTreeSet;

use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};

use super::*;

const GROUP: &str = "$share/workers/jobs/+";

/// The payloads that the client receives and acknowledges.
fn payloads(client: &mut MqttTestClient) -> impl Stream<Item = Result<String>> {
    stream::unfold(client, |client| async move { Some((next(client).await, client)) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_messages_of_a_member_go_to_another_member() -> Result<()> {
    let lab = lab(1, 2).await?;
    let (device, other) = (lab.issue("device").await?, lab.issue("other").await?);
    let (mut first, _) = connect_persistent(&lab, 0, &device, "first").await?;
    let (mut second, _) = connect_persistent(&lab, 1, &device, "second").await?;
    let mut clean = lab.connect(0, &device, "brief").await?;
    for member in [&mut first, &mut second, &mut clean] {
        member.subscribe(GROUP).await?;
    }
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    for number in 0..30 {
        publisher.publish_acknowledged("jobs/1", &number.to_string()).await?;
    }
    // This member disconnects without reading anything.
    drop(first);
    let mut share = 0;
    let both = stream::select(payloads(&mut second), payloads(&mut clean).inspect(|_| share += 1));
    let done: Vec<String> = both.take(30).try_collect().await?;
    ensure!((1..30).contains(&share), "the clean session received {share} of 30 messages");
    tokio::try_join!(expect_no_message(&mut second), expect_no_message(&mut clean))?;
    let each: BTreeSet<&String> = done.iter().collect();
    ensure!((each.len(), done.len()) == (30, 30), "expected each message once: {done:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_for_an_offline_group_go_to_the_first_member_that_reconnects() -> Result<()> {
    let lab = lab(1, 2).await?;
    let (device, other) = (lab.issue("device").await?, lab.issue("other").await?);
    for (n, id) in [(0, "first"), (1, "second")] {
        let (mut member, _) = connect_persistent(&lab, n, &device, id).await?;
        member.subscribe(GROUP).await?;
    }
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    for number in 0..10 {
        publisher.publish_acknowledged("jobs/1", &number.to_string()).await?;
    }
    let (mut back, _) = connect_persistent(&lab, 0, &device, "second").await?;
    let mut found: Vec<String> = payloads(&mut back).take(10).try_collect().await?;
    expect_no_message(&mut back).await?;
    found.sort();
    ensure!(found == ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"], "{found:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undelivered_retained_messages_arrive_after_a_reconnect() -> Result<()> {
    let lab = lab(1, 2).await?;
    let (device, other) = (lab.issue("device").await?, lab.issue("other").await?);
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    let topics: Vec<String> = (10..60).map(|number| format!("rooms/{number}")).collect();
    for topic in &topics {
        retain(&mut publisher, topic, topic).await?;
    }
    let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
    client.subscribe("rooms/+").await?;
    let mut found = vec![next(&mut client).await?, next(&mut client).await?];
    drop(client);
    let (mut client, present) = connect_persistent(&lab, 1, &device, "lasting").await?;
    ensure!(present, "the session is lost");
    while found.iter().collect::<BTreeSet<_>>().len() < topics.len() {
        let message = client.next_message().await?;
        ensure!(message.retain, "RETAIN is not set");
        found.push(text(&message));
    }
    let expected: BTreeSet<&String> = topics.iter().collect();
    ensure!(found.iter().collect::<BTreeSet<_>>() == expected, "{found:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

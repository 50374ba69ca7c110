//! Mesh link failures. No message may be duplicated or reordered, and none may be lost if it was acknowledged
//! while the destination node was alive.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::{
    DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, TestClusterHost, mqtt, until,
};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::support::{GRACE, LEASE, TIMEOUT, fence};

/// Makes a broker log each attempt to establish a link.
const DEBUG_LOGGING: (&str, &str) = ("REVOQ_BROKER_LOG", "revoq_broker=debug,info");

/// The payload that a [`NonstopPublisher`] sends while it is still authorized.
const EARLY: u32 = 1;
/// The payload that the publisher sends once it is no longer authorized. It must never be delivered.
const LATE: u32 = 2;
/// The payload with which another client marks the end of the test.
const END: u32 = 3;

/// Publishes consecutive numbers, one at a time, until `stop` fires. The task returns the count.
fn count_up(
    mut publisher: MqttTestClient,
    mut stop: tokio::sync::oneshot::Receiver<()>,
) -> JoinHandle<Result<u32>> {
    tokio::spawn(async move {
        let mut number = 0;
        while stop.try_recv().is_err() {
            publisher.publish_acknowledged("count/up", &number.to_string()).await?;
            number += 1;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(number)
    })
}

/// Receives and acknowledges the next number.
async fn next(subscriber: &mut MqttTestClient) -> Result<u32> {
    Ok(std::str::from_utf8(&subscriber.next_message().await?.payload)?.parse()?)
}

async fn start_cluster(config: FleetConfig) -> Result<(ProcessFleet, DeviceWithCertificate)> {
    let fleet = ProcessFleet::start(FleetConfig { replicas: 1, ..config }).await?;
    fleet.wait_linked().await?;
    let device = fleet.issue("counter").await?;
    Ok((fleet, device))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_link_resumes_without_loss_with_namespaces() -> Result<()> {
    let (fleet, device) = start_cluster(FleetConfig::default()).await?;
    fleet.hosts().require_namespaces()?;
    let mut subscriber = fleet.connect(1, &device, "subscriber").await?;
    subscriber.subscribe("count/#").await?;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let counting = count_up(fleet.connect(0, &device, "publisher").await?, stopped);
    let mut expected = 0;
    for cut in [Duration::from_millis(300), Duration::from_secs(3)] {
        while expected % 100 != 99 {
            ensure!(next(&mut subscriber).await? == expected, "expected message {expected}");
            expected += 1;
        }
        fleet.hosts().cut(TestClusterHost::Broker(0), TestClusterHost::Broker(1)).await?;
        tokio::time::sleep(cut).await;
        fleet.hosts().heal().await?;
        let healed = Instant::now();
        ensure!(next(&mut subscriber).await? == expected, "expected message {expected} after the cut");
        eprintln!("cut for {cut:?}; the next message arrived {:?} after healing", healed.elapsed());
        expected += 1;
    }
    let _ = stop.send(());
    let sent = counting.await??;
    while expected < sent {
        ensure!(next(&mut subscriber).await? == expected, "expected message {expected}");
        expected += 1;
    }
    let lost = fleet.metric(0, "revoq_broker_mesh_lost_messages_total", "").await?;
    ensure!(lost == 0.0, "{lost} messages were lost");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_or_paused_node_blocks_no_other_and_relinks() -> Result<()> {
    let (fleet, device) = start_cluster(FleetConfig { brokers: 3, ..FleetConfig::default() }).await?;
    let mut steady = fleet.connect(2, &device, "steady").await?;
    steady.subscribe("count/#").await?;
    let mut lost = fleet.connect(1, &device, "lost").await?;
    lost.subscribe("count/#").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    let mut number = 0;
    let mut exchange = async |publisher: &mut MqttTestClient, steady: &mut MqttTestClient| -> Result<()> {
        let begin = Instant::now();
        for _ in 0..200 {
            publisher.publish_acknowledged("count/up", &number.to_string()).await?;
            ensure!(next(steady).await? == number, "expected message {number}");
            number += 1;
        }
        eprintln!("200 messages in {:?}", begin.elapsed());
        Ok(())
    };
    exchange(&mut publisher, &mut steady).await?;
    // Pause until the lease and the grace period have expired.
    fleet.broker_process(1).pause().await?;
    tokio::time::sleep(LEASE + GRACE).await;
    exchange(&mut publisher, &mut steady).await?;
    fleet.broker_process(1).resume().await?;
    fleet.wait_linked().await?;
    exchange(&mut publisher, &mut steady).await?;

    fleet.broker_process(1).kill().await?;
    exchange(&mut publisher, &mut steady).await?;
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, TIMEOUT).await?;
    fleet.wait_linked().await?;
    let mut back = fleet.connect(1, &device, "back").await?;
    back.subscribe("count/#").await?;
    publisher.send(&mqtt::message("count/up", "7", None)?).await?;
    ensure!(next(&mut back).await.context("the restarted node received nothing")? == 7, "expected message 7");
    Ok(())
}

/// Returns the logs of both brokers after the given offsets.
fn logs(fleet: &ProcessFleet, since: [usize; 2]) -> String {
    (0..2).map(|n| fleet.broker_process(n).log_since(since[n])).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_is_down_is_listed_and_logged_once_with_namespaces() -> Result<()> {
    let (fleet, _) =
        start_cluster(FleetConfig { broker_environment: vec![DEBUG_LOGGING], ..FleetConfig::default() })
            .await?;
    fleet.hosts().require_namespaces()?;
    let lists = |is_down: bool| {
        let fleet = &fleet;
        async move {
            let nodes = fleet.revoqctl_ok(&["cluster", "nodes"]).await?;
            ensure!(nodes.lines().next().is_some_and(|head| head.ends_with("NO LINK TO")), "{nodes}");
            let says = |node: &str, other: &str| {
                nodes.lines().any(|line| line.contains(node) && line.trim_end().ends_with(other) == is_down)
            };
            Ok((says("broker-1 ", "broker-2") && says("broker-2 ", "broker-1")).then_some(()))
        }
    };
    until("no link is down", TIMEOUT, || lists(false)).await?;
    let since = [0, 1].map(|n| fleet.broker_process(n).log_length());
    fleet.hosts().cut(TestClusterHost::Broker(0), TestClusterHost::Broker(1)).await?;
    until("the link is listed as down", TIMEOUT, || lists(true)).await?;
    until("a second attempt has failed", TIMEOUT, || async {
        Ok(logs(&fleet, since).contains("still no link").then_some(()))
    })
    .await?;
    fleet.hosts().heal().await?;
    until("the link is up again", TIMEOUT, || lists(false)).await?;
    let said = logs(&fleet, since);
    for once in ["no link to another broker node", "linked again"] {
        ensure!(said.matches(once).count() == 1, "{once:?} must be logged once:\n{said}");
    }
    Ok(())
}

/// A client that publishes a number every millisecond, even after it is disconnected.
struct NonstopPublisher {
    number: watch::Sender<u32>,
    /// Returns how many times [`LATE`] was sent.
    task: JoinHandle<Result<usize>>,
}

impl NonstopPublisher {
    fn start(mut client: MqttTestClient) -> NonstopPublisher {
        let (number, numbers) = watch::channel(EARLY);
        let task = tokio::spawn(async move {
            let mut late = 0;
            while numbers.has_changed().is_ok() {
                let number = *numbers.borrow();
                let sent = client.send(&mqtt::message("count/up", &number.to_string(), None)?).await;
                late += usize::from(sent.is_ok() && number == LATE);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Ok(late)
        });
        NonstopPublisher { number, task }
    }

    /// Switches to the payload that must not be delivered.
    fn send_late(&self) {
        self.number.send_replace(LATE);
    }

    /// Stops publishing. Fails if [`LATE`] was never sent.
    async fn stop(self) -> Result<()> {
        drop(self.number);
        let late = self.task.await??;
        ensure!(late > 0, "the publisher was disconnected before it could send a late message");
        Ok(())
    }
}

/// Checks that every message before [`END`] is [`EARLY`].
async fn expect_no_late_message(subscriber: &mut MqttTestClient) -> Result<()> {
    loop {
        match next(subscriber).await? {
            EARLY => {}
            END => return Ok(()),
            other => anyhow::bail!("received the late message {other}"),
        }
    }
}

/// The removed node is partitioned from the control plane, and keeps serving its clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_forwards_nothing_once_the_removal_is_confirmed_with_namespaces() -> Result<()> {
    let settings = vec![("lease", "30s"), ("stale_grace", "1s")];
    let (fleet, device) = start_cluster(FleetConfig {
        settings,
        broker_environment: vec![DEBUG_LOGGING],
        ..FleetConfig::default()
    })
    .await?;
    fleet.hosts().require_namespaces()?;
    let row = async |n: usize| {
        let name = TestClusterHost::Broker(n).to_string();
        let status = fleet.status(0).await?;
        status.nodes.into_iter().find(|node| node.name == name).context(name)
    };
    // Remove the node that initiates the link, so that it tries to reconnect.
    let leaving = usize::from(row(1).await?.node > row(0).await?.node);
    let stays = 1 - leaving;
    let mut subscriber = fleet.connect(stays, &device, "subscriber").await?;
    subscriber.subscribe("count/#").await?;
    let publisher = NonstopPublisher::start(fleet.connect(leaving, &device, "babbler").await?);
    ensure!(next(&mut subscriber).await? == EARLY, "expected an early message");

    let log = fleet.broker_process(leaving).log_length();
    fleet.hosts().cut(TestClusterHost::Broker(leaving), TestClusterHost::Replica(0)).await?;
    let removed = ["cluster", "remove", &row(leaving).await?.node.to_string(), "--output", "json"];
    let removed: serde_json::Value = serde_json::from_str(&fleet.revoqctl_ok(&removed).await?)?;
    let revision = removed["revision"].as_u64().context("the output has no revision")?;
    until("the other node confirms the removal", TIMEOUT, || async {
        Ok((row(stays).await?.revision >= revision).then_some(()))
    })
    .await?;
    publisher.send_late();
    until("the removed node has tried to relink", TIMEOUT, || async {
        Ok(fleet.broker_process(leaving).log_since(log).contains("still no link").then_some(()))
    })
    .await?;
    publisher.stop().await?;
    fleet.connect(stays, &device, "end").await?.publish_acknowledged("count/up", &END.to_string()).await?;
    expect_no_late_message(&mut subscriber).await
}

/// The node is paused, or partitioned from the control plane, for longer than its lease, so the fence
/// completes without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_node_forwards_nothing_from_a_denied_device() -> Result<()> {
    let settings = vec![("lease", "3s"), ("stale_grace", "1s"), ("cut_deadline", "60s")];
    let (fleet, device) = start_cluster(FleetConfig { settings, ..FleetConfig::default() }).await?;
    let denied = fleet.issue("denied").await?;
    let mut subscriber = fleet.connect(0, &device, "subscriber").await?;
    subscriber.subscribe("count/#").await?;
    for is_stopped in [true, false] {
        let publisher = NonstopPublisher::start(fleet.connect(1, &denied, "denied").await?);
        ensure!(next(&mut subscriber).await? == EARLY, "expected an early message");
        if is_stopped {
            fleet.broker_process(1).pause().await?;
        } else {
            fleet.hosts().cut(TestClusterHost::Broker(1), TestClusterHost::Replica(0)).await?;
        }
        fence(&fleet, 0, Transition::Suspend, &denied).await?.expect(1, FenceState::Fenced)?;
        publisher.send_late();
        if is_stopped {
            fleet.broker_process(1).resume().await?;
        } else {
            fleet.hosts().heal().await?;
        }
        fleet.broker_ready(1, TIMEOUT).await?;
        fleet.wait_linked().await?;
        publisher.stop().await?;
        fleet.connect(1, &device, "end").await?.publish_acknowledged("count/up", &END.to_string()).await?;
        expect_no_late_message(&mut subscriber).await.with_context(|| format!("stopped: {is_stopped}"))?;
        fence(&fleet, 0, Transition::Reactivate, &denied).await?.expect(1, FenceState::Confirmed)?;
    }
    Ok(())
}

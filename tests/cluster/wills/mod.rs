//! A will is authorized at the time it fires, whatever triggers it.
//!
//! Every will here is retained, and its topic is the client id of its client. Tests wait until the expected
//! number of wills is counted as dropped, and then check which wills were published.

mod credentials;
mod faults;
mod jwt_refresh;
pub(crate) mod jwts;
mod policies;
mod upgrade;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail, ensure};
use revoq_mqtt::{Connect, QoS, Version, Will};
use revoq_proto::v1::policy_clients::{All, Clients};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Every client may publish to this topic, to find the end of its pending messages.
const MARKER: &str = "wills/marker";
/// A delay or session expiry that no test outlasts, in seconds.
const NEVER: u32 = 3600;
const OPEN: &str = "allow connect\nallow publish,subscribe #\nallow publish,subscribe $SYS/#";

/// Starts one replica and two broker nodes.
async fn start(sessions: &'static str, more: &[(&'static str, &'static str)]) -> Result<ProcessFleet> {
    let settings = [&[("sessions", sessions)], more].concat();
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 2) }).await?;
    fleet.wait_linked().await?;
    if sessions == "replicated" {
        wait_enabled(&fleet).await?;
    }
    Ok(fleet)
}

/// Waits until the message log authorizes wills. The leader enables `member-search` after it has submitted
/// the rule for wills.
async fn wait_enabled(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_feature("member-search").await
}

/// Sets the policy of all clients, and waits for its fence. Operations that `statements` do not match are
/// allowed.
async fn set_policy(fleet: &ProcessFleet, statements: &str) -> Result<()> {
    let policy = format!("allow publish {MARKER}\n{statements}\n{OPEN}");
    fleet.apply_policy("all", &policy, Clients::All(All {})).await.map(drop)
}

fn without_will(client_id: &str, expiry_s: u32) -> Result<Connect> {
    let mut connect = Connect::new(Version::V5, client_id.parse()?);
    connect.clean_start = true;
    connect.keepalive_s = 0;
    connect.properties.session_expiry_s = Some(expiry_s);
    Ok(connect)
}

fn with_will(topic: &str, delay_s: u32, expiry_s: u32) -> Result<Connect> {
    let will = Will { retain: true, delay_s, ..packets::will(topic, "offline", QoS::AtLeastOnce)? };
    Ok(Connect { will: Some(will), ..without_will(topic, expiry_s)? })
}

/// Retries while the broker node is not serving.
async fn connect(
    fleet: &ProcessFleet,
    n: usize,
    device: &DeviceWithCertificate,
    connect: Connect,
) -> Result<MqttTestClient> {
    fleet.connect_retrying(n, &device.leaf, connect, TIMEOUT).await
}

/// Waits until the broker nodes have noticed which connections are closed.
async fn wait_connected(fleet: &ProcessFleet, expected: usize) -> Result<()> {
    until("the other clients are offline", TIMEOUT, || async {
        Ok((fleet.sessions().await?.sessions.len() == expected).then_some(()))
    })
    .await
}

/// Waits until the running processes have counted `expected` dropped wills for this cause.
async fn wait_dropped(fleet: &ProcessFleet, cause: &str, expected: usize) -> Result<()> {
    let count = || async {
        let mut pages = Vec::new();
        for n in 0..fleet.brokers() {
            pages.extend(fleet.metrics(n).await.ok());
        }
        for n in fleet.running_replicas().await? {
            pages.push(fleet.replica_metrics(n).await?);
        }
        let series = format!("dropped_wills_total{{cause=\"{cause}\"}} ");
        let rows = pages.iter().flat_map(|page| page.lines()).filter_map(|row| row.split_once(&series));
        anyhow::Ok(rows.map(|(_, count)| count.parse::<usize>()).sum::<Result<usize, _>>()?)
    };
    let reached = until(cause, TIMEOUT, || async { Ok((count().await? >= expected).then_some(())) }).await;
    let counted = count().await?;
    ensure!(
        reached.is_ok() && counted == expected,
        "{counted} wills were dropped for {cause}, not {expected}"
    );
    Ok(())
}

/// Expects exactly one message on each of these topics, and no others.
async fn expect(subscriber: &mut MqttTestClient, topics: &[String]) -> Result<()> {
    let mut missing: BTreeSet<&String> = topics.iter().collect();
    while !missing.is_empty() {
        let message = subscriber.next_message().await.map_err(|error| anyhow!("{missing:?}: {error}"))?;
        let topic = message.topic.to_string();
        ensure!(topic == MARKER || missing.remove(&topic), "a will on {topic} was published");
    }
    // The markers of other subscribers arrive too.
    let own = rand::random::<u64>().to_string();
    subscriber.publish(MARKER, &own).await?;
    loop {
        let message = subscriber.next_message().await?;
        ensure!(message.topic.as_str() == MARKER, "a will on {} was published", message.topic);
        if message.payload == own {
            return Ok(());
        }
    }
}

/// Checks that broker node `n` has retained messages on exactly these topics below `wills`.
async fn expect_retained(fleet: &ProcessFleet, n: usize, topics: &[String]) -> Result<()> {
    let mut reader = connect(fleet, n, &fleet.issue("reader").await?, without_will("reader", 0)?).await?;
    reader.subscribe("wills/#").await?;
    expect(&mut reader, topics).await
}

/// A will delay or session expiry during which a test has to complete a change.
#[derive(Clone, Copy)]
struct WillDelayWindow {
    seconds: u32,
    started: Instant,
}

impl WillDelayWindow {
    fn is_running(self) -> bool {
        self.started.elapsed() < Duration::from_secs(self.seconds.into())
    }
}

/// Repeats a scenario with longer timers until it returns `true`, which means that it completed its change
/// before the timer expired.
async fn with_timers(scenario: impl AsyncFn(u32) -> Result<bool>) -> Result<()> {
    for seconds in [3, 8, 18] {
        if scenario(seconds).await? {
            return Ok(());
        }
    }
    bail!("a change took longer than the longest will delay")
}

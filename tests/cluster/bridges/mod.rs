//! Bridges to mosquitto and to a second Revoq cluster.

/// Runs a scenario against both peers, each with both protocol versions and both kinds of credential.
macro_rules! with_every_peer {
    ($scenario:ident) => {
        mod $scenario {
            with_every_peer!($scenario, mosquitto_3, Mosquitto, V311, Password);
            with_every_peer!($scenario, mosquitto_5, Mosquitto, V5, Certificate);
            with_every_peer!($scenario, revoq_3, Revoq, V311, Certificate);
            with_every_peer!($scenario, revoq_5, Revoq, V5, Password);
        }
    };
    ($scenario:ident, $name:ident, $kind:ident, $version:ident, $login:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() -> anyhow::Result<()> {
            use $crate::bridges::peer::{Login, Peer, PeerKind};
            let peer = Peer::start(PeerKind::$kind, revoq_mqtt::Version::$version, Login::$login).await?;
            Box::pin(super::$scenario(peer)).await
        }
    };
}

mod aws;
mod certificates;
mod clients;
mod configuration;
mod delivery;
mod fence;
mod import;
mod limits;
mod migration;
mod mistakes;
mod mosquitto;
mod outages;
mod peer;
mod recovery;
mod refusals;

use std::time::Duration;

use anyhow::Result;
use revoq_tests::{ClusterAccess, FleetConfig, ProcessFleet, until};
use serde_json::Value;

use crate::revoqctl::{json, run, succeed};
use clients::Endpoint;
use peer::Peer;

const TIMEOUT: Duration = Duration::from_secs(60);
const BOTH_WAYS: &str = "--out up/# --in down/#";

/// A cluster with default settings, on loopback, where it can reach its peer.
fn fleet_config(replicas: usize, brokers: usize) -> FleetConfig {
    let settings = vec![("sessions", "replicated")];
    let sized = FleetConfig::sized(replicas, brokers);
    FleetConfig { settings, is_on_loopback: true, has_static_peers: true, ..sized }
}

/// Starts a cluster that permits bridges. The endpoint is that of its first broker node.
async fn start(replicas: usize, brokers: usize) -> Result<(ProcessFleet, Endpoint)> {
    start_with(fleet_config(replicas, brokers)).await
}

async fn start_with(config: FleetConfig) -> Result<(ProcessFleet, Endpoint)> {
    let fleet = ProcessFleet::start(config).await?;
    permit_bridges(&fleet).await?;
    let endpoint = Endpoint::new(&fleet, 0, &fleet.issue("tester").await?)?;
    Ok((fleet, endpoint))
}

async fn permit_bridges(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_feature("format-5").await?;
    succeed(fleet, "setting set message_access allow").await?;
    succeed(fleet, "setting set outbound_allow 127.0.0.1").await.map(drop)
}

/// Creates a bridge, and waits until it is active.
async fn create(cluster: &ClusterAccess, name: &str, peer: &Peer, rules: &str) -> Result<()> {
    succeed(cluster, &format!("bridge create {name} {} {rules}", peer.options())).await?;
    wait_until_drained(cluster, name).await.map(drop)
}

async fn wait_for_status(
    cluster: &ClusterAccess,
    name: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let line = format!("bridge show {name} --output json");
    let show = || run(cluster, &line);
    let poll = || async { Ok(serde_json::from_str::<Value>(&show().await?.out).ok().filter(&condition)) };
    match until("the status of the bridge", TIMEOUT, poll).await {
        Ok(status) => Ok(status),
        Err(error) => Err(error.context(format!("{:?}", show().await?))),
    }
}

async fn wait_until_drained(cluster: &ClusterAccess, name: &str) -> Result<Value> {
    wait_for_status(cluster, name, |now| now["state"] == "active" && now["backlog"] == 0).await
}

/// Waits until the bridge is failing with an error that contains `cause`, which is in lower case.
async fn wait_for_error(cluster: &ClusterAccess, name: &str, cause: &str) -> Result<Value> {
    let has_cause = |now: &Value| now["last_error"].to_string().to_lowercase().contains(cause);
    let status = wait_for_status(cluster, name, |now| now["state"] == "failing" && has_cause(now)).await;
    status.map_err(|error| error.context(format!("no error with {cause:?}")))
}

/// Waits until the backlog is empty and `count` messages are set aside, and returns those.
async fn wait_for_set_aside(cluster: &ClusterAccess, name: &str, count: usize) -> Result<Vec<Value>> {
    wait_for_status(cluster, name, |now| now["set_aside"] == count && now["backlog"] == 0).await?;
    let mut listed = json(cluster, &format!("bridge set-aside {name}")).await?;
    Ok(serde_json::from_value(listed["items"].take())?)
}

/// Kills the leader of the message log, which runs the bridges, once the other replicas can replace it.
async fn kill_leader(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_ready().await?;
    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await
}

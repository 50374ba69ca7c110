//! Released binaries alongside current ones. They interoperate until a new feature is used, and a feature is
//! used only once every node supports it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::{ProcessOutput, binary};
use revoq_tests::released::{FIRST, UnpackedRelease};
use revoq_tests::{FleetConfig, LeafCertificate, MqttTestClient, ProcessFleet, TestClusterHost, until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A registered leaf certificate, and the certificate file of the external authority that signed it.
struct ExternalDevice {
    leaf: LeafCertificate,
    authority: PathBuf,
}

impl ExternalDevice {
    async fn register(fleet: &ProcessFleet) -> Result<ExternalDevice> {
        let external = ExternalAuthority::root("Factory CA")?;
        let leaf = external.leaf("m1", 1)?;
        fleet.register("m1", &leaf.chain[0]).await?;
        let authority = fleet.directory().join("ca.pem");
        std::fs::write(&authority, external.pem())?;
        Ok(ExternalDevice { leaf, authority })
    }

    /// Trusts the authority, and thereby links the leaf certificate to it. The first release does not support
    /// such links.
    async fn trust(&self, fleet: &ProcessFleet) -> Result<ProcessOutput> {
        let file = self.authority.to_str().context("the path is not UTF-8")?;
        fleet.revoqctl(&["authority", "trust", "external", "--certificate", file]).await
    }
}

/// On each broker, connects a device, suspends it with the released `revoqctl`, and reactivates it with the
/// current one.
async fn suspend_and_reactivate(
    released: &UnpackedRelease,
    fleet: &ProcessFleet,
    device: &str,
) -> Result<()> {
    let issued = fleet.issue(device).await?;
    for n in 0..fleet.brokers() {
        let client = fleet.connect(n, &issued, device).await?;
        released.revoqctl_ok(fleet, &["certificate", "suspend", "--device", device, "--wait"]).await?;
        client.ended().await?;
        ensure!(fleet.try_connect(n, &issued, device).await?.is_err(), "accepted while suspended");
        fleet.revoqctl_ok(&["certificate", "reactivate", "--device", device, "--wait"]).await?;
    }
    Ok(())
}

/// Starts a cluster with released binaries, and upgrades its control plane.
///
/// A feature is enabled as soon as every node supports it, so an old broker cannot join a new cluster later.
async fn with_old_brokers(released: &UnpackedRelease, brokers: usize) -> Result<ProcessFleet> {
    let old = released.path("revoq-broker");
    let mut binaries: Vec<_> = (0..brokers).map(|n| (TestClusterHost::Broker(n), old.clone())).collect();
    binaries.push((TestClusterHost::Replica(0), released.path("revoq-control")));
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(1, brokers) }).await?;
    fleet.upgrade_replica(0).await?;
    Ok(fleet)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_of_the_first_release_serves_until_a_new_feature_is_used() -> Result<()> {
    let released = UnpackedRelease::find(FIRST)?;
    let fleet = with_old_brokers(&released, 2).await?;
    fleet.upgrade_broker(0).await?;
    suspend_and_reactivate(&released, &fleet, "pump").await?;

    let machine = ExternalDevice::register(&fleet).await?;
    let refused = machine.trust(&fleet).await?;
    ensure!(refused.code == 4 && refused.err.contains("broker-2"), "{refused:?}");
    let status = fleet.status(0).await?;
    ensure!(status.features.is_empty(), "{status:?}");
    let lacks =
        |name: &str| status.nodes.iter().filter(|node| node.name == name).any(|node| !node.lacks.is_empty());
    ensure!(lacks("broker-2") && !lacks("broker-1") && !lacks("replica-1"), "{status:?}");
    ensure!(!fleet.revoqctl_ok(&["authority", "list"]).await?.contains("external"), "authority was added");

    fleet.broker_process(1).terminate(TIMEOUT).await?;
    let trusted = machine.trust(&fleet).await?;
    ensure!(trusted.code == 0, "{trusted:?}");
    ensure!(fleet.status(0).await?.features.iter().any(|name| name == "linked-certificates"), "not in use");
    let client =
        fleet.connect_leaf(0, &machine.leaf, "m1").await?.context("the registered leaf was rejected")?;
    fleet.revoqctl_ok(&["authority", "revoke", "external", "--yes", "--wait"]).await?;
    client.ended().await?;

    fleet.start_broker(1).await?;
    let ended = fleet.broker_process(1).wait_for_exit(TIMEOUT).await?;
    let log = fleet.broker_process(1).log();
    ensure!(!ended.success() && log.contains("start a newer release"), "{ended}: {log}");
    fleet.broker_process(1).replace_binary(binary("revoq-broker")?).await;
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, TIMEOUT).await?;
    ensure!(
        fleet.connect_leaf(1, &machine.leaf, "m1").await?.is_none(),
        "the upgraded broker accepts a revoked leaf"
    );
    Ok(())
}

/// Until then, each broker delivers only locally. Connected clients need not reconnect or resubscribe.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_cross_nodes_once_the_last_broker_is_upgraded() -> Result<()> {
    let released = UnpackedRelease::find(FIRST)?;
    let fleet = with_old_brokers(&released, 3).await?;
    for n in [0, 1] {
        fleet.upgrade_broker(n).await?;
    }
    let device = fleet.issue("device").await?;
    let subscriber = async |n: usize| -> Result<MqttTestClient> {
        let mut subscriber = fleet.connect(n, &device, &format!("subscriber-{n}")).await?;
        subscriber.subscribe_at("news", QoS::AtMostOnce).await?;
        Ok(subscriber)
    };
    let publish = async |n: usize, text: &str| -> Result<()> {
        fleet.connect(n, &device, "publisher").await?.publish_acknowledged("news", text).await
    };
    let mut subscribers = [subscriber(0).await?, subscriber(1).await?, subscriber(2).await?];
    for n in 0..3 {
        publish(n, &format!("of {n}")).await?;
    }
    for (n, subscriber) in subscribers.iter_mut().enumerate() {
        ensure!(subscriber.next_message().await?.payload == format!("of {n}"), "expected a local message");
    }
    ensure!(fleet.status(0).await?.features.is_empty(), "a new feature is in use");

    fleet.upgrade_broker(2).await?;
    fleet.wait_linked().await?;
    subscribers[2] = subscriber(2).await?;
    for n in 0..3 {
        publish(n, &format!("for all, of {n}")).await?;
        for subscriber in &mut subscribers {
            ensure!(
                subscriber.next_message().await?.payload == format!("for all, of {n}"),
                "the message from broker {n} must reach every node"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_upgraded_one_by_one() -> Result<()> {
    let released = UnpackedRelease::find(FIRST)?;
    let old = released.path("revoq-control");
    let binaries = (0..3).map(|n| (TestClusterHost::Replica(n), old.clone())).collect();
    let fleet = ProcessFleet::start(FleetConfig { brokers: 1, binaries, ..FleetConfig::default() }).await?;
    // The current broker and `revoqctl` work with the released control plane.
    suspend_and_reactivate(&released, &fleet, "pump-0").await?;
    let machine = ExternalDevice::register(&fleet).await?;
    for n in 0..3 {
        fleet.upgrade_replica(n).await?;
        suspend_and_reactivate(&released, &fleet, &format!("pump-{}", n + 1)).await?;
        fleet.wait_for_agreement(TIMEOUT).await?;
        if n == 0 {
            let refused = machine.trust(&fleet).await?;
            ensure!(refused.code == 4 && refused.err.contains("replica-3"), "{refused:?}");
        }
    }
    let trusted = machine.trust(&fleet).await?;
    ensure!(trusted.code == 0, "{trusted:?}");

    // Downgrade one replica. The released binary would misread the log, so that replica receives no entries
    // and the other replicas continue.
    let stale = fleet.replica_process(2);
    stale.terminate(TIMEOUT).await?;
    stale.replace_binary(old).await;
    fleet.start_replica(2).await?;
    until("the others have a leader", TIMEOUT, || async {
        Ok(fleet.status(0).await.ok().filter(|status| status.leader != 0).map(drop))
    })
    .await?;
    fleet.revoqctl_ok(&["authority", "revoke", "external", "--yes", "--wait"]).await?;
    ensure!(fleet.connect_leaf(0, &machine.leaf, "m1").await?.is_none(), "accepted after revocation");
    let (inside, outside) = (fleet.status(0).await?, fleet.status(2).await?);
    ensure!(outside.revision < inside.revision, "the old replica received entries: {outside:?}");
    let names: Vec<_> =
        inside.nodes.iter().filter(|node| node.node == inside.leader).map(|node| &node.name).collect();
    ensure!(names != ["replica-3"], "the old replica was elected: {inside:?}");
    stale.terminate(TIMEOUT).await?;
    stale.replace_binary(binary("revoq-control")?).await;
    fleet.wipe_replica(2).await?;
    fleet.start_replica(2).await?;
    fleet.wait_ready().await?;
    fleet.wait_for_agreement(TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_suspension_that_a_release_ignored_applies_after_the_upgrade() -> Result<()> {
    let released = UnpackedRelease::find(FIRST)?;
    let binaries = released.binaries(0..1, 0..1);
    let fleet = ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(1, 1) }).await?;
    let machine = ExternalDevice::register(&fleet).await?;
    let trusted = machine.trust(&fleet).await?;
    ensure!(trusted.code == 0, "{trusted:?}");
    let suspend = ["authority", "suspend", "external", "--wait"];
    fleet.revoqctl_ok(&suspend).await?;
    fleet.connect_leaf(0, &machine.leaf, "m1").await?.context("the release must ignore the suspension")?;

    fleet.upgrade_replica(0).await?;
    let again = fleet.revoqctl(&suspend).await?;
    ensure!(
        again.code == 4 && again.err.contains("broker-1"),
        "the old broker node must block the change: {again:?}"
    );
    fleet.upgrade_broker(0).await?;
    ensure!(fleet.connect_leaf(0, &machine.leaf, "m1").await?.is_none(), "accepted while suspended");
    Ok(())
}

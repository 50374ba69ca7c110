//! Nodes of the previous release run beside current ones while a client publishes. They exchange messages, log
//! entries and snapshots, open each other's data, and lose no acknowledged message.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use async_recursion::async_recursion as boxed;
use futures_util::future::try_join_all;
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::binary;
use revoq_tests::released::{ADDS_FEATURE, PREVIOUS, UnpackedRelease};
use revoq_tests::{FleetConfig, LeafCertificate, MqttTestClient, ProcessFleet, packets, until};
use tokio::sync::watch;
use tokio::time::sleep;

use super::commands::words;
use super::hold::{expect_final, expect_postponed};
use super::{FINALIZE, HOLD, TIMEOUT, current, start_released};
use crate::revoqctl::{fails, run, succeed};

const SUBSCRIBERS: [(&str, &str); 2] = [("archive", "readings"), ("worker", "$share/workers/readings")];
const IMPORT: &str = "certificate import revoked.csv";
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);
const GROUPS: [&str; 2] = ["credentials", "messages"];
/// Allows for several attempts, because a busy machine can cause an election at any time.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(240);

/// Three replicas and two broker nodes, with offline subscribers.
struct MixedCluster {
    fleet: ProcessFleet,
    release: UnpackedRelease,
    /// The certificate of the publisher and the subscribers.
    meter: LeafCertificate,
    /// The certificate that is suspended after each step.
    pump: LeafCertificate,
    acknowledged: watch::Sender<u64>,
}

impl MixedCluster {
    /// Starts every node with the previous release.
    async fn start(config: FleetConfig) -> Result<MixedCluster> {
        let release = UnpackedRelease::find(PREVIOUS)?;
        let fleet = start_released(&release, FleetConfig { brokers: 2, ..config }).await?;
        let meter = fleet.issue("meter").await?.leaf;
        let pump = fleet.issue("pump").await?.leaf;
        let cluster = MixedCluster { fleet, release, meter, pump, acknowledged: watch::Sender::new(0) };
        for (id, filter) in SUBSCRIBERS {
            cluster.resume(&cluster.meter, id).await?.subscribe(filter).await?;
        }
        Ok(cluster)
    }

    /// Connects with a persistent session, as soon as the first broker node accepts it.
    #[boxed]
    async fn resume(&self, leaf: &LeafCertificate, id: &str) -> Result<MqttTestClient> {
        until(&format!("{id} connects"), TIMEOUT, || async {
            let connect = packets::persistent(id, 3_600)?;
            let tls = self.fleet.tls(Some(leaf))?;
            Ok(MqttTestClient::connect_with(self.fleet.broker(0), tls, connect)
                .await
                .ok()
                .and_then(Result::ok))
        })
        .await
    }

    /// Publishes consecutive numbers, each until it is acknowledged. Returns only on an error.
    async fn publish(&self) -> Result<()> {
        let mut client = self.resume(&self.meter, "publisher").await?;
        loop {
            let number = self.acknowledged.borrow().to_string();
            if client.publish("readings", &number).await.is_ok() && client.expect_puback().await.is_ok() {
                self.acknowledged.send_modify(|count| *count += 1);
            } else {
                client = self.resume(&self.meter, "publisher").await?;
            }
            sleep(PUBLISH_INTERVAL).await;
        }
    }

    /// Runs `steps` while a client publishes. Afterwards, the subscribers must receive every acknowledged message.
    async fn under_traffic(&self, steps: impl Future<Output = Result<()>>) -> Result<()> {
        tokio::select! {
            done = steps => done?,
            failed = self.publish() => failed?,
        }
        let acknowledged = *self.acknowledged.borrow();
        for (id, _) in SUBSCRIBERS {
            let mut client = self.resume(&self.meter, id).await?;
            let mut expected = 0;
            while expected < acknowledged {
                let number: u64 = std::str::from_utf8(&client.next_message().await?.payload)?.parse()?;
                ensure!(number <= expected, "{id} received message {number}, but not {expected}");
                expected = expected.max(number + 1);
            }
        }
        self.fleet.wait_for_agreement(TIMEOUT).await?;
        ensure!(self.fleet.running_replicas().await?.len() == 3, "a replica has exited");
        Ok(())
    }

    async fn expect_traffic(&self) -> Result<()> {
        let wanted = *self.acknowledged.borrow() + 5;
        let is_reached = || async { Ok((*self.acknowledged.borrow() >= wanted).then_some(())) };
        until("messages are acknowledged", TIMEOUT, is_reached).await
    }

    /// Returns a clean session on broker node `n` that has received a message from the other node.
    async fn receive_across_the_mesh(&self, n: usize) -> Result<MqttTestClient> {
        let connect =
            |n| until("the pump connects", TIMEOUT, move || self.fleet.connect_leaf(n, &self.pump, ""));
        let mut subscriber = connect(n).await?;
        let mut publisher = connect(1 - n).await?;
        let topic = format!("mesh/{n}");
        subscriber.subscribe(&topic).await?;
        // The link to a restarted node may not be up yet.
        tokio::select! {
            received = subscriber.next_message() => drop(received?),
            failed = publish_repeatedly(&mut publisher, &topic) => failed?,
        }
        Ok(subscriber)
    }

    /// Checks the message log, the mesh in both directions, and a fence with both releases of `revoqctl`.
    #[boxed]
    async fn expect_service(&self) -> Result<()> {
        self.fleet.wait_ready().await?;
        self.expect_traffic().await?;
        let sessions = try_join_all([0, 1].map(|n| self.receive_across_the_mesh(n))).await?;
        self.release.revoqctl_ok(&self.fleet, &words("device suspend pump --wait")).await?;
        for (n, session) in sessions.into_iter().enumerate() {
            session.ended().await?;
            ensure!(self.fleet.connect_leaf(n, &self.pump, "").await?.is_none(), "accepted while suspended");
        }
        succeed(&self.fleet, "device reactivate pump --wait").await.map(drop)
    }

    #[boxed]
    async fn restart_broker(&self, n: usize, program: PathBuf) -> Result<()> {
        self.fleet.broker_process(n).terminate(TIMEOUT).await?;
        self.fleet.broker_process(n).replace_binary(program).await;
        self.fleet.start_broker(n).await?;
        self.expect_service().await
    }

    /// Starts the stopped replica `n` with `program`.
    #[boxed]
    async fn start_replica(&self, n: usize, program: PathBuf, variables: &[(&str, &str)]) -> Result<()> {
        self.fleet.replica_process(n).replace_binary(program).await;
        self.fleet.start_replica_with(n, variables).await?;
        self.expect_service().await
    }

    /// Upgrades one broker node before the replicas, and the other after them. Only the last replica has the hold,
    /// which must bind the others too.
    async fn upgrade_with_hold(&self) -> Result<()> {
        self.restart_broker(0, binary("revoq-broker")?).await?;
        for (n, variables) in [vec![], vec![], vec![HOLD]].iter().enumerate() {
            self.fleet.replica_process(n).terminate(TIMEOUT).await?;
            self.start_replica(n, binary("revoq-control")?, variables).await?;
            self.expect_import_refused().await?;
        }
        self.restart_broker(1, binary("revoq-broker")?).await?;
        if ADDS_FEATURE {
            expect_postponed(&self.fleet, "on hold").await
        } else {
            expect_final(&self.fleet).await
        }
    }

    async fn roll_back(&self) -> Result<()> {
        for n in 0..2 {
            self.restart_broker(n, self.release.path("revoq-broker")).await?;
        }
        for n in 0..3 {
            // After a crash, the release also applies the entries that its successor had only logged.
            if n == 0 {
                self.fleet.replica_process(n).terminate(TIMEOUT).await?;
            } else {
                self.fleet.replica_process(n).kill().await?;
            }
            self.start_replica(n, self.release.path("revoq-control"), &[HOLD]).await?;
        }
        self.release.revoqctl_ok(&self.fleet, &["audit", "verify"]).await.map(drop)
    }

    /// Registers certificates by concurrent first uses, which are batched, and revokes the first of them.
    async fn register_and_revoke(&self) -> Result<Vec<LeafCertificate>> {
        let fleet = &self.fleet;
        let authority = ExternalAuthority::root("maker")?;
        std::fs::write(fleet.directory().join("ca.pem"), authority.pem())?;
        succeed(fleet, "authority trust maker --certificate ca.pem --registration on-first-use").await?;
        let leaves =
            (1..=20).map(|n| authority.leaf(&format!("valve-{n}"), n)).collect::<Result<Vec<_>>>()?;
        try_join_all(leaves.iter().map(|leaf| self.resume(leaf, "valve"))).await?;
        until("every use is recorded", TIMEOUT, || async {
            let inactive = succeed(fleet, "certificate list --state inactive").await?.out;
            Ok((!inactive.contains("valve-")).then_some(()))
        })
        .await?;
        succeed(fleet, "device revoke valve-1 --yes --wait").await?;
        Ok(leaves)
    }

    async fn expect_registered(&self, leaves: &[LeafCertificate]) -> Result<()> {
        ensure!(self.resume(&leaves[1], "valve").await?.is_session_present(), "a session is lost");
        ensure!(self.fleet.connect_leaf(0, &leaves[0], "").await?.is_none(), "a revocation is lost");
        Ok(())
    }

    /// Writes a list with one revoked certificate.
    fn list_revoked(&self, device: &str) -> Result<LeafCertificate> {
        let leaf = ExternalAuthority::root(device)?.leaf(device, 1)?;
        let list =
            format!("certificate,status\n\"{}\",revoked\n", pem::encode(pem::CERTIFICATE, &leaf.chain[0]));
        std::fs::write(self.fleet.directory().join("revoked.csv"), list)?;
        Ok(leaf)
    }

    /// A replica of the previous release would ignore the state, and import the certificate as valid.
    async fn expect_import_refused(&self) -> Result<()> {
        self.list_revoked("refused")?;
        let refused = run(&self.fleet, IMPORT).await?;
        ensure!(refused.code != 0 && refused.err.contains("upgrade"), "{refused:?}");
        fails(&self.fleet, "device show refused", "no device").await
    }

    async fn expect_imported_as_revoked(&self, device: &str, leaf: &LeafCertificate) -> Result<()> {
        let listed = succeed(&self.fleet, "certificate list --state revoked").await?.out;
        ensure!(listed.contains(device) && self.fleet.connect_leaf(0, leaf, "").await?.is_none(), "{listed}");
        Ok(())
    }

    async fn leaders(&self) -> Result<[usize; 2]> {
        Ok([self.fleet.leader().await?, self.fleet.wait_messages_leader(TIMEOUT).await?])
    }

    /// Makes replica `n` the leader of both groups, by leaving it with one other replica whose logs are behind.
    #[boxed]
    async fn elect(&self, n: usize) -> Result<()> {
        let fleet = &self.fleet;
        let behind = (n + 1) % 3;
        let other = (n + 2) % 3;
        until("the replica leads both groups", ATTEMPTS_TIMEOUT, || async {
            if self.leaders().await? == [n, n] {
                return Ok(Some(()));
            }
            fleet.replica_process(behind).terminate(TIMEOUT).await?;
            self.expect_traffic().await?;
            succeed(fleet, "token create filler").await?;
            fleet.replica_process(other).kill().await?;
            fleet.start_replica(behind).await?;
            self.leaders().await?;
            fleet.start_replica(other).await?;
            fleet.wait_ready().await?;
            Ok(None)
        })
        .await
    }

    async fn snapshots(&self, n: usize, outcome: &str) -> Result<Vec<u64>> {
        try_join_all(GROUPS.map(|group| self.fleet.snapshots(n, group, outcome))).await
    }

    /// Replaces the disk of `receiver`, which gets a snapshot of each group from `sender`.
    #[boxed]
    async fn send_snapshots(&self, sender: usize, receiver: usize) -> Result<()> {
        let fleet = &self.fleet;
        until("both snapshots come from the sender", ATTEMPTS_TIMEOUT, || async {
            self.elect(sender).await?;
            self.expect_service().await?;
            let before = self.snapshots(sender, "sent").await?;
            // A leader retains its log for a lagging follower, so only an empty replica needs a snapshot.
            fleet.replica_process(receiver).terminate(TIMEOUT).await?;
            std::fs::remove_dir_all(fleet.data(receiver))?;
            fleet.start_replica(receiver).await?;
            self.expect_service().await?;
            let sent = self.snapshots(sender, "sent").await?;
            let received = self.snapshots(receiver, "received").await?;
            Ok((0..GROUPS.len())
                .all(|group| sent[group] > before[group] && received[group] > 0)
                .then_some(()))
        })
        .await?;
        for n in [sender, receiver] {
            let is_safe = || async { Ok(fleet.status(n).await.ok().filter(|status| status.safe_to_stop)) };
            until("every replica reports its progress", TIMEOUT, is_safe).await?;
        }
        Ok(())
    }
}

/// Returns only on an error.
async fn publish_repeatedly(client: &mut MqttTestClient, topic: &str) -> Result<()> {
    loop {
        client.publish_acknowledged(topic, "").await?;
        sleep(PUBLISH_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_is_rolled_back_repeated_and_finalized_without_loss() -> Result<()> {
    let cluster = MixedCluster::start(current(3)).await?;
    let fleet = &cluster.fleet;
    std::fs::write(fleet.directory().join("jwt.secret"), [b's'; 64])?;
    let steps = async {
        cluster.expect_import_refused().await?;
        let early = cluster.list_revoked("early")?;
        cluster.release.revoqctl_ok(fleet, &words(IMPORT)).await?;
        cluster.upgrade_with_hold().await?;
        let request = v1::CheckUpgradeRequest { feature: "format-8".to_owned(), needs_final: false };
        v1::upgrades_client::UpgradesClient::new(fleet.channel(0)?).check(request).await?;
        // The first use of an older feature does not prevent the rollback.
        succeed(fleet, "jwt trust sso --issuer sso --audience mqtt --secret-file jwt.secret").await?;
        let leaves = cluster.register_and_revoke().await?;
        cluster.roll_back().await?;
        cluster.expect_registered(&leaves).await?;
        cluster.upgrade_with_hold().await?;
        succeed(fleet, FINALIZE).await?;
        expect_final(fleet).await?;
        let late = cluster.list_revoked("late")?;
        succeed(fleet, IMPORT).await?;
        cluster.expect_imported_as_revoked("early", &early).await?;
        cluster.expect_imported_as_revoked("late", &late).await?;
        cluster.expect_registered(&leaves).await?;
        cluster.expect_traffic().await
    };
    cluster.under_traffic(Box::pin(steps)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_release_leads_the_other_and_installs_its_snapshots() -> Result<()> {
    const NEW: usize = 2;
    let replica_environment = vec![("REVOQ_CONTROL_LIMITS_SNAPSHOT_LOGS", "10")];
    let cluster =
        MixedCluster::start(FleetConfig { has_static_peers: true, replica_environment, ..current(3) })
            .await?;
    let fleet = &cluster.fleet;
    let steps = async {
        fleet.upgrade_replica(NEW).await?;
        fleet.upgrade_broker(1).await?;
        // Enough entries for every replica to purge the start of its log.
        let leaves = cluster.register_and_revoke().await?;
        for n in 0..20 {
            fleet.issue(&format!("filler-{n}")).await?;
        }
        cluster.send_snapshots(0, NEW).await?;
        cluster.send_snapshots(NEW, 1).await?;
        // The release opens a store that its successor has created from a snapshot.
        fleet.replica_process(NEW).kill().await?;
        cluster.start_replica(NEW, cluster.release.path("revoq-control"), &[]).await?;
        // This replica's rows have passed through the snapshots of both releases.
        cluster.elect(1).await?;
        cluster.expect_registered(&leaves).await
    };
    cluster.under_traffic(Box::pin(steps)).await
}

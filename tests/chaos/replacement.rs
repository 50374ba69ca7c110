//! Replacing disks and restarting replicas loses no messages, and a message log without a quorum can be
//! recovered.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_tests::process::run;
use revoq_tests::{
    DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, TestClusterHost, is_long, packets,
    until,
};

use crate::support::rounds;

/// Long enough to transfer a gigabyte on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);
const PAYLOAD_BYTES: usize = 500_000;
const RECOVER: [&str; 3] = ["cluster", "recover-messages", "--yes"];

/// Three replicas that rejoin by name, and an offline client with a queue.
struct ReplacementFixture {
    fleet: ProcessFleet,
    device: DeviceWithCertificate,
}

impl ReplacementFixture {
    async fn start() -> Result<ReplacementFixture> {
        let settings = vec![("sessions", "replicated")];
        // A short Raft log makes new replicas need a snapshot.
        let is_scaled_down = !is_long();
        let replica_environment =
            Vec::from_iter(is_scaled_down.then_some(("REVOQ_CONTROL_LIMITS_LOG_BYTES", "2MiB")));
        let config = FleetConfig {
            has_static_peers: true,
            brokers: 1,
            settings,
            replica_environment,
            ..FleetConfig::default()
        };
        let fleet = ProcessFleet::start(config).await?;
        let fixture = ReplacementFixture { device: fleet.issue("device").await?, fleet };
        fixture.resume().await?.subscribe("queue").await?;
        Ok(fixture)
    }

    /// Connects the client with the persistent session.
    async fn resume(&self) -> Result<MqttTestClient> {
        until("the persistent client connects", TIMEOUT, || async {
            let connect = packets::persistent("backend", 3600)?;
            let tls = self.fleet.tls(Some(&self.device.leaf))?;
            let attempt = MqttTestClient::connect_with(self.fleet.broker(0), tls, connect).await;
            Ok(attempt.ok().and_then(Result::ok))
        })
        .await
    }

    /// Publishes messages whose payloads are their numbers, padded to `bytes`.
    async fn publish(&self, numbers: std::ops::Range<usize>, bytes: usize) -> Result<()> {
        let connect = || async { Ok(self.fleet.connect(0, &self.device, "publisher").await.ok()) };
        let mut publisher = until("the publisher connects", TIMEOUT, connect).await?;
        for number in numbers {
            publisher.publish_acknowledged("queue", &format!("{number}{}", " ".repeat(bytes))).await?;
        }
        Ok(())
    }

    async fn expect_queued(&self, numbers: impl IntoIterator<Item = usize>) -> Result<()> {
        let mut client = self.resume().await?;
        ensure!(client.is_session_present(), "the session is lost");
        for number in numbers {
            let message = client.next_message().await?;
            let found = std::str::from_utf8(&message.payload)?.trim_end();
            ensure!(found == number.to_string(), "expected message {number}, got {found}");
        }
        Ok(())
    }

    async fn stop(&self, replicas: &[usize]) -> Result<()> {
        for n in replicas {
            self.fleet.replica_process(*n).terminate(TIMEOUT).await?;
        }
        Ok(())
    }

    /// Follows the manual: stops the replica, deletes its data, starts it and waits for `/readyz`.
    async fn replace_disk(&self, n: usize) -> Result<()> {
        self.stop(&[n]).await?;
        std::fs::remove_dir_all(self.fleet.data(n))?;
        self.fleet.start_replica(n).await?;
        self.wait_for_page(n, "/readyz", 200, "ready").await
    }

    async fn wait_for_page(&self, n: usize, path: &str, code: u16, text: &str) -> Result<()> {
        until(&format!("{path} of replica {n} returns {code} with {text:?}"), TIMEOUT, || async {
            let page = self.fleet.replica_page(n, path).await.ok();
            Ok(page.filter(|(found, body)| *found == code && body.contains(text)).map(drop))
        })
        .await
    }

    async fn wait_for_metric(&self, n: usize, name: &str, value: u64) -> Result<()> {
        self.wait_for_page(n, "/metrics", 200, &format!("\nrevoq_control_{name} {value}\n")).await
    }

    async fn wait_for_status(
        &self,
        n: usize,
        what: &str,
        holds: impl Fn(&v1::ClusterStatusResponse) -> bool,
    ) -> Result<v1::ClusterStatusResponse> {
        until(what, TIMEOUT, || async { Ok(self.fleet.status(n).await.ok().filter(&holds)) }).await
    }

    /// Checks that the replica has applied the message log up to `index`.
    async fn expect_applied(&self, n: usize, index: f64) -> Result<()> {
        let applied = self.applied(n).await?;
        ensure!(applied >= index, "replica {n} is ready at index {applied} of {index}");
        Ok(())
    }

    async fn applied(&self, n: usize) -> Result<f64> {
        self.fleet.replica_metric(n, "revoq_control_messages_applied").await
    }

    /// Restarts all replicas with empty message logs, as if they had been replaced before they caught up. The
    /// first replica gets `copy`, if there is one.
    async fn lose_message_log(&self, copy: Option<&Path>) -> Result<()> {
        self.stop(&[0, 1, 2]).await?;
        for n in 0..3 {
            std::fs::remove_dir_all(self.fleet.data(n).join("messages"))?;
            std::fs::remove_file(self.fleet.data(n).join("has-messages"))?;
        }
        if let Some(copy) = copy {
            std::fs::rename(copy, self.fleet.data(0).join("messages"))?;
        }
        for n in 0..3 {
            self.fleet.start_replica(n).await?;
        }
        for n in 0..3 {
            self.wait_for_page(n, "/readyz?ignore=messages", 200, "ready").await?;
            self.wait_for_metric(n, "messages_has_leader", 0).await?;
        }
        Ok(())
    }

    /// Repeats a command until its output contains `text`, because a busy replica can seem unreachable.
    async fn revoqctl(&self, arguments: &[&str], succeeds: bool, text: &str) -> Result<()> {
        let last = std::sync::Mutex::new(String::new());
        let done = until(text, Duration::from_secs(60), || async {
            let done = self.fleet.revoqctl(arguments).await?;
            ensure!(succeeds || done.code != 0, "{arguments:?} must fail: {done:?}");
            *last.lock().expect("not poisoned") = format!("{done:?}");
            Ok(((done.code == 0) == succeeds && (done.out + &done.err).contains(text)).then_some(()))
        });
        done.await.with_context(|| format!("{arguments:?}: {last:?}"))
    }
}

fn message_log(status: &v1::ClusterStatusResponse) -> Option<&v1::GroupStatus> {
    status.groups.iter().find(|group| group.name == "messages")
}

fn mentions(status: &v1::ClusterStatusResponse, text: &str) -> bool {
    !status.safe_to_stop && status.unsafe_to_stop_because.iter().any(|reason| reason.contains(text))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_disk_is_replaced_in_turn_and_nothing_is_lost() -> Result<()> {
    let fixture = ReplacementFixture::start().await?;
    let count = rounds(20, 1_200);
    fixture.publish(0..count, PAYLOAD_BYTES).await?;
    for n in 0..3 {
        let index = fixture.applied(n).await?;
        fixture.replace_disk(n).await?;
        fixture.expect_applied(n, index).await?;
    }
    fixture.expect_queued(0..count).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_ready_can_take_the_place_of_another() -> Result<()> {
    let fixture = ReplacementFixture::start().await?;
    let count = rounds(20, 1_000);
    fixture.publish(0..count, PAYLOAD_BYTES).await?;
    let backlog = fixture.applied(0).await?;
    fixture.replace_disk(0).await?;
    fixture.expect_applied(0, backlog).await?;
    fixture.fleet.replica_process(1).kill().await?;
    // Each acknowledgement needs the new replica.
    fixture.publish(count..2 * count, PAYLOAD_BYTES).await?;

    let name = TestClusterHost::Replica(1).to_string();
    for n in [0, 2] {
        let is_shown = |status: &v1::ClusterStatusResponse| {
            let is_down = |group: &v1::GroupStatus| {
                group.leader != 0
                    && group.replicas.iter().any(|of| of.name == name && of.role == "unreachable")
            };
            status.groups.iter().filter(|group| is_down(group)).count() == 2
                && status.nodes.iter().any(|node| node.name == name && node.status == "unreachable")
                && mentions(status, &format!("{name} is unreachable"))
        };
        fixture.wait_for_status(n, "leader and follower show the dead replica", is_shown).await?;
        fixture.wait_for_metric(n, "safe_to_stop", 0).await?;
    }
    let status = fixture.wait_for_status(0, "the replica reports its status", |_| true).await?;
    let third = status
        .nodes
        .iter()
        .find(|node| node.name == TestClusterHost::Replica(2).to_string())
        .context("not listed")?;
    fixture.revoqctl(&["cluster", "remove", &third.node.to_string()], false, "would not be a quorum").await?;

    // A plain restart has a backlog too.
    let index = fixture.applied(0).await?;
    fixture.fleet.start_replica(1).await?;
    fixture.wait_for_page(1, "/readyz", 200, "ready").await?;
    fixture.expect_applied(1, index).await?;
    fixture.wait_for_metric(1, "safe_to_stop", 1).await?;
    fixture.wait_for_metric(1, "messages_lag_entries", 0).await?;
    fixture.revoqctl(&RECOVER, false, "has a quorum").await?;
    fixture.expect_queued(0..2 * count).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_log_without_a_quorum_continues_from_its_last_copy() -> Result<()> {
    let fixture = ReplacementFixture::start().await?;
    let fleet = &fixture.fleet;
    let copy = fixture.fleet.directory().join("copy");
    fixture.publish(0..5, 0).await?;
    let index = fixture.applied(0).await?.max(fixture.applied(1).await?).max(fixture.applied(2).await?);
    until("the first replica has the messages", TIMEOUT, || async {
        Ok(fixture.expect_applied(0, index).await.ok())
    })
    .await?;
    fixture.stop(&[0]).await?;
    ensure!(run("cp", [Path::new("-a"), &fleet.data(0).join("messages"), &copy]).await?.code == 0);
    fleet.start_replica(0).await?;
    fleet.wait_ready().await?;
    // Replace the other two voters that the copy lists, and publish more, so that the broker node is ahead of
    // the copy.
    fixture.replace_disk(1).await?;
    fixture.replace_disk(2).await?;
    fixture.publish(5..10, 0).await?;
    fixture.lose_message_log(Some(&copy)).await?;

    fixture.wait_for_page(0, "/readyz", 200, "ready").await?;
    fixture.wait_for_page(1, "/readyz", 503, "no complete copy of the message log").await?;
    fixture
        .revoqctl(
            &["cluster", "status"],
            true,
            "was removed or replaced); run `revoqctl cluster recover-messages`",
        )
        .await?;
    let is_behind = |log: &v1::GroupStatus| log.replicas.iter().filter(|of| of.lag > Some(0)).count() == 2;
    fixture
        .wait_for_status(1, "two replicas lag", |status| message_log(status).is_some_and(is_behind))
        .await?;
    fixture.revoqctl(&["cluster", "remove", "1"], false, "the message log has no quorum").await?;
    fleet.issue("stolen").await?;
    fixture
        .revoqctl(&["device", "revoke", "stolen", "--dry-run"], true, "offline sessions are not counted")
        .await?;
    fleet.revoqctl_ok(&["device", "revoke", "stolen", "--yes", "--wait"]).await?;

    fixture.revoqctl(&RECOVER[..2], false, "would restart from the copy on replica-1").await?;
    fixture.revoqctl(&RECOVER, true, "has restarted from the copy on replica-1").await?;
    fleet.wait_ready().await?;
    fixture.revoqctl(&["audit", "list"], true, "messages.recover").await?;
    // The recovered log survives the loss of the replica that it came from.
    fixture.replace_disk(0).await?;
    fixture.publish(10..12, 0).await?;
    fixture.expect_queued((0..5).chain(10..12)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_log_without_any_copy_restarts_empty() -> Result<()> {
    let fixture = ReplacementFixture::start().await?;
    fixture.replace_disk(0).await?;
    fixture.publish(0..3, 0).await?;
    let index = fixture.applied(1).await?;
    fixture.lose_message_log(None).await?;
    fixture.wait_for_page(0, "/readyz", 503, "no responding replica has a copy").await?;

    fixture.stop(&[2]).await?;
    fixture.revoqctl(&RECOVER, false, "replica-3 is unreachable").await?;
    fixture.revoqctl(&[&RECOVER[..], &["--others-are-lost"]].concat(), true, "has restarted empty").await?;
    std::fs::remove_dir_all(fixture.fleet.data(2))?;
    fixture.fleet.start_replica(2).await?;
    fixture.fleet.wait_ready().await?;
    fixture.expect_applied(2, index).await?;

    let mut client = fixture.resume().await?;
    ensure!(!client.is_session_present(), "the session survived an empty log");
    client.subscribe("queue").await?;
    drop(client);
    fixture.publish(3..6, 0).await?;
    fixture.expect_queued(3..6).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_of_a_single_survivor_keeps_its_messages() -> Result<()> {
    let fixture = ReplacementFixture::start().await?;
    fixture.publish(0..3, 0).await?;
    fixture.wait_for_status(2, "every replica has the messages", |status| status.safe_to_stop).await?;
    for n in [0, 1] {
        fixture.fleet.replica_process(n).kill().await?;
    }
    let data = fixture.fleet.data(2).display().to_string();
    fixture
        .revoqctl(&["--context", &data, "cluster", "status"], true, "the credentials group has no quorum")
        .await?;
    fixture.fleet.revoqctl_ok(&["--context", &data, "cluster", "force-recover", "--others-are-lost"]).await?;
    fixture.fleet.replica_process(2).wait_for_exit(TIMEOUT).await?;
    fixture.fleet.start_replica(2).await?;
    fixture.wait_for_page(2, "/readyz", 200, "ready").await?;
    fixture.expect_queued(0..3).await
}

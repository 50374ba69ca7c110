//! Filtered subscriptions. A denied message always precedes an allowed one, which proves its absence.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, QoS, ReasonCode, Version};
use revoq_proto::v1::policy_clients::Clients;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, packets};

use super::{client, connect, message, open_to_all, publish, subscribe, try_client};

const FILTERED: &str = "allow filtered-subscriptions\ndeny subscribe +/hidden/#";
const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

/// A cluster whose device `reader` has the policy [`FILTERED`], with a publisher on each node.
struct Fixture {
    lab: InProcessTestCluster,
    reader: DeviceWithCertificate,
    writers: Vec<RawMqttClient>,
}

impl Fixture {
    async fn start(sessions: &str) -> Result<Fixture> {
        let lab = InProcessTestCluster::start(1, 2).await?;
        lab.set("sessions", sessions).await?;
        let reader = lab.issue("reader").await?;
        let writer = lab.issue("writer").await?;
        open_to_all(&lab).await?;
        lab.wait_linked().await?;
        let mut writers = Vec::new();
        for n in 0..2 {
            writers.push(client(&lab, n, &writer, connect(Version::V5, &format!("writer-{n}"))?).await?);
        }
        let fixture = Fixture { lab, reader, writers };
        fixture.apply(FILTERED).await?;
        Ok(fixture)
    }

    async fn apply(&self, text: &str) -> Result<()> {
        self.lab.apply_policy("reader", text, Clients::Device("reader".into())).await.map(drop)
    }

    async fn reader(&self, client_id: &str, is_persistent: bool) -> Result<RawMqttClient> {
        let connect = Connect { clean_start: !is_persistent, ..connect(Version::V311, client_id)? };
        Ok(try_client(&self.lab, 0, &self.reader, connect).await?.0)
    }

    /// Publishes on node `n`. Each level below `root` is also the payload.
    async fn publish(&mut self, n: usize, root: &str, levels: &[&str], qos: QoS, retain: bool) -> Result<()> {
        for level in levels {
            publish(&mut self.writers[n], message(&format!("{root}/{level}"), level, qos, retain)?).await?;
        }
        Ok(())
    }

    async fn check_live_and_retained(&mut self, share: &str, is_persistent: bool, qos: QoS) -> Result<()> {
        let root = format!("{}-{is_persistent}-{qos:?}", share.len());
        self.publish(0, &root, &["hidden", "shown"], QoS::ExactlyOnce, true).await?;
        let mut reading = self.reader(&root, is_persistent).await?;
        ensure!(!subscribe(&mut reading, &format!("{share}{root}/#"), qos).await?.is_error());
        if share.is_empty() {
            reading.take("shown").await?;
        }
        for n in 0..2 {
            self.publish(n, &root, &["hidden", "live"], qos, false).await?;
            reading.take("live").await?;
        }
        reading.expect_quiet().await
    }

    /// The denied messages exceed every window, so they would stall the queue if they stayed unfinished.
    async fn check_queued(&mut self) -> Result<()> {
        let mut reading = self.reader("queued", true).await?;
        subscribe(&mut reading, "queued/#", QoS::ExactlyOnce).await?;
        for (qos, count) in [(QoS::AtLeastOnce, 150), (QoS::ExactlyOnce, 2)] {
            reading.send([0xE0, 0]).await?;
            reading.ended().await?;
            self.publish(0, "queued", &vec!["hidden"; count], qos, false).await?;
            self.publish(0, "queued", &["shown"], qos, false).await?;
            reading = self.reader("queued", true).await?;
            reading.take("shown").await?;
        }
        reading.expect_quiet().await
    }

    async fn check_wills(&self) -> Result<()> {
        let mut reading = self.reader("wills", false).await?;
        subscribe(&mut reading, "will/#", QoS::AtLeastOnce).await?;
        // A client's next connection follows its will.
        for level in ["hidden", "shown"] {
            let will = packets::will(&format!("will/{level}"), level, QoS::AtLeastOnce)?;
            let connect = Connect { will: Some(will), ..connect(Version::V5, "author")? };
            client(&self.lab, 1, &self.reader, connect).await?.drop_connection().await;
        }
        reading.take("shown").await.map(drop)
    }

    async fn check_changes(&mut self, is_persistent: bool) -> Result<()> {
        let root = format!("change-{is_persistent}");
        let qos = QoS::AtLeastOnce;
        self.apply("allow connect").await?;
        let mut reading = self.reader(&root, is_persistent).await?;
        subscribe(&mut reading, &format!("{root}/+"), qos).await?;
        subscribe(&mut reading, &format!("{root}/last/#"), qos).await?;
        for (policy, denied, allowed) in [
            (FILTERED, "hidden", "shown"),
            ("allow filtered-subscriptions\ndeny subscribe +/shown", "shown", "hidden"),
            ("deny subscribe +/shown", "shown", "last/1"),
        ] {
            self.apply(policy).await?;
            self.publish(1, &root, &[denied, allowed], qos, false).await?;
            reading.take(allowed).await?;
        }
        Ok(())
    }
}

async fn check_every_path(sessions: &str) -> Result<()> {
    let mut fixture = Fixture::start(sessions).await?;
    for (share, is_persistent) in [("", false), ("", true), ("$share/g/", false), ("$share/g/", true)] {
        for qos in QOS {
            fixture.check_live_and_retained(share, is_persistent, qos).await?;
        }
    }
    fixture.check_queued().await?;
    fixture.check_wills().await?;
    fixture.check_changes(false).await?;
    fixture.check_changes(true).await?;
    ensure!(fixture.lab.metric(0, "revoq_broker_policy_denials_total", "receive").await? >= 30.0);
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_path_is_filtered_with_replicated_sessions() -> Result<()> {
    check_every_path("replicated").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_path_is_filtered_with_node_sessions() -> Result<()> {
    check_every_path("node").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_test_reports_filtering() -> Result<()> {
    let Fixture { lab, reader, .. } = Fixture::start("node").await?;
    for (action, topic, expected) in [
        ("subscribe", "a/#", "yes, but deliveries are filtered: policy reader"),
        ("subscribe", "$SYS/#", "yes, but deliveries are filtered: no statement"),
        ("subscribe", "a/shown/#", "yes: policy open"),
        ("subscribe", "$revoq/#", "no: "),
        ("receive", "a/hidden", "no: policy reader"),
        ("receive", "a/shown", "yes: policy open"),
    ] {
        let done = lab.revoqctl(&["policy", "test", "reader", action, topic]).await?;
        ensure!(done.out.starts_with(expected), "{action} {topic}: {done:?}");
    }
    let mut raw = client(&lab, 0, &reader, connect(Version::V5, "reader")?).await?;
    ensure!(subscribe(&mut raw, "$share/g/$revoq/#", QoS::AtMostOnce).await? == ReasonCode::NotAuthorized);
    lab.cluster.shutdown().await;
    Ok(())
}

//! The cluster outlives its authority: by a renewal in time, or after an outage of any length.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_credentials::pem;
use revoq_mqtt::{Connect, Version};
use revoq_proto::v1;
use revoq_tests::faketime::FakeClock;
use revoq_tests::fleet::BROKER_SECRET;
use revoq_tests::mqtt::{self, LeafCertificate, MqttTestClient};
use revoq_tests::process::{ProcessOutput, run_with};
use revoq_tests::{FleetConfig, ProcessFleet, until};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use serde_json::{Value, json};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(120);
const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;
/// The lifetime of the issuing certificate.
const LIFETIME_S: u64 = (20 * 365 - 1) * DAY_S;

/// A clock that is this many seconds ahead.
#[derive(Debug)]
struct Ahead(u64);

impl TimeProvider for Ahead {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + self.0)))
    }
}

/// A fleet, its administrator and its devices, with one clock.
struct Site {
    fleet: ProcessFleet,
    clock: FakeClock,
    ahead_s: u64,
}

impl Site {
    async fn start(replicas: usize, brokers: usize, has_static_peers: bool) -> Result<Site> {
        // A step of the clock counts against the grace period.
        let settings = vec![("stale_grace", "3h")];
        let config = FleetConfig { settings, has_static_peers, ..FleetConfig::sized(replicas, brokers) };
        let fleet = ProcessFleet::start(config).await?;
        Ok(Site { clock: FakeClock::new(&fleet, 0)?, fleet, ahead_s: 0 })
    }

    fn set_clock(&mut self, ahead_s: u64) -> Result<()> {
        self.ahead_s = ahead_s;
        self.clock.set(ahead_s.try_into()?)
    }

    /// Kills the replicas, and starts them at a later time.
    async fn switch_off_until(&mut self, ahead_s: u64) -> Result<()> {
        for n in 0..self.fleet.replicas() {
            self.fleet.replica_process(n).kill().await?;
        }
        self.set_clock(ahead_s)?;
        for n in 0..self.fleet.replicas() {
            self.clock.start(&self.fleet, n).await?;
        }
        Ok(())
    }

    async fn start_broker(&self, n: usize) -> Result<()> {
        let clock = self.clock.environment()?;
        let mut variables: Vec<_> = clock.iter().map(|(name, value)| (*name, value.as_str())).collect();
        variables.push(("REVOQ_BROKER_JOIN_SECRET", BROKER_SECRET));
        self.fleet.start_broker_with(n, &variables).await?;
        self.fleet.broker_ready(n, TIMEOUT).await
    }

    /// Runs `revoqctl`, by default with the first replica's data directory as its context.
    async fn run(&self, line: &str) -> Result<ProcessOutput> {
        let mut command = self.fleet.revoqctl_command(&line.split(' ').collect::<Vec<_>>())?;
        command.env("REVOQ_CONTROL_SECRET", revoq_tests::fleet::SECRET);
        run_with(command.env("REVOQ_CONTEXT", self.fleet.data(0)).envs(self.clock.environment()?)).await
    }

    /// Repeats a command until its result is `wanted`, and returns its output.
    async fn repeat(&self, line: &str, wanted: impl Fn(&ProcessOutput) -> bool) -> Result<String> {
        until(line, TIMEOUT, || async {
            let done = self.run(line).await?;
            eprint!("{}", done.err);
            Ok(wanted(&done).then_some(done.out))
        })
        .await
    }

    async fn succeed(&self, line: &str) -> Result<String> {
        self.repeat(line, |done| done.code == 0).await
    }

    async fn expect_authority(&self, field: &str, value: Value) -> Result<()> {
        let has_value = |done: &ProcessOutput| {
            serde_json::from_str::<Value>(&done.out).is_ok_and(|all| all[field] == value)
        };
        self.repeat("cluster authority show -o json", has_value).await.map(drop)
    }

    async fn expect_expiring(&self, kind: &str, value: u64) -> Result<()> {
        let line = format!("revoq_control_certificates_expiring{{kind=\"{kind}\"}} {value}\n");
        for n in 0..self.fleet.replicas() {
            let is_reported =
                || async { Ok(self.fleet.replica_metrics(n).await.ok().filter(|all| all.contains(&line))) };
            until(&line, TIMEOUT, is_reported).await?;
        }
        Ok(())
    }

    /// Issues a device certificate from a new device authority.
    async fn issue(&self) -> Result<LeafCertificate> {
        self.repeat("authority create later", |done| done.code == 0 || done.err.contains("exists")).await?;
        self.succeed("certificate issue pump --authority later --out pump --replace").await?;
        let read = |name| std::fs::read_to_string(self.fleet.directory().join("pump").join(name));
        LeafCertificate::from_pem(&read("cert.pem")?, &read("key.pem")?)
    }

    /// Connects a device that trusts only `root`.
    async fn try_connect(
        &self,
        broker: usize,
        root: &str,
        leaf: &LeafCertificate,
    ) -> Result<Option<MqttTestClient>> {
        let root = pem::decode_all("root", pem::CERTIFICATE, root)?.remove(0).into();
        let mut tls = mqtt::tls(&root, Some(leaf), rustls::DEFAULT_VERSIONS)?;
        Arc::make_mut(&mut tls).time_provider = Arc::new(Ahead(self.ahead_s));
        let connect = Connect { keepalive_s: 600, ..Connect::new(Version::V5, "".parse()?) };
        Ok(MqttTestClient::connect_with(self.fleet.broker(broker), tls, connect).await?.ok())
    }

    async fn connect(&self, broker: usize, root: &str, leaf: &LeafCertificate) -> Result<MqttTestClient> {
        until("a device connects", TIMEOUT, || self.try_connect(broker, root, leaf)).await
    }

    /// Whether OpenSSL accepts the first broker node's chain under `root`.
    async fn openssl_accepts(&self, root: &str) -> Result<bool> {
        std::fs::write(self.fleet.directory().join("root.pem"), root)?;
        let line = format!("s_client -x509_strict -CAfile root.pem -connect {}", self.fleet.broker(0));
        let mut command = Command::new("openssl");
        command.args(line.split(' ')).current_dir(self.fleet.directory());
        Ok(run_with(&mut command).await?.out.contains("Verification: OK"))
    }

    /// Lets the last replica join again with an empty data directory.
    async fn replace_replica(&self) -> Result<()> {
        self.fleet.replica_process(2).kill().await?;
        std::fs::remove_dir_all(self.fleet.data(2))?;
        self.clock.start(&self.fleet, 2).await?;
        self.expect_member(2).await
    }

    /// Waits until replica `n` has caught up, and can commit.
    async fn expect_member(&self, n: usize) -> Result<()> {
        self.succeed(&format!("--context {} cluster join --kind broker", self.fleet.data(n).display()))
            .await
            .map(drop)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connected_devices_outlast_the_first_cluster_authority() -> Result<()> {
    let mut site = Site::start(3, 2, true).await?;
    for n in 0..2 {
        site.fleet.broker_process(n).terminate(TIMEOUT).await?;
    }
    // The certificates of the replicas and of the administrator expire during this outage.
    site.switch_off_until(LIFETIME_S - 300 * DAY_S).await?;
    let remedy = "run `revoqctl cluster authority renew`";
    site.repeat("cluster status", |done| done.out.contains(remedy)).await?;
    site.expect_expiring("cluster-authority", 1).await?;
    let is_logged = || async { Ok(site.fleet.replica_process(0).log().contains(remedy).then_some(())) };
    until("the log has the warning", TIMEOUT, is_logged).await?;

    site.set_clock(LIFETIME_S - 2 * HOUR_S)?;
    site.expect_expiring("authority", 1).await?;
    ensure!(!site.succeed("cluster status").await?.contains("move its devices"));
    tokio::try_join!(site.start_broker(0), site.start_broker(1))?;
    let old = site.succeed("cluster root").await?;
    let leaf = site.issue().await?;
    let mut subscriber = site.connect(0, &old, &leaf).await?;
    let mut publisher = site.connect(1, &old, &leaf).await?;
    subscriber.subscribe("readings").await?;

    std::fs::remove_file(site.fleet.data(0).join("cluster-root-key.pem"))?;
    site.succeed("cluster authority renew").await?;
    let new = site.succeed("cluster root").await?;
    site.replace_replica().await?;
    site.expect_authority("pending_nodes", json!([])).await?;
    for root in [&new, &old] {
        site.connect(0, root, &leaf).await?;
    }

    site.set_clock(LIFETIME_S + HOUR_S / 2)?;
    site.expect_authority("previous_root", Value::Null).await?;
    // Every connection between nodes is opened again.
    site.switch_off_until(site.ahead_s).await?;
    for n in 0..2 {
        site.connect(n, &new, &leaf).await?;
        ensure!(site.try_connect(n, &old, &leaf).await?.is_none());
    }
    site.expect_expiring("cluster-authority", 0).await?;
    publisher.publish_acknowledged("readings", "still here").await?;
    ensure!(subscriber.next_message().await?.payload == "still here");
    site.succeed("device suspend pump --wait").await?;
    tokio::try_join!(subscriber.ended(), publisher.ended()).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_returns_after_its_authority_expired_while_it_was_off() -> Result<()> {
    let mut site = Site::start(3, 1, true).await?;
    site.fleet.broker_process(0).kill().await?;
    site.switch_off_until(LIFETIME_S + 400 * DAY_S).await?;
    site.repeat("cluster status", |done| done.out.contains("the cluster authority expired")).await?;
    let reissue = "administrator reissue administrator --out new.toml";
    site.repeat(reissue, |done| done.err.contains("cluster authority renew")).await?;
    site.succeed("cluster authority renew").await?;
    site.expect_authority("previous_root", Value::Null).await?;
    site.succeed(reissue).await?;
    site.replace_replica().await?;
    site.start_broker(0).await?;
    let root = site.succeed("--context new.toml cluster root").await?;
    site.connect(0, &root, &site.issue().await?).await?;

    // The clocks were wrong, so no replica's certificate is valid yet.
    site.switch_off_until(0).await?;
    for n in 0..3 {
        site.expect_member(n).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retired_cluster_authority_is_no_longer_trusted() -> Result<()> {
    let site = Site::start(3, 1, false).await?;
    let fleet = &site.fleet;
    let old = site.succeed("cluster root").await?;
    let leaf = site.issue().await?;
    let leader = fleet.leader().await?;
    site.succeed("cluster authority renew").await?;
    fleet.replica_process(leader).kill().await?;
    fleet.start_replica(leader).await?;
    site.succeed("cluster authority renew").await?;
    site.expect_authority("generation", json!(2)).await?;
    site.succeed("cluster rotate-key").await?;
    let new = site.succeed("cluster root").await?;

    // The join token and the administrator's bundle are from before the renewal.
    fleet.upgrade_broker(0).await?;
    let mut device = site.connect(0, &old, &leaf).await?;
    ensure!(site.openssl_accepts(&old).await? && site.openssl_accepts(&new).await?);
    site.expect_authority("pending_nodes", json!([])).await?;
    let open = v1::cluster_client::ClusterClient::new(fleet.channel(0)?);
    let is_served = async || open.clone().status(v1::ClusterStatusRequest {}).await.is_ok();
    until("the old bundle works", TIMEOUT, || async { Ok(is_served().await.then_some(())) }).await?;
    site.repeat("cluster authority retire --yes", |done| done.err.contains("1 of the administrators"))
        .await?;

    fleet.replica_process(2).kill().await?;
    site.succeed("cluster authority retire --yes --force").await?;
    until("its connection is closed", TIMEOUT, || async { Ok((!is_served().await).then_some(())) }).await?;
    site.repeat("--context administrator.toml --timeout 1s device list", |done| {
        done.err.contains("administrator reissue")
    })
    .await?;
    until("the old root fails", TIMEOUT, || async { Ok((!site.openssl_accepts(&old).await?).then_some(())) })
        .await?;
    ensure!(site.openssl_accepts(&new).await?);

    // The stopped replica misses both the retirement and the next renewal.
    site.succeed("cluster authority renew").await?;
    site.repeat("cluster authority retire --yes --force", |done| done.err.contains("needed by replica"))
        .await?;
    fleet.start_replica(2).await?;
    site.expect_authority("pending_nodes", json!([])).await?;
    site.expect_member(2).await?;
    let audit = site.succeed("audit list --all").await?;
    ensure!(
        audit.contains("cluster.renew-authority") && audit.contains("cluster.retire-authority"),
        "{audit}"
    );
    device.ping().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_restores_the_cluster_authority_of_its_time() -> Result<()> {
    let mut site = Site::start(1, 1, true).await?;
    let old = site.succeed("cluster root").await?;
    let leaf = site.issue().await?;
    site.fleet.broker_process(0).terminate(TIMEOUT).await?;
    site.repeat("cluster authority retire", |done| done.err.contains("no previous authority")).await?;
    site.succeed("cluster backup before.backup").await?;
    site.succeed("cluster authority renew").await?;
    site.succeed("cluster backup during.backup").await?;
    let new = site.succeed("cluster root").await?;

    restore(&site, "during.backup").await?;
    site.start_broker(0).await?;
    for root in [&old, &new] {
        site.connect(0, root, &leaf).await?;
    }

    // The broker node's certificate is from a lost authority, yet the node learns that it must join again.
    site.expect_authority("pending_nodes", json!([])).await?;
    restore(&site, "before.backup").await?;
    site.fleet.broker_process(0).wait_for_exit(TIMEOUT).await?;

    site.set_clock(LIFETIME_S + DAY_S)?;
    restore(&site, "before.backup").await?;
    ensure!(site.succeed("cluster root").await? == old);
    site.succeed("cluster authority renew").await?;
    site.expect_authority("previous_root", Value::Null).await?;

    // A single replica needs its clock confirmed.
    site.switch_off_until(3 * LIFETIME_S).await?;
    site.succeed("cluster accept-clock").await?;
    site.succeed("cluster authority renew").await?;
    site.expect_authority("generation", json!(3)).await
}

async fn restore(site: &Site, backup: &str) -> Result<()> {
    site.fleet.replica_process(0).kill().await?;
    std::fs::remove_dir_all(site.fleet.data(0))?;
    let clock = site.clock.environment()?;
    let path = site.fleet.directory().join(backup).display().to_string();
    let mut variables: Vec<_> = clock.iter().map(|(name, value)| (*name, value.as_str())).collect();
    variables.push(("REVOQ_CONTROL_RESTORE", &path));
    site.fleet.start_replica_with(0, &variables).await?;
    site.succeed("audit replay --finish").await.map(drop)
}

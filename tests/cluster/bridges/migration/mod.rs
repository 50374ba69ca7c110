//! Runs the migration guide on a site whose devices and backend publish throughout.

mod client;
mod site;

use anyhow::{Context, Result, bail, ensure};
use revoq_tests::until;

use super::peer::Login;
use super::{TIMEOUT, kill_leader, succeed, wait_for_error, wait_for_status};
use client::SiteClient;
use site::{Site, blocks};

const PUMPS: [&str; 4] = ["pump-1", "pump-2", "pump-3", "pump-4"];

struct Migration {
    backend: SiteClient,
    pumps: Vec<SiteClient>,
    site: Site,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_live_site_moves_from_mosquitto_without_missing_a_message() -> Result<()> {
    Box::pin(migrate(Login::Password)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_with_client_certificates_moves_too() -> Result<()> {
    Box::pin(migrate(Login::Certificate)).await
}

async fn migrate(login: Login) -> Result<()> {
    let [prepare, _, _, import, create, list, deliver, move_backend, drain, delete] = blocks()[..] else {
        bail!("the guide has other steps");
    };
    let mut migration = Migration::start(login).await?;
    migration.site.run(prepare).await?;
    migration.site.mosquitto.stop().await?;
    migration.site.mosquitto.start().await?;
    migration.site.run(import).await?;
    migration.site.start_nodes().await?;
    migration.create_bridge(create).await?;

    for n in 0..2 {
        migration.move_pump(n, deliver).await?;
    }
    let sessions = migration.site.run(list).await?;
    ensure!(PUMPS.map(|name| sessions.contains(name)) == [true, true, false, false], "{sessions}");
    migration.site.nodes[0].kill().await?;
    kill_leader(&migration.site.fleet).await?;
    for n in 2..4 {
        migration.move_pump(n, deliver).await?;
    }

    migration.site.run_clients(move_backend).await?;
    migration.backend.wait_for(&["telemetry/marker moved".to_owned()]).await?;
    let held = migration.move_backend_and_drain(drain).await?;
    let status = wait_for_status(&migration.site.fleet, "old", |_| true).await?;
    ensure!(status["skipped"] == 0 && status["dropped"] == 0, "{status}");
    // The deletion of the bridge's device would wait for the killed node.
    let nodes = crate::revoqctl::json(&migration.site.fleet, "cluster nodes").await?;
    let killed = nodes["items"].as_array().into_iter().flatten().find(|node| node["name"] == "node-0");
    let declare = format!("node declare-dead {} --yes", killed.context("no killed node")?["node"]);
    let is_declared = async || Ok(succeed(&migration.site.fleet, &declare).await.ok());
    until("the node is declared dead", TIMEOUT, &is_declared).await?;
    migration.site.run(delete).await?;
    migration.site.mosquitto.stop().await?;
    migration.pumps[0].wait_for(&held).await?;
    migration.check_deliveries().await
}

impl Migration {
    async fn start(login: Login) -> Result<Migration> {
        let site = Site::start(&[&PUMPS[..], &["backend"]].concat(), login).await?;
        let commands = PUMPS.map(|name| format!("commands/{name}"));
        let mut backend = site.client("backend", 10, "telemetry/#".to_owned(), commands.to_vec())?;
        let mut pumps = Vec::new();
        for (name, serial) in PUMPS.into_iter().zip(11..) {
            pumps.push(site.client(
                name,
                serial,
                format!("commands/{name}"),
                vec![format!("telemetry/{name}")],
            )?);
        }
        site.run("mosquitto_sub $OLD $BACKEND -i backend -c -t 'telemetry/#' -E").await?;
        for client in pumps.iter_mut().chain([&mut backend]) {
            client.move_to(site.old()).await?;
        }
        Ok(Migration { backend, pumps, site })
    }

    /// Creates the bridge, at first without the CA of mosquitto.
    async fn create_bridge(&self, commands: &str) -> Result<()> {
        let site = &self.site;
        site.run("mosquitto_pub $OLD $LOGIN -t configuration -r -m retained").await?;
        site.run("mv ca.pem right.pem && revoqctl cluster root > ca.pem").await?;
        site.run(commands).await?;
        wait_for_error(&site.fleet, "old", "certificate").await?;
        site.run("mv right.pem ca.pem").await?;
        site.run_clients("mosquitto_pub $NEW $LOGIN -t telemetry/early -m queued").await?;
        succeed(&site.fleet, "bridge update old --ca ca.pem").await?;
        wait_for_status(&site.fleet, "old", |now| now["state"] == "active").await?;
        self.backend.wait_for(&["telemetry/early queued".to_owned()]).await?;
        let found = site.run_clients("mosquitto_sub $NEW $LOGIN -t configuration -C 1").await?;
        ensure!(found == "retained\n", "{found}");

        if site.login == Login::Certificate {
            return Ok(());
        }
        // The guide warns that a denial does not reach mosquitto.
        succeed(&site.fleet, "device suspend pump-4 --wait").await?;
        site.run_clients("mosquitto_sub $NEW $LOGIN -t telemetry/pump-4 -C 1").await?;
        succeed(&site.fleet, "device reactivate pump-4 --wait").await.map(drop)
    }

    /// Moves a device while mosquitto has commands queued for it, and has yet to publish its will.
    async fn move_pump(&mut self, n: usize, deliver: &str) -> Result<()> {
        let pump = &mut self.pumps[n];
        let name = PUMPS[n];
        let abandoned = pump.abandon_connection(self.site.old()[0]).await?;
        self.backend.wait_for_progress().await?;
        pump.move_to(self.site.nodes()).await?;
        // Otherwise, the guide's first command ends this connection.
        let _open = n.is_multiple_of(2).then_some(abandoned);
        let status = format!("mosquitto_sub $NEW $LOGIN -t status/{name} -C 1");
        let wait_for_status = async |expected: &str| {
            let poll =
                || async { Ok((self.site.run_clients(&status).await?.trim() == expected).then_some(())) };
            until(&format!("{name} is {expected}"), TIMEOUT, poll).await
        };
        if n == 1 {
            wait_for_status("offline").await?;
        }
        self.site.run_clients(&deliver.replace(PUMPS[0], name)).await?;
        wait_for_status("online").await?;
        pump.wait_for(&self.backend.acknowledged(&format!("commands/{name}"))).await
    }

    /// Holds the bridge up until the marker is published, so that mosquitto still has more commands for it
    /// than its default limit allows. Returns those commands.
    async fn move_backend_and_drain(&mut self, drain: &str) -> Result<Vec<String>> {
        let site = &self.site;
        succeed(&site.fleet, "setting set outbound_allow none").await?;
        wait_for_error(&site.fleet, "old", "outbound_allow").await?;
        site.run("seq -f held-%g 1100 | mosquitto_pub $OLD $LOGIN -t commands/pump-1 -l").await?;
        self.backend.go_offline().await;
        self.pumps[0].wait_for_progress().await?;
        self.backend.move_to(site.nodes()).await?;
        let resume = async {
            site.run("mosquitto_sub $OLD $LOGIN -t migration/done -C 1").await?;
            succeed(&site.fleet, "setting set outbound_allow 127.0.0.1").await
        };
        tokio::try_join!(site.run_clients(drain), resume)?;
        Ok((1..=1100).map(|number| format!("commands/pump-1 held-{number}")).collect())
    }

    async fn check_deliveries(&self) -> Result<()> {
        self.backend.wait_for_progress().await?;
        for (pump, name) in self.pumps.iter().zip(PUMPS) {
            pump.wait_for_progress().await?;
            let telemetry = pump.acknowledged("telemetry");
            self.backend.wait_for(&telemetry).await?;
            let received = self.backend.received(&telemetry);
            ensure!(received == telemetry, "out of order: {received:?}");
            pump.wait_for(&self.backend.acknowledged(&format!("commands/{name}"))).await?;
        }
        Ok(())
    }
}

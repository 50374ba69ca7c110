//! Tests of the REST API, using curl.

mod administration;
mod creation;
mod dry_runs;
mod etags;
mod key_rotation;
mod openapi;
mod policy_warnings;
mod repeats;
mod rules;
mod usernames;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use revoq_control::{Config, ServerFiles};
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::audit_client::AuditClient;
use revoq_proto::v1::devices_client::DevicesClient;
use revoq_proto::v1::tenants_client::TenantsClient;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::{TENANT, TestCluster, until};

pub(crate) fn on_loopback(config: &mut Config) {
    config.web_listen = "127.0.0.1:0".parse().ok();
}

/// A REST client with an API token.
pub(crate) struct RestClient<'a> {
    replicas: &'a TestCluster,
    pub(crate) token: String,
}

impl RestClient<'_> {
    pub(crate) async fn create<'a>(
        replicas: &'a TestCluster,
        name: &str,
        role: v1::Role,
        tenant: &str,
    ) -> Result<RestClient<'a>> {
        let name = name.to_owned();
        let tenant = tenant.to_owned();
        let request = v1::CreateAccessRequest { name, role: role.into(), tenant, ttl_ms: 0 };
        let created = AdministratorsClient::new(replicas.channel(0)?).create_access(request).await?;
        Ok(RestClient { replicas, token: created.into_inner().token })
    }

    fn curl(&self, n: usize, path: &str) -> Result<Command> {
        let address = self.replicas.get(n).web_address().context("no REST address")?;
        let mut command = curl(&format!("http://{address}{path}"));
        command.args(["-H", &format!("authorization: Bearer {}", self.token)]);
        Ok(command)
    }

    async fn request(&self, n: usize, method: &str, path: &str, body: Option<Value>) -> Result<(u16, Value)> {
        let mut command = self.curl(n, path)?;
        command.args(["-X", method]);
        if let Some(body) = body {
            command.args(["-H", "content-type: application/json", "-d", &body.to_string()]);
        }
        json_response(&mut command).await
    }

    /// Sends a POST request with an idempotency key.
    async fn post(&self, n: usize, path: &str, key: &str, body: &Value) -> Result<(u16, Value)> {
        let mut command = self.curl(n, path)?;
        command.args(["-H", "content-type: application/json", "-d", &body.to_string()]);
        json_response(command.args(["-H", &format!("idempotency-key: {key}")])).await
    }

    async fn get(&self, n: usize, path: &str) -> Result<(u16, Value)> {
        self.request(n, "GET", path, None).await
    }
}

pub(crate) fn curl(url: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["-sS", "--max-time", "20", "-w", "\n%{http_code}", url]);
    command
}

async fn text(command: &mut Command) -> Result<String> {
    let done = command.output().await.context("running curl")?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8(done.stdout)?)
}

/// Runs a command from [`curl`], and returns the status code and the body.
pub(crate) async fn text_response(command: &mut Command) -> Result<(u16, String)> {
    let text = text(command).await?;
    let (body, code) = text.rsplit_once('\n').context("no status code after the body")?;
    Ok((code.parse()?, body.to_owned()))
}

async fn json_response(command: &mut Command) -> Result<(u16, Value)> {
    let (code, body) = text_response(command).await?;
    Ok((code, serde_json::from_str(&body).with_context(|| body.clone())?))
}

async fn create_device(replicas: &TestCluster, tenant: &str, name: &str) -> Result<()> {
    let request =
        v1::CreateDeviceRequest { tenant: tenant.to_owned(), name: name.to_owned(), ..Default::default() };
    DevicesClient::new(replicas.channel(0)?).create(request).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_token_works_on_every_replica_immediately_and_until_removed() -> Result<()> {
    let mut replicas = TestCluster::start_with(3, on_loopback).await?;
    for round in 0..5 {
        let name = format!("ci-{round}");
        let client = RestClient::create(&replicas, &name, v1::Role::Auditor, "").await?;
        for n in 0..3 {
            let (code, status) = client.get(n, "/api/v1/status").await?;
            ensure!(
                code == 200 && status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3),
                "{status}"
            );
        }
        AdministratorsClient::new(replicas.channel(0)?)
            .remove(v1::RemoveAdministratorRequest { name })
            .await?;
        for n in 0..3 {
            until("the token is rejected", async || {
                Ok((client.get(n, "/api/v1/status").await?.0 == 401).then_some(()))
            })
            .await?;
        }
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspending_a_device_is_idempotent() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    for number in 0..3 {
        create_device(&replicas, TENANT, &format!("pump {number}")).await?;
    }
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    let (_, first) = client.get(0, "/api/v1/devices?limit=2").await?;
    let cursor = first["next"].as_str().context("no next page")?;
    let (_, last) = client.get(0, &format!("/api/v1/devices?limit=2&cursor={cursor}")).await?;
    ensure!(first["items"].as_array().map(Vec::len) == Some(2), "{first}");
    ensure!(last["items"][0]["name"] == "pump 2" && last["next"].is_null(), "{last}");

    let path = "/api/v1/devices/pump%202/state";
    let suspended = || Some(json!({"state": "suspended", "comment": "leaks"}));
    let (code, dry) = client.request(0, "PUT", &format!("{path}?dry_run=true"), suspended()).await?;
    ensure!(code == 200 && dry["dry_run"] == true && dry["revision"].is_null(), "{dry}");
    let (_, done) = client.request(0, "PUT", path, suspended()).await?;
    ensure!(done["revision"].is_u64() && done["unchanged"] == 0, "{done}");
    let (code, again) = client.request(0, "PUT", path, suspended()).await?;
    ensure!(code == 200 && again["unchanged"] == 1, "{again}");
    let revision = &done["revision"];
    let (code, fence) = client.get(0, &format!("/api/v1/fences/{revision}?wait=5")).await?;
    ensure!(code == 200 && fence["effective"] == true && fence["revision"] == *revision, "{fence}");
    let mut stream = client.curl(0, &format!("/api/v1/fences/{revision}"))?;
    let events = stream.args(["-H", "accept: text/event-stream"]).output().await?.stdout;
    let events = String::from_utf8(events)?;
    ensure!(events.contains("event: fence") && events.contains("\"effective\":true"), "{events}");
    let (_, device) = client.get(0, "/api/v1/devices/pump%202").await?;
    ensure!(device["state"] == "suspended", "{device}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forbidden_requests_return_403_and_are_audited() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    TenantsClient::new(replicas.channel(0)?)
        .create(v1::CreateTenantRequest { name: "acme".to_owned() })
        .await?;
    create_device(&replicas, TENANT, "pump").await?;
    let suspended = || Some(json!({"state": "suspended"}));
    let auditor = RestClient::create(&replicas, "auditor", v1::Role::Auditor, "").await?;
    let (code, refused) = auditor.request(0, "PUT", "/api/v1/devices/pump/state", suspended()).await?;
    ensure!(code == 403 && refused["status"] == 403, "{refused}");
    let other = RestClient::create(&replicas, "other", v1::Role::Operator, "acme").await?;
    let (code, refused) = other.get(0, "/api/v1/devices/pump?tenant=default").await?;
    ensure!(code == 403, "{refused}");
    let (code, refused) =
        other.request(0, "POST", "/api/v1/devices?tenant=default", Some(json!({"name": "valve"}))).await?;
    ensure!(code == 403, "{refused}");
    let (code, refused) =
        other.request(0, "PUT", "/api/v1/devices/pump/state?tenant=default", suspended()).await?;
    ensure!(code == 403, "{refused}");
    for action in ["Devices/Show", "Devices/Create", "Credentials/Transition"] {
        until("the rejection is in the audit log", async || {
            let request = v1::ListAuditRequest { page_size: 1_000, ..Default::default() };
            let entries = AuditClient::new(replicas.channel(0)?).list(request).await?.into_inner().entries;
            let is_it = |entry: &v1::AuditEntry| {
                (entry.actor.as_str(), entry.action.as_str()) == ("acme/other", action)
                    && entry.outcome == "permission_denied"
                    && entry.detail.contains("an administrator of tenant default")
            };
            Ok(entries.iter().any(is_it).then_some(()))
        })
        .await?;
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_responses_identify_the_invalid_input() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    let (code, problem) = client.get(0, "/api/v1/devices?tenant=ACME%20Ltd").await?;
    ensure!(code == 400 && problem["field"] == "tenant" && problem["remedy"].is_string(), "{problem}");
    let (code, problem) = client.get(0, "/api/v1/devices?cursor=rubbish").await?;
    ensure!(code == 400 && problem["field"] == "cursor", "{problem}");
    let wrong = Some(json!({"state": "revoked", "reason": "rust"}));
    let (code, problem) = client.request(0, "PUT", "/api/v1/devices/pump/state", wrong).await?;
    ensure!(
        code == 422 && problem["detail"].as_str().is_some_and(|text| text.contains("keyCompromise")),
        "{problem}"
    );
    for (path, expected) in [
        ("/api/v1/devices?limit=many", 400),
        ("/api/v1/devices?limit=1001", 400),
        ("/api/v1/fences/999999", 404),
        ("/api/v1/devices/nobody", 404),
        ("/api/v1/nothing", 404),
        ("/api/v1/certificates?state=rusty", 400),
    ] {
        let (code, problem) = client.get(0, path).await?;
        ensure!(code == expected && problem["status"] == expected, "{path}: {code} {problem}");
    }
    for token in ["", "rubbish", "revoq_x.1", &format!("revoq_x.{}", u64::MAX)] {
        let stranger = RestClient { replicas: &replicas, token: token.to_owned() };
        let (code, problem) = stranger.get(0, "/api/v1/status").await?;
        ensure!(code == 401, "{token}: {problem}");
    }
    let large = replicas.data(0).join("large.json");
    std::fs::write(&large, json!({"name": "x".repeat(300_000)}).to_string())?;
    let mut command = client.curl(0, "/api/v1/devices")?;
    command.args(["-H", "content-type: application/json", "-d", &format!("@{}", large.display())]);
    let (code, problem) = json_response(&mut command).await?;
    ensure!(code == 413 && problem["status"] == 413, "{problem}");
    let (code, document) = client.get(0, "/api/v1/openapi.json").await?;
    ensure!(
        code == 200 && document["paths"]["/api/v1/devices/{name}/state"]["put"].is_object(),
        "{document}"
    );
    replicas.stop().await;
    Ok(())
}

/// Returns certificate and key paths next to the data directory.
fn files(data: &Path) -> ServerFiles {
    ServerFiles { certificate: data.with_extension("crt"), key: data.with_extension("key") }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_is_served_over_tls_with_a_configured_certificate() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, |config| {
        on_loopback(config);
        let own = rcgen::generate_simple_self_signed(["api.example".to_owned()]).expect("a certificate");
        let files = files(&config.data);
        std::fs::write(&files.certificate, own.cert.pem()).expect("written");
        std::fs::write(&files.key, own.signing_key.serialize_pem()).expect("written");
        config.web_files = Some(files);
    })
    .await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Auditor, "").await?;
    let address = replicas.get(0).web_address().context("no REST address")?;
    let mut command = curl(&format!("https://api.example:{}/api/v1/tenants", address.port()));
    let resolve = format!("api.example:{}:{}", address.port(), address.ip());
    command.args(["--resolve", &resolve, "-H", &format!("authorization: Bearer {}", client.token)]);
    command.arg("--cacert").arg(files(&replicas.data(0)).certificate);
    let (code, tenants) = json_response(&mut command).await?;
    ensure!(code == 200 && tenants["items"][0]["name"] == TENANT, "{tenants}");
    replicas.stop().await;
    Ok(())
}

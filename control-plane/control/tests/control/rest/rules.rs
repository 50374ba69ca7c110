//! The rules that hold for every route, and requests that a backend developer would try.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_proto::v1;
use revoq_proto::v1::certificates_client::CertificatesClient;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{RestClient, create_device, json_response, on_loopback};
use crate::support::{TENANT, TestCluster};

impl RestClient<'_> {
    /// Sends `METHOD PATH [BODY]`, where the path is below `/api/v1/`.
    async fn send(&self, line: &str) -> Result<(u16, Value)> {
        let parts: Vec<_> = line.splitn(3, ' ').collect();
        let body = parts.get(2).map(|body| serde_json::from_str(body)).transpose()?;
        self.request(0, parts[0], &format!("/api/v1/{}", parts[1]), body).await
    }

    async fn succeed(&self, line: &str) -> Result<Value> {
        let (code, response) = self.send(line).await?;
        ensure!(code < 300, "{line}: {response}");
        Ok(response)
    }

    /// Reads `/events` until one has this ID, and returns every line.
    async fn events(&self, query: &str, last_id: &str, until: &Value) -> Result<Vec<String>> {
        let mut curl = self.curl(0, &format!("/api/v1/events?{query}"))?;
        curl.args(["-N", "--max-time", "60", "-H", &format!("last-event-id: {last_id}")]);
        let mut curl = curl.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut output = BufReader::new(curl.stdout.take().context("no output")?).lines();
        let mut lines = Vec::new();
        while lines.last() != Some(&format!("id: {until}")) {
            let line = output.next_line().await?.with_context(|| format!("the stream ended: {lines:?}"))?;
            lines.push(line);
        }
        Ok(lines)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_name_is_refused_or_earns_a_warning() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    create_device(&replicas, TENANT, "pump").await?;
    for (line, field) in [
        ("GET devices?status=suspended", "status"),
        ("GET devices?name=pump", "name"),
        ("GET devices?offset=100", "offset"),
        ("GET devices?Label=a%3Db", "Label"),
        ("GET devices/pump?tennant=acme", "tennant"),
        (r#"GET devices {"state":"suspended"}"#, "state"),
        ("GET sessions?device_id=stolen", "device_id"),
        ("GET audit?actor=olga", "actor"),
        ("DELETE retained?filter=%23&older=1d", "older"),
        (r#"DELETE policies/a {"tenant":"acme"}"#, "tenant"),
        (r#"PUT devices/pump/state?reason=superseded {"state":"revoked"}"#, "reason"),
        (r#"POST messages {"topic":"config","Payload":"two","retain":true}"#, "Payload"),
        (r#"POST messages {"topic":"config","text":"two","retain":true}"#, "text"),
        (r#"POST messages {"topic":"config","payload":"two","retained":true}"#, "retained"),
        (r#"POST messages {"topic":"config","payload":"two","expiry":5}"#, "expiry"),
        (r#"PUT devices/pump/state?validate_only=true {"state":"revoked"}"#, "validate_only"),
        (r#"POST devices {"name":"valve","colour":"red"}"#, "colour"),
    ] {
        let (_, problem) = client.send(line).await?;
        ensure!(problem["code"] == "unknown_field" && problem["field"] == field, "{line}: {problem}");
    }
    for (line, name) in [
        ("GET devices?_=17", "`_`"),
        ("GET tenants?limit=5", "`limit`"),
        ("GET devices?_=1&_=2&_=3&_=4&_=5&_=6&_=7&_=8&_=9&_=10", "3 more warnings"),
        ("GET sessions?client_id=", "`client_id`"),
        ("GET certificates?needs_renewal=True&expires_within=1d", "`expires_within`"),
        (r#"PUT devices/pump/state?wait=30 {"state":"suspended"}"#, "`wait`"),
    ] {
        let response = client.succeed(line).await?;
        ensure!(response["warnings"].to_string().contains(name), "{line}: {response}");
    }
    let mut conditional = client.curl(0, "/api/v1/policies/a")?;
    let (_, problem) = json_response(conditional.args(["-X", "DELETE", "-H", "if-match: \"a\""])).await?;
    ensure!(problem["field"] == "If-Match", "{problem}");
    client.succeed(r#"PUT devices/pump/state {"state":"revoked","reason":"key-compromise"}"#).await?;
    for (line, code) in [
        ("GET devices/nobody", "not_found"),
        ("GET devices?limit=many", "invalid_argument"),
        ("GET events?after=999999", "out_of_range"),
        ("PATCH devices", "method_not_allowed"),
        (r#"POST devices {"name":"pump"}"#, "already_exists"),
        (r#"PUT devices/pump/state {"state":"active"}"#, "illegal_transition"),
    ] {
        assert_eq!(client.send(line).await?.1["code"], code, "{line}");
    }
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_guides_describe_is_possible() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    for number in 0..9 {
        create_device(&replicas, TENANT, &format!("d{number}")).await?;
    }
    for name in ["d1", "d2", "d5", "d7", "d8"] {
        let change = client.succeed(&format!(r#"PUT devices/{name}/state {{"state":"suspended"}}"#)).await?;
        let fence = client.succeed(&format!("GET fences/{}?wait=30s", change["revision"])).await?;
        ensure!(fence["effective"] == true, "{fence}");
    }
    let mut pages = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(next) = cursor {
        let page = client.succeed(&format!("GET devices?state=suspended&limit=2&cursor={next}")).await?;
        pages.push(Value::from_iter(
            page["items"].as_array().into_iter().flatten().map(|one| one["name"].clone()),
        ));
        cursor = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(Value::from(pages), json!([["d1", "d2"], ["d5", "d7"], ["d8"]]));

    client.succeed(r#"POST policies {"name":"own-topics"}"#).await?;
    client.succeed(r#"POST policies/services/attach {"label":"kind=pump"}"#).await?;
    assert_eq!(client.succeed("GET policies/own-topics").await?["clients"], json!([{"all": true}]));
    let services = client.succeed("GET policies/services").await?;
    let attached = services["clients"].as_array().context("no clients")?;
    ensure!(attached.contains(&json!({"label": "service", "value": "yes"})), "{services}");
    ensure!(attached.contains(&json!({"label": "kind", "value": "pump"})), "{services}");

    let issued = client.succeed(r#"POST administrators {"name":"olga","role":"auditor"}"#).await?;
    assert_eq!(issued["server_name"], "control-plane.revoq");
    client.succeed("DELETE administrators/olga").await?;
    ensure!(!client.succeed("GET administrators").await?.to_string().contains("olga"));
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_resumes_its_own_events() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let root = RestClient::create(&replicas, "root", v1::Role::Administrator, "").await?;
    root.succeed(r#"POST tenants {"name":"acme"}"#).await?;
    let acme = RestClient::create(&replicas, "ci", v1::Role::Auditor, "acme").await?;
    let own = root.succeed(r#"POST tokens?tenant=acme {"device":"pump"}"#).await?;
    let other = root.succeed(r#"POST tokens {"device":"covert"}"#).await?;
    let start = &other["revision"];
    root.succeed(r#"PUT devices/covert/state {"state":"suspended"}"#).await?;
    let missed = root.succeed(r#"PUT devices/pump/state?tenant=acme {"state":"suspended"}"#).await?;
    let fingerprint = |token: &Value| token["token"]["fingerprint"].as_str().unwrap_or_default().to_owned();

    // `EventSource` reconnects to the same URL, so the header takes precedence.
    for (client, count) in [(&acme, 1), (&root, 2)] {
        let lines = client.events("after=1", &start.to_string(), &missed["revision"]).await?;
        assert_eq!(lines[0], format!("id: {start}"));
        let text = lines.join("\n");
        assert_eq!(text.matches(r#""action":"suspend""#).count(), count, "{text}");
        ensure!(text.contains(&fingerprint(&own)), "{text}");
        assert_eq!(text.contains(&fingerprint(&other)) || text.contains("covert"), count == 2, "{text}");
    }
    let history = acme.events("after=1", "", &missed["revision"]).await?.join("\n");
    ensure!(!history.contains("default") && !history.contains("covert"), "{history}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_replica_repeats_the_response_to_any_change() -> Result<()> {
    let mut replicas = TestCluster::start_with(3, on_loopback).await?;
    let csr = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .der()
        .to_vec();
    let tenant = TENANT.to_owned();
    let device = "pump".to_owned();
    let message = v1::SignCertificateRequest { tenant, device, csr: csr.into(), ..Default::default() };
    let mut signed = Vec::new();
    for n in 0..2 {
        let mut request = tonic::Request::new(message.clone());
        request.metadata_mut().insert("idempotency-key", "sign".parse()?);
        let response = CertificatesClient::new(replicas.channel(n)?).sign(request).await?;
        assert_eq!(response.metadata().contains_key("revoq-repeated"), n > 0);
        signed.push(response.into_inner().chain);
    }
    ensure!(signed[0].len() == 2 && signed[0] == signed[1], "{signed:?}");

    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let path = "/api/v1/administrators/olga/reissue";
    let body = json!({});
    // An attempt that failed without effect does not use up its key.
    assert_eq!(client.post(1, path, "key", &body).await?.1["code"], "not_found");
    client.succeed(r#"POST administrators {"name":"olga","role":"auditor"}"#).await?;
    let (_, first) = client.post(2, path, "key", &body).await?;
    ensure!(first["key_pem"].is_string() && first["repeated"].is_null(), "{first}");
    let mut expected = first;
    expected["key_pem"] = Value::Null;
    expected["repeated"] = json!(true);
    for n in 0..3 {
        assert_eq!(client.post(n, path, "key", &body).await?.1, expected);
    }
    let reused = client.post(0, path, "key", &json!({"ttl": "1d"})).await?.1;
    assert_eq!(reused["code"], "idempotency_key_reused");

    let rotation = ("/api/v1/keys/rotate", "rotation");
    let token = client.token.clone();
    assert_eq!(client.post(2, rotation.0, rotation.1, &body).await?.0, 200);
    replicas.stop_one(2).await;
    let client = RestClient { replicas: &replicas, token };
    let problem = crate::support::until("the replicas have a leader", async || {
        let (code, problem) = client.post(0, rotation.0, rotation.1, &body).await?;
        Ok((code != 503).then_some(problem))
    })
    .await?;
    assert_eq!(problem["code"], "result_lost", "{problem}");
    replicas.stop().await;
    Ok(())
}

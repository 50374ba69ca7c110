//! Creating resources over REST, and idempotency keys.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use revoq_proto::v1;
use serde_json::{Value, json};

use super::{RestClient, curl, json_response, on_loopback};
use crate::support::{TestCluster, until};

/// The response fields that can contain a secret.
const SECRETS: [&str; 3] = ["key_pem", "text", "token"];

/// Returns the names of the secret fields in a response. `token` is metadata unless it is a string.
fn secrets(answer: &Value) -> Vec<&str> {
    SECRETS.into_iter().filter(|field| answer[field].is_string()).collect()
}

fn signing_request() -> Result<String> {
    Ok(CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem()?)
}

fn external_certificate() -> Result<String> {
    Ok(rcgen::generate_simple_self_signed(["pump.example".to_owned()])?.cert.pem())
}

fn external_authority() -> Result<String> {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    Ok(parameters.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?.pem())
}

/// A collection path, a request body, a JSON pointer that identifies the result, and its secret fields.
type CreationCase = (&'static str, Value, &'static str, &'static [&'static str]);

/// Returns a case for every kind of resource that can be created.
fn creation_cases() -> Result<Vec<CreationCase>> {
    Ok(vec![
        ("tenants", json!({"name": "acme"}), "/revision", &[]),
        ("devices", json!({"name": "pump 1", "labels": {"site": "berlin"}}), "/device/labels/site", &[]),
        ("authorities", json!({"name": "factory", "ttl": "200d"}), "/authority/fingerprint", &[]),
        (
            "authorities/trust",
            json!({"name": "plant", "certificate": external_authority()?, "registration": "on-first-use"}),
            "/authority/fingerprint",
            &[],
        ),
        (
            "certificates",
            json!({"device": "pump 1", "authority": "factory"}),
            "/certificate/id",
            &["key_pem"],
        ),
        (
            "certificates",
            json!({"device": "pump 2", "authority": "factory", "csr": signing_request()?, "names": ["DNS:a.example"]}),
            "/chain_pem",
            &[],
        ),
        (
            "certificates/register",
            json!({"device": "pump 3", "certificate": external_certificate()?}),
            "/certificate/id",
            &[],
        ),
        ("passwords", json!({"username": "pump", "device": "pump 1"}), "/password/fingerprint", &["text"]),
        (
            "passwords",
            json!({"username": "pump-2", "device": "pump 2", "password": "good enough"}),
            "/password/fingerprint",
            &[],
        ),
        ("tokens", json!({"device": "pump 1", "not_after": "2126-03-01T12:00:00Z"}), "/token/id", &["text"]),
        ("tokens", json!({"device": "pump 1", "text": "an-old-token"}), "/token/id", &[]),
        ("access", json!({"name": "another", "role": "auditor", "tenant": "acme"}), "/not_after", &["token"]),
        (
            "policies",
            json!({"name": "readers", "text": "allow connect\n", "clients": {"all": true}}),
            "/revision",
            &[],
        ),
    ])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_create_is_idempotent_and_omits_the_secret() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    for (number, (of, body, identity, expected)) in creation_cases()?.into_iter().enumerate() {
        let path = format!("/api/v1/{of}");
        let key = format!("{of} {number}");
        let (code, first) = client.post(0, &path, &key, &body).await?;
        ensure!(code == 201 && first["repeated"].is_null(), "{path}: {code} {first}");
        ensure!(secrets(&first) == expected, "{path}: {first}");
        let (code, again) = client.post(0, &path, &key, &body).await?;
        ensure!(code == 200 && again["repeated"] == true, "{path}: {code} {again}");
        ensure!(secrets(&again).is_empty(), "{path}: {again}");
        for same in ["/revision", identity] {
            let one = first.pointer(same);
            let other = again.pointer(same);
            ensure!(one.is_some() && one == other, "{path} {same}: {first} {again}");
        }
        let (code, other) = client.post(0, &format!("{path}?tenant=acme"), &key, &body).await?;
        ensure!(code == 409, "key reused for a different request: {path}: {code} {other}");
    }
    let (_, audit) = client.get(0, "/api/v1/audit?limit=1000").await?;
    let entries = audit["items"].as_array().context("a list")?;
    let issued = entries.iter().filter(|entry| entry["action"] == "issue" && entry["outcome"] == "ok");
    ensure!(issued.count() == 2, "a repeated request changes nothing: {audit}");
    // Idempotency keys are scoped to the API client.
    let other = RestClient::create(&replicas, "other", v1::Role::Operator, "").await?;
    let body = json!({"device": "pump 1", "authority": "factory"});
    let (code, made) = other.post(0, "/api/v1/certificates", "certificates 4", &body).await?;
    ensure!(code == 201, "{made}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_sent_to_several_replicas_is_executed_once() -> Result<()> {
    let mut replicas = TestCluster::start_with(3, on_loopback).await?;
    let mut made = BTreeSet::new();
    let body = json!({"device": "pump"});
    let token = {
        let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
        for round in 0..10 {
            let key = format!("round {round}");
            let post = |n| client.post(n, "/api/v1/certificates", &key, &body);
            let answers = tokio::try_join!(post(0), post(1), post(2))?;
            let answers = [answers.0, answers.1, answers.2];
            let ids: BTreeSet<_> =
                answers.iter().map(|(_, answer)| answer["certificate"]["id"].to_string()).collect();
            let codes = answers.iter().map(|(code, _)| *code);
            ensure!(codes.filter(|code| *code == 201).count() == 1 && ids.len() == 1, "{answers:?}");
            made.extend(ids);
        }
        client.token
    };
    ensure!(made.len() == 10, "{made:?}");
    let leader = (replicas.follower().await? + 2) % 3;
    replicas.stop_one(leader).await;
    let client = RestClient { replicas: &replicas, token };
    let (code, again) = until("a new leader is elected", async || {
        let answer = client.post((leader + 1) % 3, "/api/v1/certificates", "round 0", &body).await?;
        Ok(Some(answer).filter(|(code, _)| *code != 503))
    })
    .await?;
    ensure!(code == 200 && made.contains(&again["certificate"]["id"].to_string()), "{code} {again}");
    replicas.stop().await;
    Ok(())
}

/// Issues certificates to one device, retrying each request on the replicas in turn until it succeeds.
async fn issue(addresses: Vec<SocketAddr>, token: String, count: usize) -> Result<()> {
    for number in 0..count {
        let mut at = number;
        until("the certificate is issued", async || {
            at += 1;
            let mut command =
                curl(&format!("http://{}/api/v1/certificates", addresses[at % addresses.len()]));
            command.args([
                "-H",
                &format!("authorization: Bearer {token}"),
                "-H",
                "content-type: application/json",
            ]);
            command.args(["-H", &format!("idempotency-key: {number}"), "-d", r#"{"device": "pump"}"#]);
            Ok(json_response(&mut command).await.ok().filter(|(code, _)| *code < 300))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_change_creates_no_duplicates() -> Result<()> {
    const COUNT: usize = 60;
    let mut replicas = TestCluster::start_with(3, on_loopback).await?;
    let token = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?.token;
    let addresses = (0..3).map(|n| replicas.get(n).web_address().context("no REST address"));
    let issuing = issue(addresses.collect::<Result<_>>()?, token.clone(), COUNT);
    let leader = (replicas.follower().await? + 2) % 3;
    let stopping = async {
        let client = RestClient { replicas: &replicas, token: token.clone() };
        until("some certificates are issued", async || {
            let (_, device) = client.get(leader, "/api/v1/devices/pump").await?;
            Ok((device["certificates"].as_u64() > Some(10)).then_some(()))
        })
        .await?;
        replicas.stop_one(leader).await;
        Ok(())
    };
    tokio::try_join!(issuing, stopping)?;
    let client = RestClient { replicas: &replicas, token };
    let (_, device) = client.get((leader + 1) % 3, "/api/v1/devices/pump").await?;
    ensure!(device["certificates"] == COUNT, "{device}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_api_tokens_and_first_use_rules_can_be_changed_and_removed() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let ask = async |method, path: &str, body: Option<Value>| {
        let (code, answer) = client.request(0, method, &format!("/api/v1/{path}"), body).await?;
        ensure!(code < 300, "{method} {path}: {code} {answer}");
        anyhow::Ok(answer)
    };
    ask("POST", "policies", Some(json!({"name": "readers", "text": "allow connect\n"}))).await?;
    ask("POST", "devices", Some(json!({"name": "pump"}))).await?;
    let pump = || Some(json!({"device": "pump"}));
    let both = json!({
        "name": "own-topics",
        "text": "allow connect\nallow publish devices/${device}/#\n",
        "clients": {"all": true},
        "beside": {"policy": "readers", "clients": {"label": "service"}},
    });
    ask("POST", "policies", Some(both)).await?;
    ask("DELETE", "policies/own-topics", None).await?;
    ask("POST", "policies/readers/detach", Some(json!({"label": "service"}))).await?;
    ask("POST", "policies/readers/attach", pump()).await?;
    ask("POST", "policies/readers/attach", Some(json!({"label": "site", "value": "berlin"}))).await?;
    let policy = ask("GET", "policies/readers", None).await?;
    ensure!(policy["clients_count"] == 2 && policy["text"] == "allow connect\n", "{policy}");
    ask("POST", "policies/readers/detach", pump()).await?;
    let all = ask("GET", "policies", None).await?;
    ensure!(all["items"][0]["clients"] == json!([{"label": "site", "value": "berlin"}]), "{all}");
    ask("DELETE", "policies/readers", None).await?;
    ask("DELETE", "policies/services", None).await?;
    ensure!(ask("GET", "policies", None).await?["items"] == json!([]));
    let (code, problem) = client
        .request(0, "POST", "/api/v1/policies/readers/attach", Some(json!({"all": true, "device": "x"})))
        .await?;
    ensure!(code == 400 && problem["field"] == "clients", "{problem}");

    let authority = json!({"name": "plant", "certificate": external_authority()?});
    ask("POST", "authorities/trust", Some(authority)).await?;
    let rule = json!({"registration": "on-approval", "device_name": "pump-${cn}"});
    ask("PUT", "authorities/plant/registration", Some(rule)).await?;
    let listed = ask("GET", "authorities", None).await?;
    ensure!(listed["items"][0]["device_name"] == "pump-${cn}", "{listed}");

    ask("POST", "access", Some(json!({"name": "another", "role": "auditor"}))).await?;
    let api_tokens = ask("GET", "access", None).await?;
    ensure!(api_tokens["items"].as_array().map(Vec::len) == Some(2), "{api_tokens}");
    ask("DELETE", "access/another", None).await?;
    // The first administrator has a certificate, not an API token.
    let (_, people) = client.get(0, "/api/v1/administrators").await?;
    let person =
        people["items"].as_array().and_then(|all| all.iter().find(|one| one["shows"] == "certificate"));
    let name = person.and_then(|person| person["name"].as_str()).context("no such administrator")?;
    let (code, answer) = client.request(0, "DELETE", &format!("/api/v1/access/{name}"), None).await?;
    ensure!(code == 404, "{answer}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_can_be_suspended_by_every_selector() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Administrator, "").await?;
    let post = async |path: &str, body: Value| {
        let (code, answer) = client.request(0, "POST", &format!("/api/v1/{path}"), Some(body)).await?;
        ensure!(code < 300, "{path}: {code} {answer}");
        anyhow::Ok(answer)
    };
    post("devices", json!({"name": "pump", "labels": {"site": "berlin"}})).await?;
    let issued = post("certificates", json!({"device": "pump"})).await?;
    let certificate = &issued["certificate"];
    let token = post("tokens", json!({"device": "pump"})).await?;
    post("passwords", json!({"username": "pump", "device": "pump"})).await?;
    let root =
        issued["chain_pem"].as_str().context("a chain")?.split_inclusive("-----END CERTIFICATE-----\n");
    for (selector, credentials) in [
        (json!({"certificate": certificate["id"]}), 1),
        (json!({"certificate": certificate["fingerprint"]}), 1),
        (json!({"serial": {"number": certificate["serial"], "issuer": certificate["issuer"]}}), 1),
        (json!({"serial": {"number": certificate["serial"], "issuer": root.last()}}), 1),
        (json!({"device": "pump"}), 3),
        (json!({"label": "site=berlin"}), 3),
        (json!({"authority": issued["created_authority"]}), 1),
        // The count for a tenant excludes tokens.
        (json!({"tenant": "default"}), 2),
        (json!({"issued_before": {"time": "2126-03-01T12:00:00Z"}}), 1),
        (json!({"password": "pump"}), 1),
        (json!({"token": token["token"]["id"]}), 1),
    ] {
        let wanted = |state: &str| json!({"selector": selector, "state": state, "comment": "stolen"});
        let counted = post("transitions?dry_run=true", wanted("suspended")).await?;
        ensure!(counted["dry_run"] == true && counted["credentials"] == credentials, "{selector}: {counted}");
        let done = post("transitions", wanted("suspended")).await?;
        ensure!(done["revision"].is_u64() && done["credentials"] == credentials, "{selector}: {done}");
        post("transitions", wanted("active")).await?;
    }
    let revoked = json!({"selector": {"device": "pump"}, "state": "revoked", "reason": "keyCompromise"});
    let (_, first) = client.post(0, "/api/v1/transitions", "key", &revoked).await?;
    let (code, again) = client.post(0, "/api/v1/transitions", "key", &revoked).await?;
    ensure!(code == 200 && again["repeated"] == true && again["revision"] == first["revision"], "{again}");
    ensure!(again["credentials"] == first["credentials"], "{first} {again}");
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn labels_are_set_and_removed_and_a_repeated_key_is_rejected() -> Result<()> {
    let mut replicas = TestCluster::start_with(1, on_loopback).await?;
    let client = RestClient::create(&replicas, "ci", v1::Role::Operator, "").await?;
    let device = json!({"name": "pump", "labels": {"kind": "pump", "line": "7"}});
    client.request(0, "POST", "/api/v1/devices", Some(device)).await?;
    for (body, expected) in [
        (r#"{"set": {"site": "Hall 3"}, "remove": ["line"]}"#, 200),
        (r#"{"set": {"site": "a", "site": "b"}}"#, 400),
        ("{}", 400),
    ] {
        let mut curl = client.curl(0, "/api/v1/devices/pump/labels")?;
        let (code, response) =
            json_response(curl.args(["-H", "content-type: application/json", "-d", body])).await?;
        ensure!(code == expected, "{body}: {response}");
    }
    let body = r#"{"name": "fan", "labels": {"site": "a", "site": "b"}}"#;
    let mut curl = client.curl(0, "/api/v1/devices")?;
    let (code, response) =
        json_response(curl.args(["-H", "content-type: application/json", "-d", body])).await?;
    ensure!(code == 400, "{response}");
    let (_, devices) = client.get(0, "/api/v1/devices").await?;
    ensure!(devices["items"][0]["labels"] == json!({"kind": "pump", "site": "Hall 3"}), "{devices}");
    replicas.stop().await;
    Ok(())
}

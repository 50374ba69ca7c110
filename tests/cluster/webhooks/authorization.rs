//! The `Authorization` headers of webhooks and JWKS URLs. The receiver also serves the JWKS.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_tests::process::run_with;
use revoq_tests::{ClusterAccess, DeviceWithCertificate, ProcessFleet, TestClusterHost, until};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use super::{Receiver, TIMEOUT, allow, create, run, start, succeed, wait_for_error, write};
use crate::archive::{archiving, restore_and_open, wait_archived};
use crate::backup::destroy_all_replicas;
use crate::revoqctl::{fails, json as ctl};

const TOKEN: &str = "c0nf1dent1al";
const WITH_HEADER: &str = "--authorization-file webhook.authorization";
const TRUST: &str = "jwt trust sso --issuer sso --audience mqtt --jwks-url";
const JWKS: &str =
    r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

fn require_header(cluster: &ClusterAccess, suffix: &str) -> Result<String> {
    let header = format!("Bearer {TOKEN}{suffix}");
    write(cluster, "jwks.json", JWKS)?;
    write(cluster, "webhook.authorization", format!("{header}\r\n"))?;
    Ok(header)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_header_reaches_only_the_origin_that_it_was_given_for() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let second = Receiver::start(&lab, &["127.0.0.1:0"]).await?;
    let url = &receiver.url;
    let other = &second.url;
    require_header(&lab, "")?;
    publisher.publish_acknowledged("data/a", "held").await?;
    ensure!(wait_for_error(&lab, "401").await?["has_authorization"] == false);
    fails(&lab, &format!("{TRUST} {url}/jwks"), "401").await?;
    succeed(&lab, &format!("{TRUST} {url}/jwks {WITH_HEADER}")).await?;
    let updated = succeed(&lab, &format!("webhook update hook --url {url}/moved {WITH_HEADER}")).await?;
    ensure!(updated.err.contains("use https"), "{updated:?}");
    ensure!(wait_for_error(&lab, "307").await?["has_authorization"] == true);
    fails(&lab, &format!("jwt set sso --jwks-url {url}/moved"), "use the final URL").await?;
    fails(&lab, &format!("jwt set sso --jwks-url {other}/target --dry-run"), "header again").await?;
    write(&lab, "wrong.txt", "Bearer wrong")?;
    fails(&lab, "jwt set sso --authorization-file wrong.txt", "401").await?;
    fails(&lab, &format!("jwt set sso --key jwks.json {WITH_HEADER}"), "needs a JWKS URL").await?;

    for (change, flag) in [("webhook update hook", "--url"), ("jwt set sso", "--jwks-url")] {
        for (content, cause) in [("\n", "is empty"), ("Bearer a\nb", "one line")] {
            write(&lab, "bad.txt", content)?;
            fails(&lab, &format!("{change} --authorization-file bad.txt"), cause).await?;
        }
        fails(&lab, &format!("{change} {flag} {other}/target"), "header again").await?;
        succeed(&lab, &format!("{change} {flag} {url}/same-origin")).await?;
        receiver.expect(&["held"]).await?;
        succeed(&lab, &format!("{change} {flag} {other}/given-again {WITH_HEADER}")).await?;
        succeed(&lab, &format!("{change} --no-authorization")).await?;
    }
    fails(&lab, "jwt refresh sso", "401").await?;
    publisher.publish_acknowledged("data/a", "refused").await?;
    wait_for_error(&lab, "401").await?;
    let requests = receiver.requests()?;
    ensure!(
        requests.iter().all(|one| one["path"] != "/target" || one["authorization"].is_null()),
        "{requests:?}"
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_are_set_over_rest_never_returned_and_deleted_with_their_tenant() -> Result<()> {
    let (lab, receiver, _publisher) = start().await?;
    let header = require_header(&lab, "")?;
    let url = &receiver.url;
    let token = ctl(&lab, "api-token create ci --role administrator").await?;
    let token = token["token"].as_str().context("a token")?;
    let call = async |method: &str, path: &str, body: Value| -> Result<Value> {
        let url = format!("http://{}/api/v1/{path}?tenant=acme", lab.rest(0)?);
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--oauth2-bearer", token, "--request", method, &url]);
        if !body.is_null() {
            curl.args(["-H", "content-type: application/json", "--data", &body.to_string()]);
        }
        let done = run_with(&mut curl).await?;
        ensure!(done.code == 0 && !done.out.contains(TOKEN), "{method} {path}: {done:?}");
        Ok(serde_json::from_str(&done.out)?)
    };
    lab.create_open_tenant("acme").await?;
    call("POST", "webhooks", json!({"name": "hook", "filter": "#", "url": url, "authorization": header}))
        .await?;
    let issuer = json!({"issuer": "sso", "audiences": ["mqtt"], "jwks_url": url, "authorization": header});
    call("PUT", "jwt-issuers/sso", issuer).await?;
    for path in ["webhooks", "jwt-issuers"] {
        ensure!(call("GET", path, Value::Null).await?["items"][0]["has_authorization"] == true, "{path}");
    }
    ensure!(
        call("GET", "audit", Value::Null).await?.to_string().matches("new Authorization header").count() == 2
    );
    for (value, is_stored) in [("", false), (header.as_str(), true)] {
        call("POST", "webhooks/hook", json!({"authorization": value})).await?;
        ensure!(call("GET", "webhooks/hook", Value::Null).await?["has_authorization"] == is_stored);
    }

    succeed(&lab, "tenant delete acme --yes").await?;
    for line in ["jwt refresh sso --tenant acme", "webhook show hook --tenant acme"] {
        fails(&lab, line, "acme").await?;
    }
    let rotated = succeed(&lab, "cluster rotate-key").await?;
    ensure!(!rotated.err.contains("still in use"), "{rotated:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_rotation_reseals_more_headers_than_fit_in_one_command() -> Result<()> {
    let (lab, receiver, _publisher) = start().await?;
    let authorization = Some(require_header(&lab, &"x".repeat(8_000))?);
    let mut issuers = v1::jwts_client::JwtsClient::new(lab.channel(0)?);
    for tenant in ["a", "b", "c", "d", "e"] {
        lab.create_open_tenant(tenant).await?;
        for number in 0..16 {
            let issuer = v1::ConfigureJwtIssuerRequest {
                tenant: tenant.to_owned(),
                name: format!("sso-{number}"),
                issuer: Some(number.to_string()),
                audiences: vec!["mqtt".to_owned()],
                jwks_url: Some(receiver.url.clone()),
                authorization: authorization.clone(),
                ..Default::default()
            };
            issuers.configure(issuer).await?;
        }
    }
    // The second rotation fails unless the first can finish.
    for _ in 0..2 {
        succeed(&lab, "cluster rotate-key").await?;
    }
    retry(&lab, "jwt refresh sso-15 --tenant e").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_stay_sealed_through_a_key_rotation_an_election_and_a_restore() -> Result<()> {
    let archive = TempDir::new()?;
    let fleet = ProcessFleet::start(archiving(archive.path(), 3, 1)).await?;
    let device = fleet.issue("sensor").await?;
    let address = fleet.hosts().listener(TestClusterHost::Test, 8080).await?;
    let receiver = Receiver::start(&fleet, &[&address.listen.to_string()]).await?;
    allow(&fleet, &address.reached.ip().to_string()).await?;
    require_header(&fleet, "")?;
    let destination = format!("http://{}/ {WITH_HEADER}", address.reached);
    create(&fleet, "data/#", &destination).await?;
    succeed(&fleet, &format!("{TRUST} {destination}")).await?;
    for line in ["jwt suspend sso", "cluster rotate-key", "cluster rotate-key"] {
        retry(&fleet, line).await?;
    }

    fleet.wait_message_log().await?;
    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await?;
    expect_headers(&fleet, &device, &receiver, "elected").await?;
    fleet.start_replica(leader).await?;
    fleet.wait_ready().await?;
    wait_archived(&fleet).await?;
    let mut grep = Command::new("grep");
    grep.args(["-rl", "--exclude=webhook.*", TOKEN]).args([fleet.directory(), archive.path()]);
    let files = run_with(&mut grep).await?.out;
    ensure!(files.is_empty(), "these files contain the header: {files}");

    destroy_all_replicas(&fleet).await?;
    restore_and_open(&fleet, archive.path()).await?;
    expect_headers(&fleet, &device, &receiver, "restored").await?;
    ensure!(ctl(&fleet, "jwt show sso").await?["state"] == "suspended");
    ensure!(receiver.requests()?.iter().all(|request| request["status"] == 200));
    Ok(())
}

async fn retry(cluster: &ClusterAccess, line: &str) -> Result<()> {
    until(line, TIMEOUT, async || Ok((run(cluster, line).await?.code == 0).then_some(()))).await
}

/// Checks that the receiver accepts both a fetch and a message.
async fn expect_headers(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    receiver: &Receiver,
    payload: &str,
) -> Result<()> {
    retry(fleet, "jwt refresh sso").await?;
    super::wait_for_status(fleet, |now| now["state"] == "active").await?;
    let publish =
        async || fleet.connect(0, device, "sensor").await?.publish_acknowledged("data/a", payload).await;
    until("an acknowledgement", TIMEOUT, async || Ok(publish().await.ok())).await?;
    receiver.messages_until(payload).await.map(drop)
}

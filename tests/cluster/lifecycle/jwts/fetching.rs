//! Key rotation, a failing provider, and the rate of fetches.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::try_join_all;
use rcgen::{ExtendedKeyUsagePurpose, SanType};
use revoq_credentials::pem;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::run;
use revoq_tests::{InProcessTestCluster, http, until};
use serde_json::json;

use super::{JwtSessions, Provider, TIMEOUT, allow_jwts, change, ctl, fails, log_in, start, write};

/// Waits until the gauge behind the alert has this value on every replica.
async fn wait_for_problem(lab: &InProcessTestCluster, problem: &str, issuers: f64) -> Result<()> {
    for replica in &lab.cluster.layout().replicas {
        let gauge = || http::metric(replica.http, "revoq_control_jwt_issuer_problems", problem);
        until(problem, TIMEOUT, async || Ok((gauge().await? == issuers).then_some(()))).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_rotate_without_an_administrator_also_under_a_new_leader() -> Result<()> {
    let (mut lab, provider) = start("ES256-a", "--create-devices --interval 1d").await?;
    let mut first = JwtSessions::open(&lab, provider.token("pump", "ES256-a").await?).await?;
    until("the leader's first poll", TIMEOUT, async || Ok((provider.fetches().await? >= 2).then_some(())))
        .await?;

    provider.publish("ES256-b,ES256-a").await?;
    let jwt = provider.token("pump", "ES256-b").await?;
    let started = Instant::now();
    // A login waits only 2 s for the fetch, which a slow machine can exceed.
    let is_accepted = log_in(&lab, 1, &jwt).await?.is_ok();
    ensure!(is_accepted || started.elapsed() > Duration::from_secs(1), "the first login must fetch the key");
    let mut second = JwtSessions::open_eventually(&lab, jwt).await?;
    first.ping().await?;

    change(&lab, "jwt set sso --interval 1s").await?;
    provider.publish("ES256-b").await?;
    first.ended(&lab, "key").await?;
    second.ping().await?;
    let before = ctl(&lab, "jwt show sso").await?;
    let fetches = provider.fetches().await?;
    until("further polls", TIMEOUT, async || Ok((provider.fetches().await? >= fetches + 2).then_some(())))
        .await?;
    ensure!(ctl(&lab, "jwt show sso").await? == before, "an unchanged JWKS changed the issuer");

    let status = lab.status(0).await?;
    let leader = status.nodes.iter().position(|node| node.node == status.leader).context("a leader")?;
    lab.cluster.stop_replica(leader).await;
    provider.publish("ES256-c").await?;
    second.ended(&lab, "key").await?;
    JwtSessions::open_eventually(&lab, provider.token("pump", "ES256-c").await?).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_provider_keeps_its_keys_and_is_reported() -> Result<()> {
    let (lab, provider) = start("ES256-a", "--create-devices --interval 1s").await?;
    let mut lasting = JwtSessions::open(&lab, provider.token("valve", "ES256-a").await?).await?;
    for (fault, cause) in [
        ("error", "503"),
        ("html", "not a JWKS"),
        ("huge", "larger than the limit"),
        ("silent", "not complete after"),
        ("unreachable", "the request failed"),
    ] {
        provider.call(&format!("fault?name={fault}")).await?;
        fails(&lab, "jwt refresh sso", cause).await?;
        wait_for_problem(&lab, "failing", 1.0).await?;
        let issuer = ctl(&lab, "jwt show sso").await?;
        ensure!(issuer["problems"] == json!(["failing"]) && issuer["error"].is_string(), "{issuer}");
        // New JWTs are accepted, and denials work, without the provider.
        let sessions = JwtSessions::open(&lab, provider.token("pump", "ES256-a").await?).await?;
        write(&lab, "token.jwt", &sessions.jwt)?;
        sessions.cut_by(&lab, "jwt revoke sso --jwt-file token.jwt", "revoked").await?;
        lasting.ping().await?;
    }
    change(&lab, "jwt set sso --create-devices=false").await?;

    provider.call("fault?name=empty").await?;
    let jwt = lasting.ended(&lab, "key").await?;
    wait_for_problem(&lab, "no_keys", 1.0).await?;
    provider.call("fault?name=none").await?;
    JwtSessions::open_eventually(&lab, jwt).await?;
    wait_for_problem(&lab, "problem=", 0.0).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_key_ids_on_all_nodes_cause_one_fetch_in_ten_seconds() -> Result<()> {
    let (lab, provider) = start("ES256-a", "--create-devices --interval 1d").await?;
    let jwt = provider.token("pump", "ES256-a").await?;
    let rest = jwt.split_once('.').context("a JWT")?.1;
    let attempt = async |n: usize| {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": "ES256", "kid": n.to_string()}).to_string());
        ensure!(log_in(&lab, n % 3, &format!("{header}.{rest}")).await?.is_err());
        Ok(())
    };
    let started = Instant::now();
    let before = provider.fetches().await?;
    for round in 0..8 {
        try_join_all((round * 15..(round + 1) * 15).map(&attempt)).await?;
    }
    JwtSessions::open(&lab, jwt.clone()).await?;
    provider.publish("ES256-b,ES256-a").await?;
    JwtSessions::open_eventually(&lab, provider.token("pump", "ES256-b").await?).await?;

    // The leader's first poll may count too.
    let fetches = provider.fetches().await? - before;
    let seconds = started.elapsed().as_secs();
    ensure!(fetches <= 2 + seconds / 10, "{fetches} fetches in {seconds} s");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_url_is_stored_only_if_it_is_allowed_trusted_and_has_keys() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let provider = Provider::start("ES256-a,ES256-b").await?;
    let trust = format!("{} --create-devices", provider.trust_command());
    fails(&lab, &trust, "outbound_allow").await?;
    ensure!(provider.fetches().await? == 0);
    allow_jwts(&lab).await?;
    fails(&lab, &trust.replace("/jwks", "/.well-known/openid-configuration"), "jwks_uri").await?;
    fails(&lab, &format!("{trust} --algorithms HS256"), "any of ES256").await?;
    fails(&lab, &format!("{trust} --algorithms none"), "`none` is not valid").await?;
    ensure!(ctl(&lab, &format!("{trust} --dry-run")).await?["warnings"].to_string().contains("use https"));
    fails(&lab, "jwt set sso --interval 1m", "no JWT issuer").await?;
    change(&lab, &trust).await?;
    fails(&lab, &trust, "another name").await?;
    let sessions = JwtSessions::open(&lab, provider.token("pump", "ES256-a").await?).await?;
    until("the leader's first poll", TIMEOUT, async || Ok((provider.fetches().await? >= 5).then_some(())))
        .await?;

    let root = ExternalAuthority::root("Company")?;
    let server = root.leaf_with("sso", |params| {
        params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    })?;
    write(&lab, "company.pem", root.pem())?;
    write(
        &lab,
        "sso.pem",
        pem::encode_certificates(&server.chain) + &pem::encode(pem::PRIVATE_KEY, server.key.secret_der()),
    )?;
    let url = provider.call(&format!("https?file={}/sso.pem", lab.directory().display())).await?;
    fails(&lab, &format!("jwt set sso --jwks-url {url}"), "certificate").await?;
    ensure!(change(&lab, &format!("jwt set sso --jwks-url {url} --jwks-ca company.pem")).await? == 0);
    provider.publish("ES256-b").await?;
    sessions.cut_by(&lab, "jwt refresh sso", "key").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_self_signed_server_must_be_trusted_current_and_name_the_host() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let provider = Provider::start("ES256-a").await?;
    allow_jwts(&lab).await?;
    change(&lab, &provider.trust_command()).await?;
    let serve = async |certificate: &str, key: &str| {
        write(&lab, "sso.pem", certificate)?;
        write(&lab, "both.pem", [certificate, key].concat())?;
        let url = provider.call(&format!("https?file={}/both.pem", lab.directory().display())).await?;
        fails(&lab, &format!("jwt set sso --jwks-url {url}"), "certificate").await?;
        anyhow::Ok(format!("jwt set sso --jwks-url {url} --jwks-ca sso.pem"))
    };
    let key = lab.directory().join("sso.key").display().to_string();
    for (names, is_accepted) in [
        ("/CN=127.0.0.1", true),
        ("/CN=sso -addext subjectAltName=IP:127.0.0.1", true),
        ("/CN=sso", false),
        ("/CN=127.0.0.1 -addext subjectAltName=DNS:sso", false),
    ] {
        let line = format!("req -x509 -newkey rsa:2048 -nodes -subj {names} -keyout");
        let certificate = run("openssl", line.split(' ').chain([key.as_str()])).await?.out;
        let line = serve(&certificate, &std::fs::read_to_string(&key)?).await?;
        match is_accepted {
            true => change(&lab, &line).await.map(drop)?,
            false => fails(&lab, &line, "not valid for name").await?,
        }
    }
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()])?;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    fails(&lab, &serve(&params.self_signed(&key)?.pem(), &key.serialize_pem()).await?, "Expired").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

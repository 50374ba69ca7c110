//! Every way in which the sessions of a JWT end.

use anyhow::{Context, Result, ensure};
use revoq_tests::process::run;
use revoq_tests::wait::now_ms;
use revoq_tests::{FleetConfig, InProcessTestCluster, ProcessFleet, until};

use super::{
    JwtSessions, Provider, TIMEOUT, allow_jwts, change, check, ctl, expect_rejected, fails, start, write,
};
use crate::lifecycle::crls::restore::lose_and_replay;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_denial_cuts_exactly_its_sessions_on_every_node() -> Result<()> {
    let (lab, provider) = start("RS256-a,RS256-b,ES256-c", "--create-devices --audience urn:old").await?;
    let open = async |device, key| JwtSessions::open(&lab, provider.token(device, key).await?).await;
    let mut others = open("valve", "RS256-a").await?;

    let jwt = open("pump", "RS256-a").await?.cut_by(&lab, "device suspend pump", "suspended").await?;
    change(&lab, "device reactivate pump").await?;
    JwtSessions::open(&lab, jwt).await?.cut_by(&lab, "device revoke pump", "revoked").await?;

    let sessions = open("valve", "RS256-a").await?;
    let jti = check(&lab, &sessions.jwt).await?["jti"].as_str().context("a jti")?.to_owned();
    fails(&lab, &format!("jwt revoke sso --jti {}", sessions.jwt), "this is a whole JWT").await?;
    fails(&lab, "jwt revoke sso --jti --dry-run", "the value is missing").await?;
    let revoked = sessions.cut_by(&lab, &format!("jwt revoke sso --jti {jti}"), "revoked").await?;
    ensure!(ctl(&lab, "jwt revoke sso --jwt-file token.jwt --wait").await?["changed"] == false);
    ensure!(ctl(&lab, "jwt revoked sso").await?["items"][0]["jti"] == jti);

    let jwt = open("valve", "RS256-b").await?.cut_by(&lab, "jwt remove-key sso --key RS256-b", "key").await?;
    ensure!(ctl(&lab, "jwt refresh sso --wait").await?["changed"] == false, "the JWKS still lists the key");
    expect_rejected(&lab, &jwt, "key").await?;

    open("valve", "ES256-c").await?.cut_by(&lab, "jwt set sso --algorithms RS256", "algorithm").await?;
    let sessions = open("valve", "RS256-a&audience=urn:old").await?;
    sessions.cut_by(&lab, "jwt set sso --audience urn:revoq", "audience").await?;

    others.ping().await?;
    let jwt = others.cut_by(&lab, "jwt suspend sso", "suspended").await?;
    ensure!(ctl(&lab, "jwt suspend sso --wait").await?["changed"] == false);
    change(&lab, "jwt reactivate sso").await?;
    let jwt = JwtSessions::open(&lab, jwt).await?.cut_by(&lab, "tenant suspend default", "suspended").await?;
    change(&lab, "tenant reactivate default").await?;
    let jwt = JwtSessions::open(&lab, jwt).await?.cut_by(&lab, "jwt delete sso", "no JWT issuer").await?;

    change(&lab, &format!("{} --create-devices", provider.trust_command())).await?;
    expect_rejected(&lab, &revoked, "revoked").await?;
    let jwt =
        JwtSessions::open(&lab, jwt).await?.cut_by(&lab, "device delete valve", "does not exist").await?;
    ensure!(!ctl(&lab, "audit list --all").await?.to_string().contains(&jwt[..40]), "a JWT was audited");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_names_the_device_and_sessions_end_at_expiry() -> Result<()> {
    let (lab, provider) = start("EdDSA-a", "--device-claim serial").await?;
    let jwt = provider.token("pump", "EdDSA-a").await?;
    expect_rejected(&lab, &jwt, "sn-pump does not exist").await?;
    ctl(&lab, "device create sn-pump").await?;
    let mut lasting = JwtSessions::open_eventually(&lab, jwt).await?;

    lab.wait_linked().await?;
    lasting.clients[0].subscribe("telemetry").await?;
    write(&lab, "root.pem", &lab.bundle().authority)?;
    let port = lab.broker(0).port().to_string();
    let root = lab.directory().join("root.pem").display().to_string();
    let arguments = "-h localhost -u jwt -t telemetry -m 21.5 -q 1".split(' ');
    let done =
        run("mosquitto_pub", arguments.chain(["-p", &port, "--cafile", &root, "-P", &lasting.jwt])).await?;
    ensure!(done.code == 0 && lasting.clients[0].next_message().await?.payload == "21.5", "{done:?}");

    let mut seconds = 3;
    let (end_ms, short) = loop {
        let end_ms = (now_ms()? / 1_000 + seconds) * 1_000 - 1;
        match JwtSessions::open(&lab, provider.token("pump", &format!("EdDSA-a&ttl={seconds}")).await?).await
        {
            // The JWT expired before the clients could connect.
            Err(_) if now_ms()? >= end_ms => seconds *= 2,
            sessions => break (end_ms, sessions?),
        }
    };
    short.ended(&lab, "expired").await?;
    ensure!(now_ms()? >= end_ms, "the sessions ended before the JWT expired");
    lasting.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_after_a_backup_survive_the_restore() -> Result<()> {
    let config = FleetConfig { settings: Vec::new(), has_static_peers: true, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let provider = Provider::start("ES256-a,ES256-b").await?;
    allow_jwts(&fleet).await?;
    // A replica in its own network namespace cannot reach the provider.
    write(&fleet, "jwks.json", provider.jwks().await?)?;
    let trust = provider.trust_command();
    let (rules, _) = trust.split_once(" --jwks-url").context("a URL")?;
    change(&fleet, &format!("{rules} --key jwks.json --create-devices")).await?;
    fleet.revoqctl_ok(&["cluster", "backup", "old.backup"]).await?;
    let mut denied = Vec::new();
    for (device, key, line, cause) in [
        ("pump", "ES256-a", "jwt revoke sso --jwt-file token.jwt", "revoked"),
        ("pump", "ES256-b", "jwt remove-key sso --key ES256-b", "sign"),
        ("valve", "ES256-a", "device suspend valve", "suspended"),
    ] {
        let sessions = JwtSessions::open(&fleet, provider.token(device, key).await?).await?;
        write(&fleet, "token.jwt", &sessions.jwt)?;
        denied.push((sessions.cut_by(&fleet, line, cause).await?, cause));
    }
    write(&fleet, "secret", "correct horse battery staple, twice")?;
    change(&fleet, "jwt trust factory --issuer factory --audience revoq --secret-file secret").await?;
    let issuer = ctl(&fleet, "jwt show factory").await?;
    let thumbprint = issuer["keys"][0]["thumbprint"].as_str().context("a thumbprint")?;
    change(&fleet, &format!("jwt remove-key factory --key {thumbprint}")).await?;

    ctl(&fleet, "device create fan").await?;
    let old = provider.token("fan", "ES256-a").await?;
    change(&fleet, "device delete fan").await?;
    ctl(&fleet, "device create fan").await?;
    denied.push((old, "deleted"));
    let new = until("the deletion is 10 s old", TIMEOUT, async || {
        let jwt = provider.token("fan", "ES256-a").await?;
        Ok((check(&fleet, &jwt).await?["accepted"] == true).then_some(jwt))
    })
    .await?;

    // The lost secret needs attention, so finishing is a step of its own.
    lose_and_replay(&fleet, &["audit.json", "--finish"]).await?;
    fails(&fleet, "jwt set factory --secret-file secret", "removed permanently").await?;
    JwtSessions::open_eventually(&fleet, new).await?;
    JwtSessions::open_eventually(&fleet, provider.token("pump", "ES256-a").await?).await?;
    for (jwt, cause) in denied {
        expect_rejected(&fleet, &jwt, cause).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_reach_a_later_issuer_and_a_key_that_returns() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let provider = Provider::start("ES256-a,ES256-b").await?;
    allow_jwts(&lab).await?;
    let deleted = provider.token("pump", "ES256-a").await?;
    let leaked = provider.token("valve", "ES256-b").await?;
    ctl(&lab, "device create pump").await?;
    let trust = format!("{} --create-devices", provider.trust_command());
    for line in ["device revoke pump", "device delete pump", &trust] {
        change(&lab, line).await?;
    }
    expect_rejected(&lab, &deleted, "does not exist").await?;

    JwtSessions::open(&lab, leaked.clone()).await?;
    provider.publish("ES256-a").await?;
    change(&lab, "jwt refresh sso").await?;
    fails(&lab, "jwt remove-key sso --key ES256-typo", "signing key").await?;
    for changed in [true, false] {
        ensure!(ctl(&lab, "jwt remove-key sso --key ES256-b --wait").await?["changed"] == changed);
    }
    let unknown = ctl(&lab, &format!("jwt remove-key sso --key {}", "0".repeat(64))).await?;
    ensure!(unknown["warnings"].to_string().contains("no known key"), "{unknown}");
    provider.publish("ES256-a,ES256-b").await?;
    change(&lab, "jwt refresh sso").await?;
    expect_rejected(&lab, &leaked, "key").await?;

    change(&lab, "jwt delete sso").await?;
    change(&lab, &trust).await?;
    expect_rejected(&lab, &leaked, "key").await?;
    JwtSessions::open(&lab, provider.token("valve", "ES256-a").await?).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

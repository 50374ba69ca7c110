//! Every way in which the sessions of a JWT end.

use anyhow::{Context, Result, ensure};
use revoq_tests::process::run;
use revoq_tests::wait::now_ms;
use revoq_tests::{FleetConfig, ProcessFleet};

use super::{JwtSessions, Provider, allow_jwts, change, check, ctl, expect_rejected, fails, start, write};
use crate::lifecycle::crls::restore::lose_and_restore;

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
    let (port, root) =
        (lab.broker(0).port().to_string(), lab.directory().join("root.pem").display().to_string());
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
    let config = FleetConfig {
        replicas: 1,
        brokers: 1,
        settings: Vec::new(),
        has_static_peers: true,
        ..FleetConfig::default()
    };
    let (fleet, provider) = (ProcessFleet::start(config).await?, Provider::start("ES256-a,ES256-b").await?);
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
    lose_and_restore(&fleet).await?;
    JwtSessions::open_eventually(&fleet, provider.token("pump", "ES256-a").await?).await?;
    for (jwt, cause) in denied {
        expect_rejected(&fleet, &jwt, cause).await?;
    }
    Ok(())
}

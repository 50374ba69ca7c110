//! JWTs in the forms of Amazon Cognito and SPIFFE, and with numeric device claims.

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use revoq_tests::wait::now_ms;
use revoq_tests::{FleetConfig, InProcessTestCluster, ProcessFleet};
use serde_json::{Value, json};

use super::{JwtSessions, Provider, allow_jwts, change, ctl, expect_rejected, fails, write};
use crate::lifecycle::crls::restore::lose_and_restore;

async fn sign(provider: &Provider, key: &str, mut claims: Value) -> Result<String> {
    claims["exp"] = json!(now_ms()? / 1_000 + 3_600);
    provider.call(&format!("sign?key={key}&claims={}", URL_SAFE_NO_PAD.encode(claims.to_string()))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn svids_are_verified_against_a_spiffe_bundle_and_cut() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    let provider = Provider::start("ES256-a").await?;
    allow_jwts(&lab).await?;
    let url = format!("http://{}/test/bundle", provider.address);
    let trust = format!("jwt trust spire --issuer spiffe://example.org --audience mqtt --jwks-url {url}");
    fails(&lab, &trust, "the key is for JWT-SVIDs").await?;
    fails(&lab, &format!("{trust} --device-format spiffe"), "such as spiffe://example.org").await?;
    change(&lab, &format!("{trust} --device-format spiffe://example.org --create-devices")).await?;
    let claims = |path: &str| json!({"sub": format!("spiffe://example.org/{path}"), "aud": ["mqtt"]});
    expect_rejected(&lab, &sign(&provider, "RS256-x509-svid", claims("a/pump")).await?, "key").await?;
    let open =
        async |path| JwtSessions::open(&lab, sign(&provider, "RS256-jwt-svid", claims(path)).await?).await;
    let first = open("a/pump").await?;
    let second = open("b/pump").await?;
    let third = open("c/pump").await?;

    let revoked = first.cut_by(&lab, "device revoke example.org:a:pump", "revoked").await?;
    write(&lab, "token.jwt", &second.jwt)?;
    second.cut_by(&lab, "jwt revoke spire --jwt-file token.jwt", "revoked").await?;
    third.cut_by(&lab, "jwt set spire --device-format spiffe://example.org/a", "within").await?;
    expect_rejected(&lab, &revoked, "revoked").await?;
    change(&lab, "jwt refresh spire").await?;
    open("a/valve").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_audience_claim_and_integer_devices_survive_a_restore() -> Result<()> {
    let config = FleetConfig { settings: Vec::new(), has_static_peers: true, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let provider = Provider::start("RS256-a").await?;
    allow_jwts(&fleet).await?;
    write(&fleet, "jwks.json", provider.jwks().await?)?;
    change(&fleet, "jwt trust pool --issuer pool --audience app --key jwks.json").await?;
    let token = async |subject: u64| {
        let claims = json!({"iss": "pool", "client_id": "app", "token_use": "access", "sub": subject});
        sign(&provider, "RS256-a", claims).await
    };
    // These are equal as floating-point numbers.
    let kept = token(1 << 53).await?;
    let revoked = token((1 << 53) + 1).await?;
    expect_rejected(&fleet, &kept, "audience claim `aud`").await?;
    change(&fleet, "jwt set pool --audience-claim client_id").await?;
    expect_rejected(&fleet, &kept, "device format").await?;
    fleet.revoqctl_ok(&["cluster", "backup", "old.backup"]).await?;
    change(&fleet, "jwt set pool --device-format integer").await?;
    change(&fleet, "jwt set pool --create-devices").await?;
    let kept = JwtSessions::open(&fleet, kept).await?;
    let revoked = JwtSessions::open(&fleet, revoked).await?;
    let revoked = revoked.cut_by(&fleet, "device revoke 9007199254740993", "revoked").await?;
    drop(kept.clients);

    lose_and_restore(&fleet).await?;
    let shown = ctl(&fleet, "jwt show pool").await?;
    ensure!(shown["audience_claim"] == "client_id" && shown["device_format"] == "integer", "{shown}");
    JwtSessions::open_eventually(&fleet, kept.jwt).await?;
    expect_rejected(&fleet, &revoked, "revoked").await
}

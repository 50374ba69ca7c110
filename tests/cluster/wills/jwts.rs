//! The wills, persistent sessions and logins of clients that authenticate with a JWT.

use anyhow::{Result, anyhow, ensure};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::try_join_all;
use revoq_credentials::limits::JWT_BYTES_MAX;
use revoq_mqtt::{Connect, ReasonCode, Version};
use revoq_tests::mqtt::login;
use revoq_tests::wait::now_ms;
use revoq_tests::{ConnectRejection, MqttTestClient, ProcessFleet, until};
use serde_json::json;

use super::{
    NEVER, TIMEOUT, expect, set_policy, start, wait_connected, wait_dropped, with_timers, with_will,
    without_will,
};
use crate::publishers::properties;
use crate::revoqctl::stdout as revoqctl;

pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";

pub(super) async fn start_with_issuer(sessions: &'static str) -> Result<ProcessFleet> {
    let fleet = start(sessions, &[("will_on_cut", "false"), ("client_certificate", "optional")]).await?;
    std::fs::write(fleet.directory().join("hmac"), SECRET)?;
    revoqctl(&fleet, "jwt trust idp --issuer idp --audience mqtt --secret-file hmac --create-devices --wait")
        .await?;
    Ok(fleet)
}

pub(crate) fn jwt(issuer: &str, device: &str, id: &str, lifetime_s: u32) -> Result<String> {
    let expiry = now_ms()?.div_ceil(1_000) + u64::from(lifetime_s);
    let claims = json!({"iss": issuer, "aud": "mqtt", "sub": device, "jti": id, "exp": expiry});
    let signed =
        [json!({"alg": "HS256"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), signed.as_bytes());
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

async fn connect(fleet: &ProcessFleet, jwt: String, connect: Connect) -> Result<MqttTestClient> {
    let connect = Connect { password: Some(jwt.into()), ..connect };
    let client = MqttTestClient::connect_with(fleet.broker(0), fleet.tls(None)?, connect).await?;
    client.map_err(|rejection| anyhow!("{rejection:?}"))
}

/// The clients are offline when their wills fire, so the message log decides for replicated sessions.
async fn check_wills(fleet: &ProcessFleet) -> Result<()> {
    revoqctl(fleet, "device create valid --label site=north").await?;
    set_policy(fleet, "allow publish wills/${label.site}/#\ndeny publish wills/north/#").await?;
    let mut subscriber =
        connect(fleet, jwt("idp", "reader", "reader", NEVER)?, without_will("reader", 0)?).await?;
    subscriber.subscribe("wills/#").await?;
    with_timers(async |seconds| {
        let token = jwt("idp", "expired", "expired", seconds)?;
        let end = now_ms()? + u64::from(seconds - 1) * 1_000;
        match connect(fleet, token, with_will("wills/expired", seconds + 3, NEVER)?).await {
            Err(_) if now_ms()? >= end => Ok(false),
            client => client.map(|_| true),
        }
    })
    .await?;
    connect(fleet, jwt("idp", "revoked", "revoked", NEVER)?, with_will("wills/revoked", NEVER, NEVER)?)
        .await?;
    wait_connected(fleet, 1).await?;
    revoqctl(fleet, "jwt revoke idp --jti revoked --wait").await?;
    wait_dropped(fleet, "credential", 2).await?;
    connect(fleet, jwt("idp", "valid", "valid", NEVER)?, with_will("wills/north/valid", 1, NEVER)?).await?;
    expect(&mut subscriber, &["wills/north/valid".to_owned()]).await
}

/// A session belongs to the device, and ends only with the JWT that it last used.
async fn check_persistent_session(fleet: &ProcessFleet) -> Result<()> {
    let resumes = async |id: &str| {
        let resume = Connect { clean_start: false, ..without_will("pump", NEVER)? };
        let is_present = connect(fleet, jwt("idp", "pump", id, NEVER)?, resume).await?.is_session_present();
        wait_connected(fleet, 0).await.map(|()| is_present)
    };
    ensure!(!resumes("1").await? && resumes("2").await?, "a refreshed JWT resumes the session");
    for change in ["revoke idp --jti 1", "suspend idp", "reactivate idp"] {
        revoqctl(fleet, &format!("jwt {change} --wait")).await?;
    }
    ensure!(resumes("3").await?, "the session ended with an earlier JWT or a suspension");
    let is_stored =
        async || anyhow::Ok(revoqctl(fleet, "device revoke pump --dry-run").await?.contains("offline"));
    until("the session is stored", TIMEOUT, || async { Ok(is_stored().await?.then_some(())) }).await?;
    revoqctl(fleet, "jwt revoke idp --jti 3 --wait").await?;
    until("the session is purged", TIMEOUT, || async { Ok((!is_stored().await?).then_some(())) }).await?;
    ensure!(!resumes("4").await?, "the session outlived its revoked JWT");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_and_persistent_sessions_follow_their_jwt() -> Result<()> {
    let check = async |sessions| {
        let fleet = start_with_issuer(sessions).await?;
        check_wills(&fleet).await?;
        check_persistent_session(&fleet).await
    };
    try_join_all(["replicated", "node"].map(&check)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwts_coexist_with_passwords_and_certificates() -> Result<()> {
    let fleet = start_with_issuer("node").await?;
    let device = fleet.issue("pump").await?;
    let own = jwt("idp", "pump", "1", NEVER)?;
    let other = jwt("idp", "valve", "2", NEVER)?;
    let foreign = jwt("elsewhere", "pump", "3", NEVER)?;
    let damaged = format!("{own}A");
    let largest = format!("{own:JWT_BYTES_MAX$}");
    std::fs::write(fleet.directory().join("password"), &damaged)?;
    revoqctl(&fleet, "password set kiosk --device kiosk --password-file password").await?;
    let bad = Some(ReasonCode::BadUserNameOrPassword);
    let denied = Some(ReasonCode::NotAuthorized);
    for (certificate, username, password, expected) in [
        (None, "kiosk", &damaged, None),
        (None, "kiosk", &own, None),
        (None, "kiosk", &foreign, bad),
        (None, "anyone", &damaged, bad),
        (None, "default/anyone", &own, None),
        (None, "acme/anyone", &own, bad),
        (None, "anyone", &largest, None),
        (None, "anyone", &format!("{largest} "), bad),
        (Some(&device.leaf), "anyone", &own, None),
        (Some(&device.leaf), "anyone", &foreign, None),
        (Some(&device.leaf), "anyone", &damaged, bad),
        (Some(&device.leaf), "anyone", &other, denied),
    ] {
        let connect = login(Version::V5, username, Some(password))?;
        let result =
            MqttTestClient::connect_with(fleet.broker(0), fleet.tls(certificate)?, connect).await?.map(drop);
        let is_expected = match &result {
            Err(ConnectRejection::ConnAck(reason)) => Some(*reason) == expected,
            other => other.is_ok() && expected.is_none(),
        };
        ensure!(is_expected, "{username} with {}: {result:?}", password.trim());
    }
    ensure!(fleet.metric(0, "revoq_broker_limit_refusals_total", "jwt_size").await? == 1.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_will_names_the_same_publisher_as_the_messages_of_its_jwt() -> Result<()> {
    let fleet = start_with_issuer("replicated").await?;
    fleet.set("publisher_identity", "on").await?;
    let mut reader =
        connect(&fleet, jwt("idp", "reader", "1", NEVER)?, without_will("reader", NEVER)?).await?;
    reader.subscribe("wills/#").await?;
    let mut pump = connect(&fleet, jwt("idp", "pump", "2", NEVER)?, with_will("wills/pump", 0, 0)?).await?;
    pump.publish_acknowledged("wills/pump", "online").await?;
    drop(pump);
    let message = properties(&reader.next_message().await?)?;
    let will = properties(&reader.next_message().await?)?;
    ensure!(message == will && will.matches("credential=").count() == 2, "{message}; {will}");
    for (id, expected) in [("1", false), ("2", true)] {
        let list = revoqctl(&fleet, &format!("retained list --jwt-issuer idp --jti {id}")).await?;
        ensure!(list.contains("wills/pump") == expected, "{id}: {list}");
    }
    Ok(())
}

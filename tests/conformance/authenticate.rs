//! Enhanced authentication (section 4.12) and AUTH (section 3.15), with SCRAM-SHA-256.

use anyhow::{Result, ensure};
use bytes::Bytes;
use revoq_mqtt::{Auth, Packet, QoS, ReasonCode, Version};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::{self, METHOD, ScramClient, auth, expect_auth};

use crate::cases;
use crate::context::{PASSWORD, TestCaseContext, USERNAME};
use crate::wire::publish;

cases!(
    a_successful_exchange_accepts_the_client,
    a_failed_exchange_rejects_the_client,
    auth_must_have_the_right_code_and_method,
    other_packets_in_an_exchange,
    a_client_may_disconnect_during_an_exchange,
    a_client_can_reauthenticate,
    reauthentication_must_use_the_same_method,
    failed_reauthentication_closes_the_connection,
);

fn valid_scram() -> ScramClient {
    ScramClient::new(USERNAME, PASSWORD)
}

/// Returns a client that has received its challenge, and the response that it has yet to send.
async fn challenged(context: &TestCaseContext) -> Result<(RawMqttClient, Bytes)> {
    let mut raw = context.open_connection(Version::V5).await?;
    let scram = valid_scram();
    raw.send_packet(&scram::connect(context.connect(Version::V5), &scram)).await?;
    let challenge = expect_auth(&mut raw, ReasonCode::ContinueAuthentication).await?;
    Ok((raw, scram.last(&challenge)?.0))
}

/// Returns a client that has authenticated with its password.
async fn authenticated(context: &TestCaseContext) -> Result<RawMqttClient> {
    let mut raw = context.open_connection(Version::V5).await?;
    let ack = scram::log_in(&mut raw, context.connect(Version::V5), &valid_scram()).await?;
    ensure!(ack.reason == ReasonCode::Success, raw.failed("the client was rejected"));
    Ok(raw)
}

async fn a_successful_exchange_accepts_the_client(context: TestCaseContext) -> Result<()> {
    // `scram::log_in` checks the method in each AUTH and in CONNACK.
    let mut raw = authenticated(&context).await?;
    raw.expect_quiet().await?;
    raw.subscribe_at(&context.topic("a"), QoS::AtLeastOnce).await
}

async fn a_failed_exchange_rejects_the_client(context: TestCaseContext) -> Result<()> {
    for scram in [ScramClient::new(USERNAME, "wrong"), ScramClient::new("nobody", PASSWORD)] {
        let mut raw = context.open_connection(Version::V5).await?;
        let ack = scram::log_in(&mut raw, context.connect(Version::V5), &scram).await?;
        ensure!(ack.reason == ReasonCode::NotAuthorized, raw.failed("0x87 was expected"));
        raw.ended().await?;
    }
    let (mut raw, _) = challenged(&context).await?;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, None)).await?;
    ensure!(raw.refused().await?.reason == ReasonCode::NotAuthorized);
    Ok(())
}

async fn auth_must_have_the_right_code_and_method(context: TestCaseContext) -> Result<()> {
    for (reason, method) in [
        (ReasonCode::ReAuthenticate, METHOD),
        (ReasonCode::Success, METHOD),
        (ReasonCode::ContinueAuthentication, "SCRAM-SHA-1"),
    ] {
        let (mut raw, last) = challenged(&context).await?;
        raw.send_packet(&auth(reason, method, last)).await?;
        let ack = raw.refused().await?;
        ensure!(ack.reason == ReasonCode::ProtocolError, "{reason:?} {method}: {ack:?}");
    }
    let (mut raw, _) = challenged(&context).await?;
    let bare = Auth { reason: ReasonCode::Success, authentication: None, properties: Default::default() };
    raw.send_packet(&Packet::Auth(bare)).await?;
    ensure!(raw.refused().await?.reason == ReasonCode::ProtocolError);
    Ok(())
}

async fn other_packets_in_an_exchange(context: TestCaseContext) -> Result<()> {
    for bytes in [vec![0xC0, 0], publish(Version::V5, "a", "x"), vec![0x40, 2, 0, 1]] {
        let (mut raw, _) = challenged(&context).await?;
        raw.send(&bytes).await?;
        let ack = raw.refused().await?;
        ensure!(ack.reason == ReasonCode::ProtocolError, "{bytes:x?}: {ack:?}");
    }
    Ok(())
}

async fn a_client_may_disconnect_during_an_exchange(context: TestCaseContext) -> Result<()> {
    let (mut raw, _) = challenged(&context).await?;
    raw.send([0xE0, 0]).await?;
    raw.ended().await
}

async fn a_client_can_reauthenticate(context: TestCaseContext) -> Result<()> {
    let mut raw = authenticated(&context).await?;
    scram::reauthenticate(&mut raw, &valid_scram()).await?;
    let scram = valid_scram();
    raw.send_packet(&auth(ReasonCode::ReAuthenticate, METHOD, scram.first())).await?;
    let challenge = expect_auth(&mut raw, ReasonCode::ContinueAuthentication).await?;
    // Other packets are still processed during re-authentication.
    raw.expect_quiet().await?;
    raw.subscribe_at(&context.topic("a"), QoS::AtMostOnce).await?;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, scram.last(&challenge)?.0)).await?;
    expect_auth(&mut raw, ReasonCode::Success).await?;
    raw.expect_quiet().await
}

async fn reauthentication_must_use_the_same_method(context: TestCaseContext) -> Result<()> {
    let mut raw = authenticated(&context).await?;
    raw.send_packet(&auth(ReasonCode::ReAuthenticate, "SCRAM-SHA-1", valid_scram().first())).await?;
    raw.disconnected(ReasonCode::ProtocolError).await
}

async fn failed_reauthentication_closes_the_connection(context: TestCaseContext) -> Result<()> {
    for scram in [ScramClient::new(USERNAME, "wrong"), ScramClient::new("nobody", PASSWORD)] {
        let mut raw = authenticated(&context).await?;
        raw.send_packet(&auth(ReasonCode::ReAuthenticate, METHOD, scram.first())).await?;
        let challenge = expect_auth(&mut raw, ReasonCode::ContinueAuthentication).await?;
        let last = scram.last(&challenge)?.0;
        raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, last)).await?;
        raw.disconnected(ReasonCode::NotAuthorized).await?;
    }
    // An AUTH that continues an exchange that was never started.
    let mut raw = authenticated(&context).await?;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, valid_scram().first())).await?;
    raw.disconnected(ReasonCode::ProtocolError).await
}

//! Persistent sessions: stored state, redelivery, expiry and wills.

pub(crate) mod messages;
pub(crate) mod sessions;
pub(crate) mod wills;

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, QoS, ReasonCode, Version};
use revoq_tests::raw::RawMqttClient;

use crate::context::TestCaseContext;

/// A session expiry interval in seconds, longer than any case.
const LONG_EXPIRY_S: u32 = 600;

/// Returns a CONNECT for a persistent session.
fn persistent_connect(context: &TestCaseContext, version: Version) -> Connect {
    let mut connect = Connect { clean_start: false, ..context.connect(version) };
    connect.properties.session_expiry_s = version.is_v5().then_some(LONG_EXPIRY_S);
    connect
}

/// Connects and checks that Session Present equals `present`.
async fn join(context: &TestCaseContext, connect: &Connect, present: bool) -> Result<RawMqttClient> {
    let (raw, ack) = context.join(connect).await?;
    let right = ack.session_present == present && ack.reason == ReasonCode::Success;
    ensure!(right, raw.failed(&format!("session present {present} was expected")));
    Ok(raw)
}

/// Creates an offline session with one subscription. Returns the CONNECT that resumes it.
async fn offline_session(context: &TestCaseContext, version: Version, filter: &str) -> Result<Connect> {
    let connect = persistent_connect(context, version);
    let mut raw = join(context, &connect, false).await?;
    raw.subscribe_at(filter, QoS::ExactlyOnce).await?;
    disconnect_normally(raw).await?;
    Ok(connect)
}

/// Disconnects normally.
async fn disconnect_normally(mut raw: RawMqttClient) -> Result<()> {
    raw.send([0xE0, 0]).await?;
    raw.ended().await
}

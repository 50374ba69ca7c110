//! paho-mqtt over aioquic, so that neither the client's MQTT nor its QUIC implementation is ours.

use anyhow::Result;
use revoq_broker::ListenerKind;
use revoq_tests::process::{OutputFollower, python};
use revoq_tests::{FleetConfig, ProcessFleet};
use tokio::process::Command;

use super::{OUTPUT_TIMEOUT, script};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_over_aioquic_publishes_resumes_and_is_cut() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig::single("required", [ListenerKind::Quic])).await?;
    let device = fleet.issue("quic").await?;
    let directory = fleet.write_pem(&device)?;
    let mut command = Command::new(python("2.1.0")?);
    let address = fleet.broker_at(0, ListenerKind::Quic);
    command.arg(script("quic.py")).args([address.ip().to_string(), address.port().to_string()]);
    command.args(["root.pem", "chain.pem", "key.pem"].map(|file| directory.join(file)));
    let mut process = OutputFollower::start(&mut command)?;
    for expected in [
        r#""handshake", "resumed": false"#,
        r#""connected", "code": 0"#,
        r#""text": "hello""#,
        r#""over""#,
        r#""handshake", "resumed": true"#,
        r#""connected", "code": 0"#,
        r#""text": "hello""#,
    ] {
        process.wait_for_line(expected, OUTPUT_TIMEOUT).await?;
    }
    fleet.revoqctl_ok(&["certificate", "suspend", &device.certificate.id, "--wait"]).await?;
    for expected in [
        r#""disconnected", "code": 152"#,
        r#""closed""#,
        // The session ticket is still valid, but the certificate is suspended.
        r#""handshake", "resumed": true"#,
        r#""connected", "code": 135"#,
        r#""closed""#,
    ] {
        process.wait_for_line(expected, OUTPUT_TIMEOUT).await?;
    }
    Ok(())
}

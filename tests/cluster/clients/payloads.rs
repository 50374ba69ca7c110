//! Payloads from one byte to 16 MiB, with the broker's packet size limit raised to allow them.

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::process::{python, run_with};
use revoq_tests::{FleetConfig, ProcessFleet, is_long};
use tokio::process::Command;

use super::{PACKET_SIZE_MAX, script, write_root_certificate};

const SIZES: [usize; 4] = [1, 1_000, 1024 * 1024, 16 * 1024 * 1024];

/// Sends a payload through mosquitto's clients. It is retained, so the subscriber can start afterwards.
async fn check_mosquitto_payload(fleet: &ProcessFleet, version: &str, size: usize, qos: &str) -> Result<()> {
    let file = fleet.directory().join("payload");
    let payload: String = ('a'..='z').cycle().take(size).collect();
    std::fs::write(&file, &payload)?;
    let address = fleet.broker(0);
    let command = |program: &str| -> Result<Command> {
        let mut command = Command::new(program);
        command.args(["-V", version, "-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
        // The server certificate is for a host name, but test hosts have only IP addresses.
        command.arg("--cafile").arg(write_root_certificate(fleet)?).args([
            "--insecure",
            "-t",
            "large",
            "-q",
            qos,
        ]);
        Ok(command)
    };
    let done = run_with(command("mosquitto_pub")?.args(["-r", "-f"]).arg(&file)).await?;
    ensure!(done.code == 0, "{done:?}");
    let done = run_with(command("mosquitto_sub")?.args(["-C", "1", "-N", "-W", "30"])).await?;
    ensure!(done.code == 0, "{}: {}", done.code, done.err);
    ensure!(done.out == payload, "the payload differs; received {} bytes", done.out.len());
    Ok(())
}

async fn check_paho_payloads(
    fleet: &ProcessFleet,
    kind: ListenerKind,
    paho: &str,
    version: &str,
) -> Result<()> {
    let address = fleet.broker_at(0, kind);
    // paho masks WebSocket frames byte by byte in Python, which takes seconds for the largest payload.
    let sizes = if kind == ListenerKind::Tls || is_long() { &SIZES[..] } else { &SIZES[..3] };
    let mut command = Command::new(python(paho)?);
    command.arg(script("payloads.py")).args([address.ip().to_string(), address.port().to_string()]);
    command
        .arg(write_root_certificate(fleet)?)
        .args(["--version", version])
        .args(sizes.iter().map(usize::to_string));
    if kind == ListenerKind::SecureWebSocket {
        command.args(["--websockets", "/mqtt"]);
    }
    let done = run_with(&mut command).await?;
    ensure!(done.code == 0, "{done:?}");
    ensure!(done.out.lines().filter(|line| *line == "same").count() == sizes.len() * 3, "{done:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payloads_from_a_byte_to_16_mebibytes() -> Result<()> {
    let broker_environment = vec![("REVOQ_BROKER_PACKET_SIZE_MAX", PACKET_SIZE_MAX)];
    let mut plan =
        FleetConfig { broker_environment, ..FleetConfig::single("off", [ListenerKind::SecureWebSocket]) };
    // The largest payloads do not fit in the message log.
    plan.settings.push(("sessions", "node"));
    let fleet = ProcessFleet::start(plan).await?;
    for (version, qos) in [("mqttv311", "1"), ("mqttv5", "2")] {
        for size in SIZES {
            let context = || format!("mosquitto, {version}, {size} bytes");
            check_mosquitto_payload(&fleet, version, size, qos).await.with_context(context)?;
        }
    }
    for (paho, version) in [("1.6.1", "3"), ("2.1.0", "5")] {
        for kind in [ListenerKind::Tls, ListenerKind::SecureWebSocket] {
            let context = || format!("paho {paho}, MQTT {version}, {kind:?}");
            check_paho_payloads(&fleet, kind, paho, version).await.with_context(context)?;
        }
    }
    Ok(())
}

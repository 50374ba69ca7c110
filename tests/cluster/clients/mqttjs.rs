//! mqtt.js, the client for browsers and Node.js, over every transport that it supports.

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::process::{OutputFollower, node, run_with};
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, until};
use tokio::process::Command;

use super::{OUTPUT_TIMEOUT, PACKET_SIZE_MAX, is_secure, script, url_path};

const KINDS: [(&str, ListenerKind); 4] = [
    ("mqtt", ListenerKind::Tcp),
    ("mqtts", ListenerKind::Tls),
    ("ws", ListenerKind::WebSocket),
    ("wss", ListenerKind::SecureWebSocket),
];
/// The library's numbers for MQTT 3.1.1 and 5.0.
const VERSIONS: [&str; 2] = ["4", "5"];
const SIZES: [&str; 3] = ["1", "65536", "16777216"];
/// The checks that `talks.js` runs. It prints the name of each one that passes.
const CHECKS: &[&str] = &["qos", "retained", "will", "shared", "resumed", "payloads"];
const V5_CHECKS: &[&str] = &["properties", "aliases", "reasons"];

async fn fleet() -> Result<ProcessFleet> {
    let also = [ListenerKind::Tcp, ListenerKind::WebSocket, ListenerKind::SecureWebSocket];
    let broker_environment = vec![
        ("REVOQ_BROKER_PACKET_SIZE_MAX", PACKET_SIZE_MAX),
        ("REVOQ_BROKER_RESPONSE_INFORMATION", "answers/"),
    ];
    ProcessFleet::start(FleetConfig { broker_environment, ..FleetConfig::single("optional", also) }).await
}

fn client(
    name: &str,
    fleet: &ProcessFleet,
    scheme: &str,
    kind: ListenerKind,
    version: &str,
    device: &DeviceWithCertificate,
) -> Result<Command> {
    let mut command = node()?;
    command.arg(script(name)).arg(format!("{scheme}://{}{}", fleet.broker_at(0, kind), url_path(kind)));
    command.args(["--version", version, "--id", &format!("{scheme}-{version}")]);
    if is_secure(kind) {
        let directory = fleet.write_pem(device)?;
        for (option, file) in [("--ca", "root.pem"), ("--cert", "chain.pem"), ("--key", "key.pem")] {
            command.arg(option).arg(directory.join(file));
        }
    }
    Ok(command)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqttjs_works_over_every_transport() -> Result<()> {
    let fleet = fleet().await?;
    let device = fleet.issue("browser").await?;
    for (scheme, kind) in KINDS {
        for version in VERSIONS {
            let mut command = client("talks.js", &fleet, scheme, kind, version, &device)?;
            let done = run_with(command.args(SIZES)).await?;
            let also = if version == "5" { V5_CHECKS } else { &[] };
            let expected = [CHECKS, also].concat();
            let printed: Vec<_> = done.out.lines().collect();
            ensure!(done.code == 0 && printed == expected, "{kind:?}, MQTT {version}: {done:?}");
        }
    }
    Ok(())
}

/// On suspension, an MQTT 5.0 client gets a reason code and a 3.1.1 connection is just closed. The library
/// reconnects automatically, and is rejected until the certificate is reactivated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqttjs_is_cut_and_rejected_until_reactivated() -> Result<()> {
    let fleet = fleet().await?;
    for (scheme, kind) in KINDS.into_iter().filter(|(_, kind)| is_secure(*kind)) {
        for version in VERSIONS {
            let device = fleet.issue("victim").await?;
            let context = || format!("{kind:?}, MQTT {version}");
            let command = client("cut.js", &fleet, scheme, kind, version, &device)?;
            check_cut(&fleet, command, version, &device).await.with_context(context)?;
        }
    }
    Ok(())
}

async fn check_cut(
    fleet: &ProcessFleet,
    mut command: Command,
    version: &str,
    device: &DeviceWithCertificate,
) -> Result<()> {
    let mut process = OutputFollower::start(&mut command)?;
    process.wait_for_line("\"subscribed\"}", OUTPUT_TIMEOUT).await?;
    let refused = async || fleet.metric(0, "revoq_broker_refused_total", "").await;
    let before = refused().await?;
    fleet.revoqctl_ok(&["certificate", "suspend", &device.certificate.id, "--wait"]).await?;
    if version == "5" {
        process.wait_for_line("{\"event\":\"disconnect\",\"code\":152}", OUTPUT_TIMEOUT).await?;
    }
    process.wait_for_line("\"closed\"", OUTPUT_TIMEOUT).await?;
    let disconnects = process.lines_read().iter().filter(|line| line.contains("\"disconnect\"")).count();
    ensure!(disconnects == usize::from(version == "5"), "{:?}", process.lines_read());
    let again = || async { Ok((refused().await? >= before + 3.0).then_some(())) };
    until("the client retries and is rejected", OUTPUT_TIMEOUT, again).await?;
    ensure!(fleet.sessions().await?.total == 0, "a suspended client was accepted");
    fleet.revoqctl_ok(&["certificate", "reactivate", &device.certificate.id, "--wait"]).await?;
    process.wait_for_line("\"connected\"", OUTPUT_TIMEOUT).await?;
    process.wait_for_line("\"subscribed\"}", OUTPUT_TIMEOUT).await?;
    let returned = process.lines_read().iter().filter(|line| line.contains("\"connected\"")).count();
    ensure!(returned == 2, "accepted while suspended: {:?}", process.lines_read());
    Ok(())
}

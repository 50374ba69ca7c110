//! The paho C library's command-line clients: the asynchronous and synchronous APIs, over every transport
//! that they support.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use revoq_broker::ListenerKind;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster};
use tokio::process::Command;

use super::{OUTPUT_TIMEOUT, is_secure, url_path, write_root_certificate};

const KINDS: [(&str, ListenerKind); 4] = [
    ("tcp", ListenerKind::Tcp),
    ("ssl", ListenerKind::Tls),
    ("ws", ListenerKind::WebSocket),
    ("wss", ListenerKind::SecureWebSocket),
];
const APIS: [(&str, &str); 2] = [("paho_c_pub", "paho_c_sub"), ("paho_cs_pub", "paho_cs_sub")];
const VERSIONS: [&str; 2] = ["311", "5"];
/// The number of retained messages, which arrive in a burst right after SUBACK.
const RETAINED: usize = 20;

fn client(
    program: &str,
    lab: &InProcessTestCluster,
    scheme: &str,
    kind: ListenerKind,
    version: &str,
    device: &DeviceWithCertificate,
) -> Result<Command> {
    let port = lab.address(0, kind)?.port();
    // `stdbuf` makes each line of output appear immediately.
    let mut command = Command::new("stdbuf");
    command.args(["-oL", program, "-V", version, "-i", program, "-c"]);
    command.arg(format!("{scheme}://localhost:{port}{}", url_path(kind)));
    if is_secure(kind) {
        let directory = lab.write_pem(device)?;
        command.arg("--cafile").arg(write_root_certificate(lab)?);
        command.arg("--cert").arg(directory.join("chain.pem")).arg("--key").arg(directory.join("key.pem"));
    }
    Ok(command)
}

async fn publish(command: &mut Command, topic: &str, text: &str) -> Result<()> {
    let done = run_with(command.args(["-t", topic, "-m", text])).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_c_receives_a_burst_of_retained_messages() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    let device = lab.issue("gateway").await?;
    let retain = async |n| {
        let topic = format!("kept/{n}");
        let mut publisher = client("paho_c_pub", &lab, "tcp", ListenerKind::Tcp, "311", &device)?;
        publish(publisher.args(["-i", &topic, "-q", "1", "-r"]), &topic, "kept").await
    };
    try_join_all((0..RETAINED).map(&retain)).await?;
    for (scheme, kind) in KINDS {
        for (publisher, subscriber) in APIS {
            for version in VERSIONS {
                let context = || format!("{subscriber}, {kind:?}, MQTT {version}");
                let mut receiver = client(subscriber, &lab, scheme, kind, version, &device)?;
                let mut receiver = OutputFollower::start(receiver.args(["-q", "2", "-t", "kept/#"]))?;
                for _ in 0..RETAINED {
                    receiver.wait_for_line("kept", OUTPUT_TIMEOUT).await.with_context(context)?;
                }
                let mut sender = client(publisher, &lab, scheme, kind, version, &device)?;
                publish(sender.args(["-q", "2"]), "kept/new", "new").await.with_context(context)?;
                receiver.wait_for_line("new", OUTPUT_TIMEOUT).await.with_context(context)?;
            }
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

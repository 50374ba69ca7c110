//! Chromium, which cannot answer a certificate request on a WebSocket.

use anyhow::{Result, ensure};
use revoq_tests::process::run_with;
use revoq_tests::scram::set_password;

use super::{ConfiguredBroker, node_script};

const CONFIG: &str = r#"
tls_listen = "0.0.0.0:8883"
wss_listen = "0.0.0.0:8084"

[[listener]]
kind = "wss"
listen = "0.0.0.0:8085"
request_certificate = false
"#;

async fn connects(broker: &ConfiguredBroker, port: u16) -> Result<bool> {
    let url = format!("wss://{}/mqtt", broker.at(port));
    let done = run_with(node_script("browser.js")?.args([&url, "page", "pencil"])).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(done.out.trim() == "connected")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_connects_with_a_password_unless_certificates_are_required() -> Result<()> {
    let broker = ConfiguredBroker::start("optional", CONFIG).await?;
    set_password(&broker.lab, "page", "page", "pencil").await?;
    ensure!(!connects(&broker, 8084).await?);
    broker.expect_refused("connection closed after the certificate request").await?;
    ensure!(broker.log().contains("request_certificate = false"), "{}", broker.log());
    ensure!(connects(&broker, 8085).await?, "{}", broker.log());

    // The device is not anonymous, because the other listeners still request its certificate.
    broker.lab.set("anonymous", "refuse").await?;
    let device =
        run_with(broker.mosquitto("mosquitto_pub", broker.at(8883)).args(["-t", "t", "-n", "-q", "1"]))
            .await?;
    ensure!(device.code == 0, "{device:?}");
    broker.lab.set("client_certificate", "required").await?;
    ensure!(!connects(&broker, 8085).await?);
    broker.stop().await
}

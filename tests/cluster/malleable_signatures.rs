//! An ECDSA signature is malleable, so a certificate has an equally valid twin with another fingerprint. A
//! denied device cannot use the twin to stay connected or to reconnect.

use anyhow::{Context, Result, ensure};
use revoq_credentials::x509;
use revoq_mqtt::{ReasonCode, Version};
use revoq_tests::{InProcessTestCluster, LeafCertificate, MqttTestClient, SessionEnd};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denying_a_certificate_also_denies_its_ecdsa_twin() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let device = lab.issue("pump").await?;
    lab.connect(0, &device, "pump").await?.ping().await?;
    let twin = x509::twin(&device.leaf.chain[0]).context("the certificate has no twin")?;
    let twin = LeafCertificate { chain: vec![twin.into()], key: device.leaf.key.clone_key() };
    let live = MqttTestClient::connect(lab.broker(0), lab.tls(Some(&twin))?, Version::V5, "twin").await?;
    let mut live = Some(live.map_err(|refused| anyhow::anyhow!("the twin was refused: {refused:?}"))?);
    for change in ["suspend", "revoke"] {
        let id = &device.certificate.id;
        lab.revoqctl_ok(&["certificate", change, id, "--yes", "--wait"]).await?;
        if let Some(live) = live.take() {
            let end = live.ended().await?;
            ensure!(end == SessionEnd::Disconnect(ReasonCode::AdministrativeAction), "not cut: {end:?}");
        }
        ensure!(lab.connect_leaf(0, &twin, "pump").await?.is_none(), "the twin was accepted after {change}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

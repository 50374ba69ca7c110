//! Runs the quick start of the JWT guide, with the addresses of the test's own provider and broker node.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::process::run;
use revoq_tests::{InProcessTestCluster, MqttTestClient};

use super::{JwtSessions, Provider, ctl, write};

const GUIDE: &str = include_str!("../../../../docs/guides/jwt.md");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_quick_start_a_revoked_device_cannot_connect() -> Result<()> {
    let lab = InProcessTestCluster::start_unchanged().await?;
    let provider = Provider::start("ES256-a").await?;
    let jwt = provider.token("pump", "ES256-a&audience=urn:mqtt").await?;
    write(&lab, "root.pem", &lab.bundle().authority)?;
    let script = GUIDE.split("```").find_map(|block| block.strip_prefix("sh\n")).context("a code block")?;
    let mut script = script.to_owned();
    for (shown, actual) in [
        ("outbound_allow public", "outbound_allow 127.0.0.1".to_owned()),
        ("https://sso.example.com", format!("http://{}", provider.address)),
        // The provider requires a URI.
        ("--audience mqtt", "--audience urn:mqtt".to_owned()),
        ("broker.example.com -p 8883", format!("localhost -p {}", lab.broker(0).port())),
        ("root.pem", lab.directory().join("root.pem").display().to_string()),
        ("\"$JWT\"", jwt.clone()),
    ] {
        ensure!(script.contains(shown), "the guide no longer has {shown}");
        script = script.replace(shown, &actual);
    }
    for line in script.lines() {
        match line.split_once(' ').context("a command")? {
            ("revoqctl", arguments) => drop(ctl(&lab, arguments).await?),
            (program, arguments) => {
                let done = run(program, arguments.split(' ')).await?;
                ensure!(done.code == 0, "{program}: {done:?}");
            }
        }
    }
    JwtSessions::open(&lab, jwt).await?.cut_by(&lab, "device revoke pump", "revoked").await?;
    let anonymous = MqttTestClient::connect(lab.broker(0), lab.tls(None)?, Version::V5, "pump").await?;
    ensure!(anonymous.is_err(), "the device connects without its JWT");
    lab.cluster.shutdown().await;
    Ok(())
}

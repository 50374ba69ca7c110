//! Passwords imported from another broker's password file work in CONNECT, but not with SCRAM.

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, ReasonCode, Version};
use revoq_tests::mqtt::login;
use revoq_tests::process::run;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::{self, ScramClient};
use revoq_tests::transports::open;
use revoq_tests::{ConnectRejection, InProcessTestCluster, MqttTestClient};

/// Usernames, each with the hash that `mosquitto_passwd` uses for its password.
const HASHES: [(&str, &str); 2] = [("old", "sha512"), ("new", "sha512-pbkdf2")];

async fn log_in(
    lab: &InProcessTestCluster,
    version: Version,
    username: &str,
    password: &str,
) -> Result<Result<MqttTestClient, ConnectRejection>> {
    let connect = Connect { client_id: username.parse()?, ..login(version, username, Some(password))? };
    MqttTestClient::connect_with(lab.broker(0), lab.tls(None)?, connect).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_mosquitto_passwords_keep_working() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    let file = lab.directory().join("mosquitto").display().to_string();
    std::fs::write(&file, "")?;
    for (username, hash) in HASHES {
        let done = run("mosquitto_passwd", ["-H", hash, "-b", &file, username, "pencil"]).await?;
        ensure!(done.code == 0, "{done:?}");
    }
    lab.revoqctl_ok(&["password", "import", &file]).await?;
    for (username, hash) in HASHES {
        for version in [Version::V31, Version::V311, Version::V5] {
            let refused = log_in(&lab, version, username, "pencils").await?.map(drop);
            let is_wrong =
                matches!(refused, Err(ConnectRejection::ConnAck(ReasonCode::BadUserNameOrPassword)));
            ensure!(is_wrong, "{hash}, {version}: {refused:?}");
            let attempt = log_in(&lab, version, username, "pencil").await?;
            let mut client = attempt.map_err(|refused| anyhow::anyhow!("{hash}, {version}: {refused:?}"))?;
            client.ping().await?;
            let sessions = lab.sessions().await?.sessions;
            let is_known = sessions.iter().any(|session| session.device == username);
            ensure!(is_known, "{hash}, {version}: {sessions:?}");
        }
        // A SCRAM verifier is derived from the plaintext password, which the import does not have.
        let stream = open(ListenerKind::Tls, lab.broker(0), lab.tls(None)?).await?;
        let mut raw = RawMqttClient::new(stream, Version::V5);
        let connect = Connect::new(Version::V5, "scram".parse()?);
        let ack = scram::log_in(&mut raw, connect, &ScramClient::new(username, "pencil")).await?;
        ensure!(ack.reason == ReasonCode::NotAuthorized, "{hash}: {ack:?}");
        raw.ended().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

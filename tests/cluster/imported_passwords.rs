//! Passwords imported from another broker's password file work in CONNECT, but not with SCRAM.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, ReasonCode, Version};
use revoq_tests::mqtt::login;
use revoq_tests::process::run;
use revoq_tests::scram::{self, ScramClient};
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
        let mut raw = lab.open_raw(0, None, Version::V5).await?;
        let connect = Connect::new(Version::V5, "scram".parse()?);
        let ack = scram::log_in(&mut raw, connect, &ScramClient::new(username, "pencil")).await?;
        ensure!(ack.reason == ReasonCode::NotAuthorized, "{hash}: {ack:?}");
        raw.ended().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

const PASSWORD: &str = "Schlüssel: 1";

/// Shell commands that hash `$1`. `argon2` uses the same library as mosquitto 2.1, and its first line has
/// mosquitto's parameters. The PBKDF2 lines have the layouts of mosquitto-go-auth and mosquitto-auth-plug.
const HASHERS: [&str; 8] = [
    r#"printf %s "$1" | argon2 "$(openssl rand -hex 32)" -id -t 1 -k 47104 -p 1 -l 64 -e"#,
    r#"printf %s "$1" | argon2 0123456789abcdef -id -t 3 -k 4096 -p 2 -l 32 -e"#,
    r#"htpasswd -nbBC 5 user "$1" | cut -d: -f2"#,
    r#"perl -e 'print crypt($ARGV[0], q($2a$04$abcdefghijklmnopqrstuu))' "$1""#,
    r#"pbkdf2 "$1" sha512 100000 64 0123456789abcdef MDEyMzQ1Njc4OWFiY2RlZg=="#,
    r#"pbkdf2 "$1" sha256 1000 64 'not base64!' 'not base64!'"#,
    r#"pbkdf2 "$1" sha256 901 24 MDEyMzQ1Njc4OWFi MDEyMzQ1Njc4OWFi"#,
    r#"pbkdf2 "$1" sha1 901 24 0123456789ab MDEyMzQ1Njc4OWFi"#,
];

/// The arguments are password, digest, iterations, key length, salt, and the salt as written.
const PBKDF2: &str = r#"pbkdf2() {
    printf 'PBKDF2$%s$%s$%s$' "$2" "$3" "$6"
    openssl kdf -binary -keylen "$4" -kdfopt "pass:$1" -kdfopt "digest:$2" -kdfopt "iter:$3" -kdfopt "salt:$5" PBKDF2 | base64 -w0
}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hashes_from_other_tools_are_imported_and_verified() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    let mut lines = Vec::new();
    for (number, hasher) in HASHERS.iter().enumerate() {
        let done = run("sh", ["-c", &format!("{PBKDF2}\n{hasher}"), "sh", PASSWORD]).await?;
        ensure!(done.code == 0 && done.out.contains('$'), "{hasher}: {done:?}");
        lines.push(format!("Zähler {number}:{}\n", done.out.trim()));
    }
    let file = lab.directory().join("hashes").display().to_string();
    std::fs::write(&file, lines.concat().replace("m=4096", "m=4194304"))?;
    let refused = lab.revoqctl(&["password", "import", &file]).await?;
    ensure!(refused.code != 0 && refused.err.contains("line 2: the hash is too expensive"), "{refused:?}");
    std::fs::write(&file, lines.concat())?;
    lab.revoqctl_ok(&["password", "import", &file]).await?;
    for line in &lines {
        let (username, hash) = line.trim().split_once(':').expect("a separator");
        let refused = log_in(&lab, Version::V5, username, hash).await?.map(drop);
        let is_wrong = matches!(refused, Err(ConnectRejection::ConnAck(ReasonCode::BadUserNameOrPassword)));
        ensure!(is_wrong, "{line}: {refused:?}");
        let accepted = log_in(&lab, Version::V311, username, PASSWORD).await?.map(drop);
        ensure!(accepted.is_ok(), "{line}: {accepted:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

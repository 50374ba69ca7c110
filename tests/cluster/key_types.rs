//! Key types: a certificate can be registered if and only if a device can connect with its key.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::run_with;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// The name of each key type, its arguments for `openssl req -newkey`, and whether it is supported.
const KEY_TYPES: [(&str, &[&str], bool); 12] = [
    ("RSA of 2048 bits", &["rsa:2048"], true),
    ("P-256", &["ec", "-pkeyopt", "ec_paramgen_curve:P-256"], true),
    ("P-384", &["ec", "-pkeyopt", "ec_paramgen_curve:P-384"], true),
    ("P-521", &["ec", "-pkeyopt", "ec_paramgen_curve:P-521"], true),
    ("Ed25519", &["ed25519"], true),
    ("RSA of 1024 bits", &["rsa:1024"], false),
    ("RSA-PSS", &["rsa-pss", "-pkeyopt", "rsa_keygen_bits:2048"], false),
    ("P-224", &["ec", "-pkeyopt", "ec_paramgen_curve:secp224r1"], false),
    ("secp256k1", &["ec", "-pkeyopt", "ec_paramgen_curve:secp256k1"], false),
    ("brainpoolP256r1", &["ec", "-pkeyopt", "ec_paramgen_curve:brainpoolP256r1"], false),
    ("brainpoolP384r1", &["ec", "-pkeyopt", "ec_paramgen_curve:brainpoolP384r1"], false),
    ("Ed448", &["ed448"], false),
];

/// An MQTT 5.0 CONNECT packet with the client id `k`.
const CONNECT: [u8; 16] = [0x10, 14, 0, 4, b'M', b'Q', b'T', b'T', 5, 2, 0, 60, 0, 0, 1, b'k'];
const CONNACK: u8 = 0x20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the CONNACK reason code, or `None` if the connection was closed before CONNACK.
async fn connect(lab: &InProcessTestCluster, version: &str) -> Result<Option<u8>> {
    let address = lab.broker(0).to_string();
    let mut client = Command::new("openssl")
        .args(["s_client", "-quiet", "-connect", &address, "-cert", "x.pem", "-key", "x.key", version])
        // Prevent OpenSSL itself from rejecting weak keys.
        .args(["-cipher", "DEFAULT@SECLEVEL=0"])
        .current_dir(lab.directory())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let mut input = client.stdin.take().context("stdin is piped")?;
    let mut output = client.stdout.take().context("stdout is piped")?;
    // The client may have exited already.
    let _ = input.write_all(&CONNECT).await;
    let mut response = [0; 4];
    let read = tokio::time::timeout(RESPONSE_TIMEOUT, output.read_exact(&mut response)).await;
    let has_response = read.context("the broker neither responded nor closed the connection")?.is_ok();
    Ok((has_response && response[0] == CONNACK).then_some(response[3]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_and_handshake_agree() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (number, (name, key, is_supported)) in KEY_TYPES.into_iter().enumerate() {
        let mut openssl = Command::new("openssl");
        openssl.args([
            "req", "-x509", "-nodes", "-days", "30", "-subj", "/CN=x", "-keyout", "x.key", "-out", "x.pem",
        ]);
        let made = run_with(openssl.arg("-newkey").args(key).current_dir(lab.directory())).await?;
        ensure!(made.code == 0, "{name}: {made:?}");
        let registered =
            lab.revoqctl(&["certificate", "register", &format!("device-{number}"), "x.pem"]).await?;
        ensure!((registered.code == 0) == is_supported, "{name}: {registered:?}");
        if !is_supported {
            let is_explained =
                registered.err.contains(name) && registered.err.contains("supported keys are RSA of 2048");
            ensure!(registered.code == 2 && is_explained, "{name}: {registered:?}");
        }
        let responses = [connect(&lab, "-tls1_2").await?, connect(&lab, "-tls1_3").await?];
        let expected = is_supported.then_some(0);
        ensure!(responses == [expected; 2], "{name}: {responses:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

//! OpenSSL with keys in a TPM (swtpm), each of which signs with only one scheme.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::run_with;
use revoq_tests::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::stacks::with_two_certificates;
use super::{ConfiguredBroker, TIMEOUT};

/// Each key's type and scheme, and whether it works with TLS 1.2 and with TLS 1.3.
const KEYS: [(&str, [bool; 2]); 3] = [
    ("ecc256:ecdsa-sha256", [true, true]),
    // TLS 1.3 has no PKCS#1 signatures.
    ("rsa2048:rsassa-sha256", [true, false]),
    // In TLS 1.2, OpenSSL signs with the first scheme that the server lists.
    ("rsa2048:rsapss-sha256", [false, true]),
];
/// tpm2-openssl 1.1 cannot verify an ECDSA server certificate in TLS 1.2.
const VERSIONS: [&str; 2] =
    ["-tls1_2 -cipher ECDHE-RSA-AES128-GCM-SHA256 -CAfile rsa.pem", "-tls1_3 -CAfile ecdsa.pem"];

/// An MQTT 3.1.1 CONNECT packet with the client ID `k`, and the CONNACK that accepts it.
const CONNECT: &[u8] = b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01k";
const ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];

/// Returns a command that reaches the TPM in `directory`, over a bus of its own.
fn command(directory: &Path, line: &str) -> Command {
    let mut command = Command::new("env");
    command.args(line.split(' ')).current_dir(directory).kill_on_drop(true);
    command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={}/bus", directory.display()));
    command.envs(["TPM2TOOLS_TCTI", "TPM2OPENSSL_TCTI"].map(|name| (name, "tabrmd:bus_type=session")));
    command
}

/// Starts the TPM, the bus, and the resource manager without which OpenSSL runs out of handles.
async fn start_tpm(directory: &Path) -> Result<[Child; 3]> {
    let start = |line: &str| command(directory, line).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let tpm = start(
        "swtpm socket --tpm2 --tpmstate dir=. --server type=unixio,path=tpm --ctrl type=unixio,path=tpm.ctrl \
         --flags not-need-init,startup-clear",
    )?;
    let bus =
        start(&format!("dbus-daemon --session --nofork --address unix:path={}/bus", directory.display()))?;
    let listen = || async {
        Ok(["tpm", "tpm.ctrl", "bus"].iter().all(|file| directory.join(file).exists()).then_some(()))
    };
    until("the TPM and the bus listen", TIMEOUT, listen).await?;
    let manager = start("tpm2-abrmd --session --allow-root --tcti swtpm:path=tpm")?;
    let answers = || async {
        Ok((run_with(&mut command(directory, "tpm2_getrandom --hex 1")).await?.code == 0).then_some(()))
    };
    until("the TPM answers", TIMEOUT, answers).await?;
    Ok([tpm, bus, manager])
}

/// Returns whether the broker accepts the key at `handle`, whose certificate is `device.pem`.
async fn connects(broker: &ConfiguredBroker, directory: &Path, handle: &str, version: &str) -> Result<bool> {
    let line = format!(
        "openssl s_client -quiet -provider tpm2 -provider default -verify_return_error -connect {} \
         -cert device.pem -key handle:{handle} {version}",
        broker.at(8883)
    );
    let mut client = command(directory, &line)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    // The client may have exited already.
    let _ = client.stdin.as_mut().context("stdin is piped")?.write_all(CONNECT).await;
    let mut output = client.stdout.take().context("stdout is piped")?;
    let mut response = [0; 4];
    Ok(tokio::time::timeout(TIMEOUT, output.read_exact(&mut response)).await?.is_ok() && response == ACCEPTED)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_sign_only_with_sha_256_connect() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let broker = with_two_certificates(directory).await?;
    let _tpm = start_tpm(directory).await?;
    for (number, (key, works)) in KEYS.into_iter().enumerate() {
        let handle = format!("0x8100000{number}");
        let device = format!("tpm-{number}");
        for line in [
            format!(
                "tpm2_createprimary -G {key}:null -a fixedtpm|fixedparent|sensitivedataorigin|userwithauth|sign -c key"
            ),
            format!("tpm2_evictcontrol -c key {handle}"),
            format!("tpm2_readpublic -c {handle} -f pem -o public.pem"),
            format!(
                "openssl x509 -new -subj /CN={device} -force_pubkey public.pem -key ecdsa.pem.key -out device.pem"
            ),
        ] {
            let done = run_with(&mut command(directory, &line)).await?;
            ensure!(done.code == 0, "{line}: {done:?}");
        }
        broker.lab.register(&device, &std::fs::read(directory.join("device.pem"))?).await?;
        for (version, works) in VERSIONS.into_iter().zip(works) {
            ensure!(
                connects(&broker, directory, &handle, version).await? == works,
                "{key}, {version}: {}",
                broker.log()
            );
        }
    }
    broker.expect_refused("no signature").await?;
    broker.stop().await
}

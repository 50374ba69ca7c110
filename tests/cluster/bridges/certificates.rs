//! A peer whose certificate has X.509 version 1, as `man mosquitto-tls` makes it with OpenSSL 3.0.

use std::fs::File;
use std::process::Stdio;

use anyhow::{Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::run_with;
use revoq_tests::until;
use tokio::process::Command;

use super::peer::{Login, Peer, PeerKind};
use super::{TIMEOUT, start, succeed, wait_for_error, wait_until_drained};

/// OpenSSL 3.2 and later need the option `-x509v1`, which earlier versions lack.
const MAKE: &str = "set -e
    for name in old other; do
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=CA -keyout $name.key -out $name.pem
    done
    request='openssl req -new -config /dev/null -newkey rsa:2048 -nodes -subj /CN=localhost -keyout server.key'
    sign='-CA old.pem -CAkey old.key -out server.pem'
    $request $sign -x509v1 || $request | openssl x509 -req $sign
    openssl x509 -in server.pem -noout -text";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_1_certificate_is_accepted_if_it_or_its_issuer_is_given() -> Result<()> {
    let (fleet, _) = start(1, 1).await?;
    let mut peer = Peer::start(PeerKind::Mosquitto, Version::V5, Login::Password).await?;
    let made = run_with(Command::new("sh").args(["-c", MAKE]).current_dir(peer.directory())).await?;
    ensure!(made.code == 0 && made.out.contains("Version: 1 "), "{made:?}");
    peer.stop().await?;
    peer.restart().await?;
    let trusting = |file: &str| peer.options().replace("ca.pem", file);
    succeed(&fleet, &format!("bridge create plant {} --out up/#", trusting("other.pem"))).await?;
    wait_for_error(&fleet, "plant", "unknownissuer").await?;
    for file in ["server.pem", "old.pem"] {
        succeed(&fleet, &format!("bridge update plant {}", trusting(file))).await?;
        wait_until_drained(&fleet, "plant").await?;
        succeed(&fleet, &format!("bridge update plant {}", trusting(file).replace("localhost", "127.0.0.1")))
            .await?;
        wait_for_error(&fleet, "plant", "notvalidforname").await?;
    }
    Ok(())
}

/// mosquitto cannot be limited to TLS 1.2, so OpenSSL's server stands in, and prints the CONNECT packet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_1_certificate_is_pinned_with_tls_1_2() -> Result<()> {
    let ((fleet, _), (address, _reservation)) = (start(1, 1).await?, reserve_port().await?);
    let made = run_with(Command::new("sh").args(["-c", MAKE]).current_dir(fleet.directory())).await?;
    ensure!(made.code == 0 && made.out.contains("Version: 1 "), "{made:?}");
    let (received, mut server) = (fleet.directory().join("received"), Command::new("openssl"));
    server.args("s_server -quiet -tls1_2 -cert server.pem -key server.key -accept".split(' '));
    server.arg(address.to_string()).current_dir(fleet.directory()).kill_on_drop(true);
    let _server = server.stdin(Stdio::piped()).stdout(File::create(&received)?).spawn()?;
    let url = format!("mqtts://localhost:{}", address.port());
    succeed(&fleet, &format!("bridge create plant --url {url} --ca server.pem --out up/#")).await?;
    until("CONNECT", TIMEOUT, || async {
        Ok(String::from_utf8_lossy(&std::fs::read(&received)?).contains("MQTT").then_some(()))
    })
    .await
}

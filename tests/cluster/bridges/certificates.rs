//! A peer whose certificate has X.509 version 1, as `man mosquitto-tls` makes it with OpenSSL 3.0.

use anyhow::{Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::process::run_with;
use tokio::process::Command;

use super::peer::{Login, Peer, PeerKind};
use super::{start, succeed, wait_for_error, wait_until_drained};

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

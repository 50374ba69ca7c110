//! A peer whose certificate has only a common name, as `man mosquitto-tls` makes it. OpenSSL 3.0 gives it X.509
//! version 1, and later releases version 3.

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
        wait_for_error(&fleet, "plant", "only valid for commonname").await?;
    }
    Ok(())
}

/// `issue NAME ISSUER COMMON_NAME EXTENSION` makes a version 3 certificate, followed by its chain.
const MAKE_VERSION_3: &str = r#"set -e
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    issue() {
        printf "$4" > extensions
        openssl req -new -config /dev/null $key -subj /CN=$3 -keyout $1.key |
            openssl x509 -req -CA $2.pem -CAkey $2.key -extfile extensions -out $1.pem
        cat $2.pem >> $1.pem
    }
    limit='nameConstraints=critical,permitted;DNS:plant.example'
    openssl req -x509 $key -subj /CN=root -keyout root.key -out root.pem
    openssl req -x509 $key -subj /CN=root -keyout other.key -out other.pem
    openssl req -x509 $key -subj /CN=limited -addext $limit -keyout limited.key -out limited.pem
    issue sub root sub basicConstraints=CA:TRUE
    issue limited-sub root limited-sub "basicConstraints=CA:TRUE\n$limit"
    for issuer in root sub limited limited-sub; do issue by-$issuer $issuer localhost basicConstraints=CA:FALSE; done
    issue wrong root plant.example basicConstraints=CA:FALSE
    issue dns root localhost subjectAltName=DNS:plant.example
    issue ip root localhost subjectAltName=IP:192.0.2.1,email:ops@plant.example,URI:urn:plant
    issue other-ip root 127.0.0.1 subjectAltName=IP:192.0.2.1
    issue client root localhost extendedKeyUsage=clientAuth"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_common_name_counts_without_alternative_names_and_name_constraints() -> Result<()> {
    let (fleet, _) = start(1, 1).await?;
    let mut peer = Peer::start(PeerKind::Mosquitto, Version::V5, Login::Password).await?;
    let made =
        run_with(Command::new("sh").args(["-c", MAKE_VERSION_3]).current_dir(peer.directory())).await?;
    ensure!(made.code == 0, "{made:?}");
    for (certificate, trusted, host, error) in [
        ("by-root", "root", "localhost", None),
        ("by-sub", "root", "localhost", None),
        ("ip", "root", "localhost", None),
        ("by-root", "root", "127.0.0.1", Some("only valid for commonname")),
        ("wrong", "root", "localhost", Some("only valid for commonname")),
        ("dns", "root", "localhost", Some("only valid for dnsname")),
        ("other-ip", "root", "127.0.0.1", Some("only valid for ipaddress")),
        ("by-root", "other", "localhost", Some("badsignature")),
        ("client", "root", "localhost", Some("server authentication")),
        ("by-limited", "limited", "localhost", Some("name constraints")),
        ("by-limited-sub", "root", "localhost", Some("name constraints")),
    ] {
        peer.stop().await?;
        for extension in ["pem", "key"] {
            let file = |name| peer.directory().join(format!("{name}.{extension}"));
            std::fs::copy(file(certificate), file("server"))?;
        }
        peer.restart().await?;
        let options = peer.options().replace("ca.pem", &format!("{trusted}.pem")).replace("localhost", host);
        succeed(&fleet, &format!("bridge create plant {options} --out up/#")).await?;
        match error {
            None => wait_until_drained(&fleet, "plant").await?,
            Some(cause) => wait_for_error(&fleet, "plant", cause).await?,
        };
        succeed(&fleet, "bridge delete plant --force").await?;
    }
    Ok(())
}

/// mosquitto cannot be limited to TLS 1.2, so OpenSSL's server stands in, and prints the CONNECT packet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_1_certificate_is_pinned_with_tls_1_2() -> Result<()> {
    let (fleet, _) = start(1, 1).await?;
    let (address, _reservation) = reserve_port().await?;
    let made = run_with(Command::new("sh").args(["-c", MAKE]).current_dir(fleet.directory())).await?;
    ensure!(made.code == 0 && made.out.contains("Version: 1 "), "{made:?}");
    let received = fleet.directory().join("received");
    let mut server = Command::new("openssl");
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

//! A revocation in Vault, easy-rsa, `openssl ca` or strongSwan ends `mosquitto_sub` on every broker node.

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::vault::Vault;
use revoq_tests::{ClusterAccess, InProcessTestCluster};
use serde_json::{Value, json};
use tokio::process::Command;

use super::server::FileServer;
use super::{TIMEOUT, ctl, fails, trust, wait_for_source, write};

const EASY_RSA: &str = "easyrsa --batch --use-algo=ec --curve=prime256v1";
/// Without `crlnumber`, OpenSSL writes version 1 CRLs.
pub(super) const OPENSSL_CONFIG: &str = "
[ca]
default_ca = own
[own]
database = index
certificate = ca.pem
private_key = ca.key
default_md = sha256
default_crl_days = 1
";

pub(super) async fn shell(cluster: &ClusterAccess, script: &str) -> Result<String> {
    let done = run_with(Command::new("sh").args(["-ec", script]).current_dir(cluster.directory())).await?;
    ensure!(done.code == 0, "{script}: {done:?}");
    Ok(done.out)
}

/// One `mosquitto_sub` on each broker node, all with the certificate `DEVICE.pem`.
struct Subscribers(Vec<OutputFollower>);

impl Subscribers {
    async fn start(cluster: &ClusterAccess, device: &str) -> Result<Subscribers> {
        write(cluster, "root.pem", &cluster.bundle().authority)?;
        let mut all = Vec::new();
        for node in 0..cluster.brokers() {
            let line = format!(
                "-oL mosquitto_sub -d -V 5 -h localhost -p {} --cafile root.pem --cert {device}.pem --key \
                 {device}.key -i {device}-{node} -t commands",
                cluster.broker(node).port()
            );
            let mut subscriber = OutputFollower::start(
                Command::new("stdbuf").args(line.split(' ')).current_dir(cluster.directory()),
            )?;
            subscriber.wait_for_line("Subscribed", TIMEOUT).await?;
            all.push(subscriber);
        }
        Ok(Subscribers(all))
    }

    async fn ended(self) -> Result<()> {
        for mut subscriber in self.0 {
            subscriber.wait_for_line("Received DISCONNECT", TIMEOUT).await?;
            subscriber.wait_for_exit(TIMEOUT).await?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn easy_rsa_openssl_and_strongswan_end_subscribers_on_three_nodes() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 3).await?;
    ctl(&lab, "setting set outbound_allow 127.0.0.1").await?;
    easy_rsa(&lab).await?;
    openssl(&lab).await?;
    strongswan(&lab).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// PEM without a CRL number, from a URL.
async fn easy_rsa(lab: &ClusterAccess) -> Result<()> {
    for step in ["init-pki", "build-ca nopass", "build-client-full pump nopass", "gen-crl"] {
        shell(lab, &format!("{EASY_RSA} {step}")).await?;
    }
    shell(lab, "cp pki/issued/pump.crt pump.pem; cp pki/private/pump.key .").await?;
    trust(lab, "easy", &shell(lab, "cat pki/ca.crt").await?).await?;
    let crl = || std::fs::read(lab.directory().join("pki/crl.pem"));
    let server = FileServer::start(&crl()?).await?;
    ctl(lab, &format!("crl follow easy {} --interval 1s", server.url)).await?;
    let subscribers = Subscribers::start(lab, "pump").await?;
    shell(lab, &format!("{EASY_RSA} revoke pump; {EASY_RSA} gen-crl")).await?;
    server.publish(&crl()?);
    subscribers.ended().await
}

/// Creates and trusts the CA `ca.pem`, and issues the certificate `NAME.pem`.
async fn openssl_authority(lab: &ClusterAccess, name: &str) -> Result<()> {
    let script = format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /O={name} -keyout ca.key -out ca.pem
         openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -CA ca.pem \
             -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 \
             -keyout {name}.key -out {name}.pem
         cat ca.pem"
    );
    trust(lab, name, &shell(lab, &script).await?).await
}

/// A version 1 CRL, from a file, and then over HTTPS from a server that the same CA has certified.
async fn openssl(lab: &ClusterAccess) -> Result<()> {
    openssl_authority(lab, "valve").await?;
    let subscribers = Subscribers::start(lab, "valve").await?;
    write(lab, "ca.cnf", OPENSSL_CONFIG)?;
    shell(lab, "touch index; openssl ca -config ca.cnf -revoke valve.pem").await?;
    shell(lab, "openssl ca -config ca.cnf -gencrl -out ca.crl").await?;
    let dry = ctl(lab, "crl import valves ca.crl --dry-run").await?;
    ensure!(dry["revoked"] == 1 && dry["sessions_cut"] == 3, "{dry}");
    let done = ctl(lab, "crl import valves ca.crl --wait").await?;
    ensure!(done["revoked"] == 1 && done["fence"]["effective"] == true, "{done}");
    subscribers.ended().await?;

    let arguments = "s_server -WWW -accept 127.0.0.1:0 -cert valve.pem -key valve.key".split(' ');
    let mut server =
        OutputFollower::start(Command::new("openssl").args(arguments).current_dir(lab.directory()))?;
    let url =
        server.wait_for_line("ACCEPT 127.0.0.1:", TIMEOUT).await?.replace("ACCEPT ", "https://") + "/ca.crl";
    fails(lab, &format!("crl follow valves {}", url.replace("127.0.0.1", "localhost")), "certificate")
        .await?;
    ensure!(ctl(lab, &format!("crl follow valves {url}")).await?["entries"] == 1);
    ctl(lab, "crl set valves --url=").await.map(drop)
}

/// A hold in a delta CRL, whose URL only the full CRL names.
async fn strongswan(lab: &ClusterAccess) -> Result<()> {
    openssl_authority(lab, "meter").await?;
    let subscribers = Subscribers::start(lab, "meter").await?;
    let sign = async |name: &str, options: &str| {
        shell(lab, &format!("pki --signcrl --cacert ca.pem --cakey ca.key {options} >{name}")).await?;
        anyhow::Ok(std::fs::read(lab.directory().join(name))?)
    };
    let delta = FileServer::start(&[]).await?;
    let full = FileServer::start(&sign("1.crl", &format!("--crluri {}", delta.url)).await?).await?;
    delta.publish(&sign("delta.crl", "--basecrl 1.crl --reason certificate-hold --cert meter.pem").await?);
    fails(lab, "crl import meters delta.crl", "full list first").await?;
    ensure!(ctl(lab, &format!("crl follow meters {}", full.url)).await?["held"] == 1);
    subscribers.ended().await?;
    ensure!(ctl(lab, "crl import meters 1.crl").await?["released"] == 0, "the base does not undo its delta");
    sign("2.crl", "--lastcrl 1.crl").await?;
    sign("3.crl", "--lastcrl 2.crl").await?;
    ensure!(ctl(lab, "crl import meters 3.crl --wait").await?["released"] == 1);
    Subscribers::start(lab, "meter").await.map(drop)
}

/// Issues a certificate, connects with it, and revokes it.
async fn revoke_connected(vault: &Vault, cluster: &ClusterAccess, device: &str) -> Result<Subscribers> {
    let issued = vault.call("pki/issue/device", json!({"common_name": device})).await?;
    for (ending, field) in [("pem", "certificate"), ("key", "private_key")] {
        write(cluster, &format!("{device}.{ending}"), issued[field].as_str().context(field)?)?;
    }
    let subscribers = Subscribers::start(cluster, device).await?;
    vault.call("pki/revoke", json!({"serial_number": issued["serial_number"]})).await?;
    Ok(subscribers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_and_delta_lists_end_subscribers_on_three_nodes_with_vault() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 3).await?;
    let vault = Vault::start(lab.directory()).await?;
    vault.call("sys/mounts/pki", json!({"type": "pki"})).await?;
    let root =
        vault.call("pki/root/generate/internal", json!({"common_name": "Vault", "ttl": "700h"})).await?;
    vault.call("pki/roles/device", json!({"allow_any_name": true, "key_type": "ec", "ttl": "1h"})).await?;
    trust(&lab, "vault", root["certificate"].as_str().context("a certificate")?).await?;
    ctl(&lab, "setting set outbound_allow 127.0.0.1").await?;
    let url = format!("{}/pki/crl", vault.api);
    ctl(&lab, &format!("crl follow vault {url} --delta-url {url}/delta --interval 1s")).await?;
    revoke_connected(&vault, &lab, "pump").await?.ended().await?;

    // From now on, a revocation appears only in the delta CRL.
    vault.call("pki/config/crl", json!({"auto_rebuild": true, "enable_delta": true})).await?;
    let subscribers = revoke_connected(&vault, &lab, "valve").await?;
    vault.call("pki/crl/rotate-delta", Value::Null).await?;
    subscribers.ended().await?;
    wait_for_source(&lab, |source| source["entries"] == 2 && source["problems"] == json!([])).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

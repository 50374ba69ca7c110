//! The input, permissions and secrets of bridges, in `revoqctl` and over REST.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::run_with;
use revoq_tests::{ClusterAccess, InProcessTestCluster};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::process::Command;

use super::mosquitto::{PASSWORD, write_leaf};
use super::peer::{Login, Peer, PeerKind};
use super::{create, start, succeed, wait_for_status};
use crate::revoqctl::{self, fails, stdout};

/// Returns a cluster that permits bridges, and a peer that never responds.
async fn start_with_silent_peer() -> Result<(InProcessTestCluster, TcpListener)> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (key, value) in
        [("sessions", "replicated"), ("message_access", "allow"), ("outbound_allow", "127.0.0.1")]
    {
        lab.set(key, value).await?;
    }
    Ok((lab, TcpListener::bind("127.0.0.1:0").await?))
}

async fn api_token(cluster: &ClusterAccess, role: &str) -> Result<String> {
    let created = revoqctl::json(cluster, &format!("api-token create ci-{role} --role {role}")).await?;
    Ok(created["token"].as_str().context("a token")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_input_is_named_and_changes_nothing() -> Result<()> {
    let (lab, peer) = start_with_silent_peer().await?;
    let address = peer.local_addr()?;
    let root = ExternalAuthority::root("root")?;
    write_leaf(lab.directory(), "one", &root.leaf("one", 1)?)?;
    write_leaf(lab.directory(), "two", &root.leaf("two", 2)?)?;
    let longest = "p".repeat(32_768);
    let long = "p".repeat(32_769);
    for (file, text) in [("empty", "\n"), ("lines", "a\nb"), ("longest", &longest), ("long", &long)] {
        std::fs::write(lab.directory().join(file), text)?;
    }
    let create = format!("bridge create plant --url mqtts://{address} --out #");
    for (arguments, cause) in [
        ("--remote-prefix site", "end in /"),
        ("--in $SYS/#", "reserved"),
        ("--device pump", "inbound rule"),
        ("--protocol 3.1", "3.1.1 or 5"),
        ("--client-id a\nb", "control characters"),
        ("--password-file empty", "is empty"),
        ("--password-file lines", "several lines"),
        ("--password-file long", "32768"),
        ("--password-file longest --protocol 3.1.1", "needs a username"),
        ("--certificate one.pem", "private key"),
        ("--key one.key", "its certificate"),
        ("--certificate one.pem --key two.key", "does not match"),
        ("--certificate one.key --key one.pem", "one.key"),
        ("--ca lines", "lines"),
        ("--state-topic a/#", "without wildcards"),
        ("--offline-queue some", "all, qos1 or none"),
    ] {
        fails(&lab, &format!("{create} {arguments}"), cause).await?;
    }
    succeed(&lab, &format!("{create} --certificate one.pem --key one.key --password-file longest")).await?;
    fails(&lab, &create, "exists").await?;
    fails(&lab, "bridge update plant --certificate two.pem", "does not match").await?;
    let plain = format!("bridge update plant --url mqtt://{address}");
    fails(&lab, &plain, "give the password again").await?;
    fails(&lab, &format!("{plain} --remove password"), "give the key again").await?;
    fails(&lab, &format!("{plain} --remove password --key one.key"), "needs TLS").await?;
    succeed(&lab, &format!("{plain} --remove password,certificate --remote-prefix site/")).await?;
    let shown = stdout(&lab, "bridge show plant").await?;
    ensure!(shown.contains("out # (site/# at the peer, QoS 1)"), "{shown}");

    for (key, value) in [("outbound_allow", "none"), ("message_access", "refuse"), ("sessions", "node")] {
        lab.set(key, value).await?;
        fails(&lab, &create.replace("plant", "second"), key).await?;
    }
    fails(&lab, "bridge backlog plant", "message_access").await?;
    succeed(&lab, "bridge delete plant --wait").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_at_the_peer_are_not_abandoned_by_accident() -> Result<()> {
    let (lab, peer) = start_with_silent_peer().await?;
    let url = format!("mqtt://{}", peer.local_addr()?);
    lab.revoqctl_ok(&["bridge", "create", "plant", "--url", &url, "--topic", "a/# both 1"]).await?;
    for (options, rules) in [
        ("--out b --remote-prefix site/", "out b (site/b at the peer, QoS 1), in a/# (QoS 1)\n"),
        ("--in c", "in c (QoS 1), out b (site/b at the peer, QoS 1)\n"),
    ] {
        succeed(&lab, &format!("bridge update plant {options}")).await?;
        let shown = stdout(&lab, "bridge show plant").await?;
        ensure!(shown.contains(rules), "{shown}");
    }
    fails(&lab, "bridge update plant --topic b", "keep an inbound rule").await?;
    fails(&lab, "bridge delete plant", "abandon them with --force").await?;
    ensure!(stdout(&lab, "bridge list").await?.contains("INBOUND"));
    let updated = succeed(&lab, "bridge update plant --topic b --client-id new").await?;
    ensure!(updated.err.contains("no longer has an inbound rule"), "{updated:?}");
    let audit = stdout(&lab, "audit list --all --tenant default --output json").await?;
    ensure!(audit.contains("no longer used by bridge default/plant"), "{audit}");
    succeed(&lab, "bridge delete plant").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bridge_and_its_backlog_are_managed_over_rest() -> Result<()> {
    let (lab, peer) = start_with_silent_peer().await?;
    let admin = api_token(&lab, "administrator").await?;
    let operator = api_token(&lab, "operator").await?;
    let call = async |token: &str, method: &str, path: &str, body: &Value| -> Result<Value> {
        let url = format!("http://{}/api/v1/bridges{path}", lab.rest(0)?);
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--oauth2-bearer", token, "--request", method, &url]);
        if !body.is_null() {
            curl.args(["--header", "content-type: application/json", "--data", &body.to_string()]);
        }
        Ok(serde_json::from_str(&run_with(&mut curl).await?.out)?)
    };
    let url = format!("mqtt://{}", peer.local_addr()?);
    let none = Value::Null;
    let rules = json!([{"direction": "both", "filter": "a/#"}]);
    let new = json!({"name": "plant", "url": url, "rules": rules, "username": "u", "password": PASSWORD});
    ensure!(call(&operator, "POST", "", &new).await?["status"] == 403);
    let created = call(&admin, "POST", "", &new).await?;
    ensure!(created["warnings"].to_string().contains("unencrypted"), "{created}");
    let shown = call(&operator, "GET", "/plant", &none).await?;
    ensure!(
        shown["username"].is_null() && shown["rules"][0]["qos"] == 1 && shown["device"] == "bridge-plant"
    );
    ensure!(call(&admin, "GET", "", &none).await?["items"][0]["username"] == "u");
    let padded = call(&admin, "POST", "/plant", &json!({"password": "padded "})).await?;
    ensure!(padded["warnings"].to_string().contains("white space"), "{padded}");
    for invalid in
        [json!({"name": "other"}), json!({"rules": []}), json!({"ca": "a"}), json!({"key": PASSWORD})]
    {
        let problem = call(&admin, "POST", "/plant", &invalid).await?;
        ensure!(problem["status"] == 400 && !problem.to_string().contains(PASSWORD), "{problem}");
    }

    let local = super::Endpoint::new(&lab, 0, &lab.issue("tester").await?)?;
    local.publish(&["a/1 one", "a/2 two", "a/3 three"]).await?;
    ensure!(call(&operator, "GET", "/plant/backlog", &none).await?["status"] == 403);
    let listed = call(&admin, "GET", "/plant/backlog", &none).await?;
    let through = format!("/plant/backlog?through={}", listed["items"][1]["id"].as_str().context("an ID")?);
    ensure!(call(&admin, "DELETE", &through, &none).await?["count"] == 2);
    wait_for_status(&lab, "plant", |now| now["backlog"] == 1 && now["dropped"] == 2).await?;
    fails(&lab, "bridge delete plant", "a backlog of 1").await?;
    ensure!(call(&admin, "DELETE", "/plant?force=true", &none).await?["revision"].is_u64());
    let audit = stdout(&lab, "audit list --all --tenant default --output json").await?;
    let expected = ["bridge.create", "topic a/# both 1", "bridge.skip", "bridge.delete"];
    ensure!(expected.iter().all(|text| audit.contains(text)) && !audit.contains(PASSWORD), "{audit}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_from_windows_files_survive_a_key_rotation() -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    for (name, login) in [("password", Login::Password), ("key", Login::Certificate)] {
        let mut peer = Peer::start(PeerKind::Mosquitto, Version::V5, login).await?;
        for path in ["bridge.password", "bridge.pem", "bridge.key"].map(|file| peer.directory().join(file)) {
            let text = format!("\u{feff}{}", std::fs::read_to_string(&path)?.replace('\n', "\r\n"));
            std::fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())?;
        }
        let mut there = peer.endpoint.subscribe("up/#").await?;
        create(&fleet, name, &peer, "--out up/#").await?;
        peer.stop().await?;
        let rotated = succeed(&fleet, "cluster rotate-key").await?;
        ensure!(!rotated.err.contains("still in use"), "{rotated:?}");
        succeed(&fleet, &format!("bridge update {name} --client-id rotated")).await?;
        peer.restart().await?;
        local.publish(&["up/a rotated"]).await?;
        there.expect(&["up/a rotated"]).await?;
        succeed(&fleet, &format!("bridge delete {name} --force")).await?;
    }
    Ok(())
}

//! The web console in Chromium, with third-party MQTT clients as the devices.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_tests::process::{node, run_with};
use revoq_tests::{InProcessTestCluster, is_long, wait};
use serde_json::Value;
use tokio::process::{Child, Command};

const TIMEOUT: Duration = Duration::from_secs(60);
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/console.js");

/// Signs in with a new link, runs `scenario` in the browser, and returns its observations.
async fn browse(lab: &InProcessTestCluster, scenario: &str, arguments: &[&str]) -> Result<Value> {
    let link = lab.revoqctl_ok(&["console"]).await?;
    browse_with_link(link.trim(), scenario, arguments).await
}

async fn browse_with_link(link: &str, scenario: &str, arguments: &[&str]) -> Result<Value> {
    let mut command = node()?;
    command.args([SCRIPT, scenario, link]).args(arguments);
    let done = run_with(&mut command).await?;
    ensure!(done.code == 0, "{scenario}: {}", done.err);
    let seen: Value = serde_json::from_str(&done.out)?;
    ensure!(seen["complaints"] == Value::Array(Vec::new()), "{scenario}: {}", seen["complaints"]);
    Ok(seen)
}

/// Issues a certificate with `revoqctl`, and writes the device's files and the cluster's root certificate.
async fn issue(lab: &InProcessTestCluster, device: &str) -> Result<()> {
    lab.revoqctl_ok(&["certificate", "issue", device, "--out", device]).await?;
    let root = lab.revoqctl_ok(&["cluster", "root"]).await?;
    Ok(std::fs::write(lab.directory().join("cluster.pem"), root)?)
}

/// The command line of a mosquitto client that connects to a broker node with `files` in `directory`.
fn client(
    lab: &InProcessTestCluster,
    broker: usize,
    program: &str,
    directory: &Path,
    files: [&str; 3],
) -> Result<Vec<String>> {
    let port = lab.address(broker, ListenerKind::Tls)?.port().to_string();
    let [root, certificate, key] = files.map(|file| directory.join(file).display().to_string());
    let arguments =
        [program, "-h", "localhost", "-p", &port, "--cafile", &root, "--cert", &certificate, "--key", &key];
    Ok(arguments.map(str::to_owned).into())
}

fn with_device(
    lab: &InProcessTestCluster,
    broker: usize,
    program: &str,
    device: &str,
) -> Result<Vec<String>> {
    let [chain, key] = ["chain.pem", "key.pem"].map(|file| format!("{device}/{file}"));
    client(lab, broker, program, lab.directory(), ["cluster.pem", &chain, &key])
}

/// Starts a subscriber on a broker node, and waits until it is connected.
async fn subscribe(lab: &InProcessTestCluster, broker: usize, device: &str) -> Result<Child> {
    let arguments = with_device(lab, broker, "mosquitto_sub", device)?;
    let mut command = Command::new(&arguments[0]);
    command.args(&arguments[1..]).args(["-t", "commands", "-i", &format!("{device}-{broker}")]);
    let child = command.kill_on_drop(true).spawn().context("mosquitto_sub runs")?;
    wait::until("the subscriber is connected", TIMEOUT, async || {
        let sessions =
            lab.revoqctl_ok(&["session", "list", "--client-id", &format!("{device}-{broker}")]).await?;
        Ok(sessions.contains(device).then_some(()))
    })
    .await?;
    Ok(child)
}

fn text<'a>(seen: &'a Value, name: &str) -> Result<&'a str> {
    seen.pointer(name).and_then(Value::as_str).with_context(|| format!("{name} in {seen:#}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sign_in_link_works_once_and_api_tokens_can_be_removed() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 1).await?;
    lab.revoqctl_ok(&["api-token", "create", "ci", "--role", "auditor"]).await?;
    ensure!(browse(&lab, "remove", &["ci"]).await?["stays"] == 1, "Cancel removed the token");
    let seen = browse(&lab, "link", &[]).await?;
    ensure!(text(&seen, "/first")? == "Overview", "{seen:#}");
    ensure!(text(&seen, "/second")?.starts_with("This link was opened before, or has expired"), "{seen:#}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_is_suspended_by_keyboard_and_its_next_attempt_is_shown() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    issue(&lab, "pump-7").await?;
    let mut clients = [subscribe(&lab, 0, "pump-7").await?, subscribe(&lab, 1, "pump-7").await?];
    let mut attempt = with_device(&lab, 0, "mosquitto_pub", "pump-7")?;
    attempt.extend(["-t", "t", "-m", "hello"].map(str::to_owned));
    let arguments: Vec<_> = std::iter::once("pump-7").chain(attempt.iter().map(String::as_str)).collect();
    let seen = browse(&lab, "stop", &arguments).await?;
    for client in &mut clients {
        tokio::time::timeout(TIMEOUT, client.wait()).await.context("the client exits")??;
    }
    ensure!(text(&seen, "/before")?.starts_with("Connected to "), "{seen:#}");
    ensure!(text(&seen, "/effect")?.ends_with("2 sessions will be cut."), "{seen:#}");
    ensure!(text(&seen, "/fence/sentence")? == "Effective everywhere: 2 sessions cut.", "{seen:#}");
    ensure!(seen["fence"]["rows"].as_array().is_some_and(|rows| rows.len() == 2), "{seen:#}");
    ensure!(text(&seen, "/stopped")? == "Not connected: the device is suspended.", "{seen:#}");
    ensure!(text(&seen, "/stale")?.ends_with("this page may be out of date."), "{seen:#}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloaded_files_work_unmodified() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let directory = lab.directory().join("downloads");
    std::fs::create_dir(&directory)?;
    let target = directory.display().to_string();
    let seen = browse(&lab, "issue", &["thermometer", &target]).await?;
    ensure!(seen["names"] == serde_json::json!(["ca.pem", "client.crt", "client.key"]), "{seen:#}");
    ensure!(seen["afterReload"] == 0, "the key is still offered after a reload: {seen:#}");
    let arguments = client(&lab, 0, "mosquitto_pub", &directory, ["ca.pem", "client.crt", "client.key"])?;
    let publish = async |arguments: &[String]| {
        run_with(Command::new(&arguments[0]).args(&arguments[1..]).args(["-t", "t", "-m", "hello"])).await
    };
    let done = publish(&arguments).await?;
    ensure!(done.code == 0, "{}", done.err);

    let seen = browse(&lab, "issue", &["thermometer-2", &target, "pass word"]).await?;
    ensure!(seen["names"] == serde_json::json!(["ca.pem", "client.p12"]), "{seen:#}");
    let bundle = directory.join("client.p12").display().to_string();
    let pem = directory.join("bundle.pem").display().to_string();
    let openssl = ["pkcs12", "-in", &bundle, "-passin", "pass:pass word", "-nodes", "-out", &pem];
    let done = run_with(Command::new("openssl").args(openssl)).await?;
    ensure!(done.code == 0, "openssl cannot read the bundle: {}", done.err);
    let with_bundle = client(&lab, 0, "mosquitto_pub", &directory, ["ca.pem", "bundle.pem", "bundle.pem"])?;
    let done = publish(&with_bundle).await?;
    ensure!(done.code == 0, "{}", done.err);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_published_value_appears_in_the_chart() -> Result<()> {
    let lab = InProcessTestCluster::start(3, 2).await?;
    lab.set("message_access", "allow").await?;
    issue(&lab, "pump-7").await?;
    let mut publish = with_device(&lab, 1, "mosquitto_pub", "pump-7")?;
    publish.extend(["-t", "state", "-m", r#"{"pump": {"bar": 21.5}}"#].map(str::to_owned));
    let arguments: Vec<_> =
        ["pump-7", "21.5"].into_iter().chain(publish.iter().map(String::as_str)).collect();
    let seen = browse(&lab, "values", &arguments).await?;
    ensure!(text(&seen, "/row")?.starts_with("pump.bar"), "{seen:#}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requiring_certificates_cuts_the_clients_that_the_preview_listed() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    issue(&lab, "pump-7").await?;
    let mut with_certificate = subscribe(&lab, 0, "pump-7").await?;
    let port = lab.address(0, ListenerKind::Tls)?.port().to_string();
    let root = lab.directory().join("cluster.pem");
    let mut without = Vec::new();
    for name in ["guest-1", "guest-2"] {
        let mut command = Command::new("mosquitto_sub");
        command.args(["-h", "localhost", "-p", &port, "-t", "t", "-i", name]).arg("--cafile").arg(&root);
        without.push(command.kill_on_drop(true).spawn()?);
    }
    wait::until("both guests are connected", TIMEOUT, async || {
        let sessions = lab.revoqctl_ok(&["session", "list"]).await?;
        Ok((sessions.contains("guest-1") && sessions.contains("guest-2")).then_some(()))
    })
    .await?;
    let seen = browse(&lab, "require", &["Required"]).await?;
    ensure!(text(&seen, "/effect")? == "2 sessions will be cut.", "{seen:#}");
    let mut named: Vec<_> =
        seen["clients"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    named.sort_unstable();
    ensure!(named == ["guest-1", "guest-2"], "{seen:#}");
    for client in &mut without {
        tokio::time::timeout(TIMEOUT, client.wait()).await.context("the client exits")??;
    }
    ensure!(with_certificate.try_wait()?.is_none(), "the client with a certificate was cut");
    lab.cluster.shutdown().await;
    Ok(())
}

/// U+202E reverses the text that follows it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_escape_control_characters_that_a_client_sends() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    std::fs::write(lab.directory().join("cluster.pem"), lab.revoqctl_ok(&["cluster", "root"]).await?)?;
    let port = lab.address(0, ListenerKind::Tls)?.port().to_string();
    let mut command = Command::new("mosquitto_sub");
    command.args(["-h", "localhost", "-p", &port, "--cafile", "cluster.pem"]).current_dir(lab.directory());
    command.args(["-c", "-q", "1", "-i", "pump\u{202e}7", "-t", "site/\u{202e}2"]);
    let mut client = command.kill_on_drop(true).spawn()?;
    let wait_for = async |path: &str| {
        wait::until("the page shows the subscription", TIMEOUT, async || {
            let seen = browse(&lab, "read", &[path]).await?;
            Ok(text(&seen, "/texts/0")?.contains("site/").then_some(()))
        })
        .await
    };
    let check = async |paths: &[&str]| {
        let seen = browse(&lab, "read", paths).await?;
        for (n, path) in paths.iter().enumerate() {
            let page = text(&seen, &format!("/texts/{n}"))?;
            ensure!(page.contains(r"pump\u{202e}7") && !page.contains('\u{202e}'), "{path}: {page:?}");
        }
        Ok(())
    };
    let own_page = "/client?id=pump%E2%80%AE7";
    let diagnosis = "/diagnosis?id=pump%E2%80%AE7";
    let subscribers = "/subscribers?topic=site/%E2%80%AE2";
    let preview = "/settings/client_certificate?value=required";
    wait_for("/clients").await?;
    check(&[own_page, diagnosis, subscribers, preview, "/clients", "/find?q=pump"]).await?;
    client.kill().await?;
    wait_for("/sessions").await?;
    check(&[own_page, diagnosis, subscribers, "/sessions"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// The device names would become markup or a spreadsheet formula if they were not escaped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_pass_axe_and_escape_names() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for name in ["<script>alert(1)<⁄script>", "=1+1", "\"><img src=x onerror=alert(1)>"] {
        lab.revoqctl_ok(&["device", "create", name, "--label", "site=north"]).await?;
    }
    lab.revoqctl_ok(&["api-token", "create", "ci", "--role", "auditor"]).await?;
    issue(&lab, "pump-7").await?;
    let _client = subscribe(&lab, 0, "pump-7").await?;
    let paths = [
        "/",
        "/devices",
        "/devices/default/pump-7",
        "/devices/default/%3D1%2B1",
        "/change?transition=suspend&kind=device&tenant=default&name=pump-7",
        "/change?transition=revoke&kind=device&tenant=default&name=pump-7",
        "/fences/5",
        "/find?q=p",
        "/find?q=%3Cscript",
        "/issue",
        "/credentials",
        "/nodes",
        "/audit",
        "/audit/verify",
        "/policies",
        "/values/default/pump-7",
        "/settings",
        "/settings/client_certificate?value=off",
        "/access",
    ];
    let found = browse(&lab, "read", &["/find?q=pump-7-0"]).await?;
    ensure!(text(&found, "/texts/0")?.contains("Connected clients"), "{found:#}");
    let views = ["light:1280", "dark:390", "light:390", "dark:1280"];
    let views = if is_long() { &views[..] } else { &views[..2] };
    let seen = browse(&lab, "look", &[&[views.join(",").as_str()], &paths[..]].concat()).await?;
    let pages = seen["seen"].as_array().context("pages")?;
    ensure!(pages.len() == views.len() * paths.len(), "expected each page in each of {views:?}");
    for page in pages {
        ensure!(page["status"] == 200 && page["faults"] == Value::Array(Vec::new()), "{page:#}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

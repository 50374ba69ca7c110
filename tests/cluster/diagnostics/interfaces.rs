//! Each diagnostic command of `revoqctl`, in text and JSON, and its REST route.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{OutputFollower, run_with};
use serde_json::{Value, json};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_and_route_reports_on_a_connected_client() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let created = lab.revoqctl_json(&words("api-token create support --role operator")).await?;
    let token = created["token"].as_str().context("there is a token")?;
    lab.revoqctl_ok(&words("device create boxed")).await?;
    let pump = lab.issue("pump").await?;
    let mut client = lab.connect(0, &pump, "pump-1").await?;
    client.subscribe("commands/+").await?;
    client.publish_acknowledged("state", "on").await?;
    check_queries(&lab, token).await?;
    check_invalid_requests(&lab, token).await?;

    let ended = lab.revoqctl(&words("device trace pump --for 1s")).await?;
    ensure!(ended.code == 0 && ended.err.contains("message_access allow"), "{ended:?}");
    let ended = run_with(&mut curl(&lab, token, "trace?client_id=pump-1&for=1s")?).await?;
    ensure!(ended.code == 0 && ended.out.contains(r#""has_payloads":false"#), "{ended:?}");

    lab.set("message_access", "allow").await?;
    let mut text = trace(&lab, "device trace --address 127.0.0.0/8").await?;
    let mut objects = trace(&lab, "device trace --client-id pump-1 --output json").await?;
    let mut events = OutputFollower::start(&mut curl(&lab, token, "trace?device=pump")?)?;
    events.wait_for_line(r#"data: {"missing":[],"has_payloads":true"#, TIMEOUT).await?;
    client.publish_acknowledged("state", "a\nb").await?;
    let line = text.wait_for_line("PUBLISH state", TIMEOUT).await?;
    ensure!(line.contains("pump  pump-1  received") && line.ends_with(r"a\nb"), "{line}");
    for follower in [&mut objects, &mut events] {
        let line = follower.wait_for_line("PUBLISH state", TIMEOUT).await?;
        let event: Value = serde_json::from_str(line.trim_start_matches("data: "))?;
        ensure!(event["device"] == "pump" && event["payload"] == "a\nb", "{event}");
    }
    drop((text, objects, events));
    lab.cluster.shutdown().await;
    Ok(())
}

async fn check_queries(lab: &InProcessTestCluster, token: &str) -> Result<()> {
    let name = "/items/0/name";
    let device = "/items/0/device";
    for (line, path, text, pointer, expected) in [
        ("device diagnose pump", "diagnosis?device=pump", "commands/+", "/total/published", json!(1)),
        ("device diagnose boxed", "diagnosis?device=boxed", "Not connected", "/is_connected", json!(false)),
        ("device diagnose --client-id x", "diagnosis?client_id=x", "Not connected", "/client_id", json!("x")),
        ("device list --online --limit 1", "presence?presence=online", "online", name, json!("pump")),
        ("device list --offline", "presence?presence=offline", "never", name, json!("boxed")),
        ("device list --never-connected", "presence?presence=never", "never", name, json!("boxed")),
        ("device list --offline-for 1d", "presence?offline_for=1d", "PRESENCE", "/items", json!([])),
        ("device list --state suspended", "presence?state=suspended", "PRESENCE", "/items", json!([])),
        ("device top --by bytes --total", "top-clients?by=bytes&total=true", "pump", device, json!("pump")),
        ("device findings", "findings", "no findings", "/items", json!([])),
        ("message subscribers commands/a", "subscribers?topic=commands/a", "pump-1", device, json!("pump")),
    ] {
        let printed = lab.revoqctl_ok(&words(line)).await?;
        ensure!(printed.contains(text), "{line}: {printed}");
        for document in [lab.revoqctl_json(&words(line)).await?, get(lab, token, path).await?] {
            ensure!(document.pointer(pointer) == Some(&expected), "{line}: {document}");
        }
    }
    let first = get(lab, token, "presence?presence=online&limit=1").await?;
    let cursor = first["next"].as_str().with_context(|| format!("no next page: {first}"))?;
    let second = get(lab, token, &format!("presence?presence=online&cursor={cursor}")).await?;
    ensure!(first["items"] == json!([]) && second["items"][0]["name"] == "pump", "{first}, {second}");
    Ok(())
}

async fn check_invalid_requests(lab: &InProcessTestCluster, token: &str) -> Result<()> {
    for (line, path) in [
        ("device diagnose", "diagnosis"),
        ("device diagnose pump --client-id x", "diagnosis?device=pump&client_id=x"),
        ("device list --online --offline", "presence?presence=both"),
        ("device list --offline-since 1h", "presence?offline_since=1h"),
        ("device top --by size", "top-clients?by=size"),
        ("device trace", "trace"),
        ("device trace pump --for 0s", "trace?device=pump&for=0s"),
        ("device trace --address 127.0.0.1/33", "trace?address=127.0.0.1/33"),
        ("message subscribers #", "subscribers?topic=%23"),
    ] {
        let done = lab.revoqctl(&words(line)).await?;
        let problem = get(lab, token, path).await?;
        ensure!(done.code == 2 && problem["status"] == 400, "{line}: {done:?}, {problem}");
    }
    Ok(())
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Starts a trace, with standard error merged into standard output, and waits until it runs.
async fn trace(lab: &InProcessTestCluster, line: &str) -> Result<OutputFollower> {
    let inner = lab.revoqctl_command(&words(line))?;
    let inner = inner.as_std();
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 2>&1"#]).arg(inner.get_program()).args(inner.get_args());
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut process = OutputFollower::start(&mut command)?;
    process.wait_for_line("tracing on all broker nodes until", TIMEOUT).await?;
    Ok(process)
}

fn curl(lab: &InProcessTestCluster, token: &str, path: &str) -> Result<Command> {
    let mut command = Command::new("curl");
    command.args(["-sSN", "--noproxy", "*", "--oauth2-bearer", token]);
    command.arg(format!("http://{}/api/v1/{path}", lab.rest(0)?));
    Ok(command)
}

async fn get(lab: &InProcessTestCluster, token: &str, path: &str) -> Result<Value> {
    let done = run_with(&mut curl(lab, token, path)?).await?;
    serde_json::from_str(&done.out).with_context(|| format!("{path}: {done:?}"))
}

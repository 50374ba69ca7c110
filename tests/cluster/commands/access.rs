//! The role `messenger`, and a tenant's own value of `message_access`.

use anyhow::{Result, ensure};
use revoq_tests::InProcessTestCluster;
use serde_json::json;

use super::{Backend, TIMEOUT, responder, revoqctl};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_messenger_publishes_where_its_tenant_allows_it_and_cannot_revoke() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("lease", "1m").await?;
    lab.set("sessions", "replicated").await?;
    lab.create_open_tenant("acme").await?;
    let messenger = Backend::with_role(&lab, "messenger", &[]).await?;
    let auditor = Backend::with_role(&lab, "auditor", &[]).await?;
    let owner = Backend::with_role(&lab, "administrator", &["--tenant", "acme"]).await?;
    let publish = async |backend: &Backend, tenant: &str| {
        backend
            .call("POST", &format!("messages?tenant={tenant}"), json!({"topic": "t"}))
            .await
            .map(|(status, _)| status)
    };
    for (change, default, acme) in [
        ("allow --tenant acme", 409, 200),
        ("allow", 200, 200),
        ("withhold --tenant acme", 200, 409),
        ("--default --tenant acme", 200, 200),
    ] {
        ensure!(revoqctl(&lab, &format!("setting set message_access {change}")).await?.code == 0, "{change}");
        let statuses = [publish(&messenger, "default").await?, publish(&messenger, "acme").await?];
        ensure!(statuses == [default, acme], "{change}: {statuses:?}");
        let shown = lab.revoqctl_json(&["setting", "get", "message_access", "--tenant", "acme"]).await?;
        ensure!((shown["value"] == "allow") == (acme == 200), "{change}: {shown}");
    }
    ensure!(owner.call("PUT", "settings/message_access", json!({"value": "allow"})).await?.0 == 403);
    ensure!(revoqctl(&lab, "setting set message_access never --tenant acme").await?.code == 2);
    ensure!(publish(&auditor, "default").await? == 403);

    let mut device = responder(&lab, 0, "5", "pump", 1).await?;
    for state in ["suspended", "revoked", "deleted"] {
        ensure!(
            messenger.call("PUT", "devices/pump/state", json!({"state": state})).await?.0 == 403,
            "{state}"
        );
    }
    ensure!(messenger.call("POST", "certificates", json!({"device": "pump"})).await?.0 == 403);
    let bundle = lab.directory().join("messenger.toml").display().to_string();
    lab.revoqctl_ok(&["administrator", "issue", "mia", "--role", "messenger", "--out", &bundle]).await?;
    ensure!(lab.revoqctl_ok(&["administrator", "list"]).await?.contains("messenger"));
    for (line, code) in [("message follow pump --for 1s", 0), ("device list", 0), ("device revoke pump", 5)] {
        let done = revoqctl(&lab, &format!("--context {bundle} {line}")).await?;
        ensure!(done.code == code, "{line}: {done:?}");
    }

    // A reply is not returned to a caller that lost its access while it waited.
    let mut replier = lab.connect(0, &lab.issue("replier").await?, "replier").await?;
    let waiting =
        messenger.call("POST", "messages", json!({"topic": "pump", "payload": "ignore", "wait": "5m"}));
    let withdraw = async {
        device.wait_for_line("ignore", TIMEOUT).await?;
        lab.revoqctl_ok(&["setting", "set", "message_access", "withhold", "--tenant", "default"]).await?;
        replier.publish_acknowledged("pump/reply", "secret").await
    };
    let ((status, problem), _) = tokio::try_join!(waiting, withdraw)?;
    ensure!(status == 403 && !problem.to_string().contains("secret"), "{problem}");
    ensure!(revoqctl(&lab, "message publish state secret --retain --qos 1 --tenant acme").await?.code == 0);
    ensure!(revoqctl(&lab, "retained list --tenant acme").await?.out.contains("secret"));
    ensure!(revoqctl(&lab, "setting set message_access withhold --tenant acme").await?.code == 0);
    ensure!(revoqctl(&lab, "retained list --tenant acme").await?.out.contains("(withheld)"));
    // A trace of all tenants could show the payloads of this one.
    let trace = revoqctl(&lab, "device trace --client-id pump --for 1s").await?;
    ensure!(trace.code == 0 && trace.err.contains("payloads are hidden"), "{trace:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

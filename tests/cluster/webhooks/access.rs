//! Authorization of webhooks and their requests.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use revoq_credentials::pem;
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::webhooks_client::WebhooksClient;
use revoq_tests::process::run_with;
use serde_json::Value;
use tokio::process::Command;

use super::{start, succeed, wait_for_error, wait_for_status, write};
use crate::revoqctl::fails;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_and_a_suspension_hold_the_backlog() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let create = format!("webhook create second --filter # --url {}", receiver.url);
    lab.set("message_access", "refuse").await?;
    fails(&lab, &create, "message_access").await?;
    publisher.publish_acknowledged("data/a", "held").await?;
    wait_for_status(&lab, |now| now["state"] == "paused" && now["backlog"] == 1).await?;

    lab.set("outbound_allow", "none").await?;
    lab.set("message_access", "allow").await?;
    fails(&lab, &create, "outbound_allow").await?;
    wait_for_error(&lab, "outbound_allow").await?;

    let tenant = || v1::selector::Selector::Tenant("default".to_owned());
    lab.transition(0, v1::Transition::Suspend, tenant(), false).await?;
    lab.set("outbound_allow", "127.0.0.1").await?;
    wait_for_status(&lab, |now| now["state"] == "paused" && now["backlog"] == 1).await?;
    ensure!(receiver.requests()?.is_empty());
    lab.transition(0, v1::Transition::Reactivate, tenant(), false).await?;
    receiver.expect(&["held"]).await?;

    lab.set("sessions", "node").await?;
    fails(&lab, &create, "sessions replicated").await?;
    wait_for_status(&lab, |now| now["state"] == "inactive").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn input_roles_and_tenants_are_checked() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let url = &receiver.url;
    write(&lab, "short.secret", "whsec_c2hvcnQ=")?;
    for (arguments, cause) in [
        (format!("hook --filter # --url {url}"), "exists"),
        (format!("new --filter a/#/b --url {url}"), "filter"),
        (format!("new --filter $share/g/a --url {url}"), "remove the prefix"),
        (format!("new --filter $SYS/# --url {url}"), "not queued"),
        (format!("new --filter # --url {}", url.replace("http", "mqtt")), "use http or https"),
        (format!("new --filter # --url {url} --secret-file short.secret"), "24 to 64"),
    ] {
        fails(&lab, &format!("webhook create {arguments}"), cause).await?;
    }
    let secret = std::fs::read_to_string(lab.directory().join("webhook.secret"))?;
    let audit = succeed(&lab, "audit list --all --tenant default --output json").await?.out;
    ensure!(
        audit.contains("webhook default/hook") && !audit.contains("hidden-path") && !audit.contains("whsec")
    );

    let role = v1::Role::Operator.into();
    let request = v1::IssueAdministratorRequest { name: "olga".into(), role, ..Default::default() };
    let issued = AdministratorsClient::new(lab.channel(0)?).issue(request).await?.into_inner();
    let key = pem::encode(pem::PRIVATE_KEY, &issued.private_key);
    let mut operator =
        WebhooksClient::new(lab.channel_as(0, &pem::encode_certificates(&issued.certificates), &key)?);
    let tenant = "default".to_owned();
    let name = "hook".to_owned();
    let shown = operator.show(v1::WebhookName { tenant: tenant.clone(), name: name.clone() }).await?;
    ensure!(shown.get_ref().url == *url, "{shown:?}");
    let refused = operator.create(v1::CreateWebhookRequest { tenant, name, ..Default::default() }).await;
    ensure!(refused.is_err_and(|status| status.code() == tonic::Code::PermissionDenied));

    let saved = format!("\u{feff}{}\r\n", secret.trim());
    write(&lab, "utf16.secret", saved.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())?;
    lab.create_open_tenant("acme").await?;
    let create =
        format!("webhook create hook --tenant acme --filter data/# --url {url} --secret-file utf16.secret");
    succeed(&lab, &create).await?;
    publisher.publish_acknowledged("data/a", "of-default").await?;
    receiver.expect(&["of-default"]).await?;
    let tenant = "acme".into();
    let topic = "data/a".into();
    let payload = "of-acme".into();
    let message = v1::PublishMessageRequest { tenant, topic, payload, qos: 1, ..Default::default() };
    v1::publishing_client::PublishingClient::new(lab.channel(0)?).publish(message).await?;
    receiver.expect(&["of-default", "of-acme"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_is_listed_and_skipped_over_rest() -> Result<()> {
    let (lab, receiver, mut publisher) = start().await?;
    let large = "x".repeat(800_000);
    for payload in ["crash", &large, &large, &large, "end"] {
        publisher.publish_acknowledged("data/a", payload).await?;
    }
    let token = succeed(&lab, "api-token create ci --role administrator --output json").await?.out;
    let token: Value = serde_json::from_str(&token)?;
    let token = token["token"].as_str().context("a token")?;
    let call = async |method: &str, query: &str| -> Result<Value> {
        let url = format!("http://{}/api/v1/webhooks/hook/backlog{query}", lab.rest(0)?);
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--oauth2-bearer", token, "--request", method, &url]);
        Ok(serde_json::from_str(&run_with(&mut curl).await?.out)?)
    };
    let listed = call("GET", "").await?;
    ensure!(listed["has_more"] == true && listed["items"][4].is_null(), "the list exceeds its limit");
    let id = listed["items"][3]["id"].as_str().context("an ID")?;
    let skipped = call("DELETE", &format!("?through={id}")).await?;
    ensure!(skipped["count"] == 4, "{skipped}");
    receiver.expect(&["end"]).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_filter_shapes_is_checked_first() -> Result<()> {
    let (lab, receiver, _publisher) = start().await?;
    let mut reader = crate::backup::resume(&lab, &lab.issue("reader").await?).await?;
    for shape in 0..254 {
        let levels: Vec<_> = (0..8).map(|bit| if shape >> bit & 1 == 1 { "+" } else { "a" }).collect();
        reader.subscribe(&levels.join("/")).await?;
    }
    let create = |name| format!("webhook create {name} --filter a --url {}", receiver.url);
    succeed(&lab, &create("last")).await?;
    fails(&lab, &create("last"), "exists").await?;
    let bridge = |rules| format!("bridge create more --url mqtts://127.0.0.1:1 {rules}");
    let cause = "has reached its limit of filter shapes (1 needed, 0 free)";
    try_join_all([create("more"), bridge("--in a")].iter().map(|line| fails(&lab, line, cause))).await?;
    succeed(&lab, "webhook delete last --yes").await?;
    succeed(&lab, &create("next")).await?;
    succeed(&lab, "webhook delete next --yes").await?;
    fails(&lab, &bridge("--out a --out b --out a/#"), "(3 needed, 1 free)").await?;
    succeed(&lab, &bridge("--out a/b")).await?;
    fails(&lab, &bridge("--out a/b"), "exists").await?;
    fails(&lab, "bridge update more --out a/b --out a", "(1 needed, 0 free)").await?;
    succeed(&lab, "bridge update more --out c/d").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

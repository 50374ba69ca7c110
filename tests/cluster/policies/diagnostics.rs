//! Diagnostics for operators: the list of refused clients, and errors for invalid values.

use anyhow::{Context, Result, bail, ensure};
use rcgen::date_time_ymd;
use revoq_mqtt::{Connect, Version};
use revoq_tests::external::ExternalAuthority;
use revoq_tests::mqtt::{RESPONSE_TIMEOUT, connect_tls};
use revoq_tests::scram::set_password;
use revoq_tests::{InProcessTestCluster, LeafCertificate, MqttTestClient, until};
use serde_json::{Value, json};

use super::connect;

/// Invalid commands, each with the field, value and remedy that its error must mention.
const INVALID_COMMANDS: &[(&[&str], &[&str])] = &[
    (&["setting", "set", "anonymous", "maybe"], &["anonymous", "maybe", "refuse, allow, unchecked"]),
    (&["setting", "set", "anonymous", "Refuse"], &["anonymous", "Refuse", "refuse, allow, unchecked"]),
    (&["setting", "set", "anonymous", ""], &["value", "--default"]),
    (&["setting", "set", "denied_publish", "drop"], &["denied_publish", "drop", "acknowledge, disconnect"]),
    (&["setting", "set", "denied-publish", "disconnect"], &["denied-publish", "there are", "denied_publish"]),
    (&["session", "refused", "--limit", "0"], &["--limit", "'0'", "from 1 to 500"]),
    (&["session", "refused", "--limit", "all"], &["--limit", "'all'", "from 1 to 500"]),
    (&["session", "refused", "--limit", "501"], &["--limit", "'501'", "from 1 to 500"]),
    (&["topic-map", "set", "nothing"], &["topic map", "nothing", "second filter", "thingsboard"]),
    (&["topic-map", "set", "v1/+/me/#", "devices/#"], &["map", "`v1/+/me/#`", "no other wildcard"]),
    (&["topic-map", "set", "v1/me", "devices/#"], &["map", "`v1/me`", "end in /#"]),
    (&["topic-map", "set", "v1/#", "devices/${nothing}/#"], &["${nothing}", "${device}"]),
    (&["topic-map", "delete", "v1/#"], &["topic map", "`default/v1/#`", "`list` command"]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_for_invalid_values_name_the_field_and_remedy() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let mut unclear = Vec::new();
    for (arguments, expected) in INVALID_COMMANDS {
        let done = lab.revoqctl(arguments).await?;
        if done.code == 0 || !expected.iter().all(|part| done.err.contains(part)) {
            unclear.push(format!("{arguments:?}: {expected:?} expected, not {done:?}"));
        }
    }
    ensure!(unclear.is_empty(), "{unclear:#?}");
    lab.cluster.shutdown().await;
    Ok(())
}

/// Expects the connection to be refused, and returns the client's address.
async fn expect_refused(
    lab: &InProcessTestCluster,
    leaf: Option<&LeafCertificate>,
    connect: Connect,
) -> Result<String> {
    let stream = connect_tls(lab.broker(0), lab.tls(leaf)?).await?;
    let address = stream.get_ref().0.local_addr()?.to_string();
    match MqttTestClient::connect_over(async { Ok(stream) }, connect).await? {
        Err(_) => Ok(address),
        Ok(_) => bail!("the client was accepted"),
    }
}

/// Waits for the entry of `session refused` that has this client address.
async fn wait_for_refusal(lab: &InProcessTestCluster, address: &str) -> Result<Value> {
    until("the refused client is listed", RESPONSE_TIMEOUT, async || {
        let shown = lab.revoqctl_ok(&["--output", "json", "session", "refused"]).await?;
        let mut all: Value = serde_json::from_str(&shown)?;
        let items = all["items"].as_array_mut().context("`items` is not an array")?;
        Ok(items.iter_mut().find(|item| item["address"] == address).map(Value::take))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_clients_are_listed_with_device_address_and_cause() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    set_password(&lab, "pump", "pump", "pencil").await?;
    let held = lab.issue("held").await?.leaf;
    let gone = lab.issue("gone").await?.leaf;
    lab.revoqctl_ok(&["device", "suspend", "held", "--wait"]).await?;
    lab.revoqctl_ok(&["device", "revoke", "gone", "--yes", "--wait"]).await?;
    let factory = ExternalAuthority::root("Pump factory")?;
    let stranger = factory.leaf("stranger", 1)?;
    let expired = factory.leaf_with("expired", |params| params.not_after = date_time_ymd(2020, 1, 1))?;

    let mut guess = connect(Version::V5, "guess")?;
    guess.username = Some("pump".parse()?);
    guess.password = Some("pencil ".into());
    for (leaf, connect, device, client_id, cause) in [
        (None, guess, json!("pump"), json!("guess"), "wrong password"),
        (Some(&held), connect(Version::V5, "held")?, json!("held"), json!("held"), "certificate suspended"),
        (Some(&stranger), connect(Version::V5, "x")?, Value::Null, json!("x"), "certificate not registered"),
        // These two are refused during the TLS handshake.
        (Some(&gone), connect(Version::V5, "y")?, json!("gone"), Value::Null, "certificate denied"),
        (Some(&expired), connect(Version::V5, "z")?, Value::Null, Value::Null, "certificate expired"),
    ] {
        let shown = wait_for_refusal(&lab, &expect_refused(&lab, leaf, connect).await?).await?;
        let seen = [&shown["device"], &shown["client_id"], &shown["cause"]];
        ensure!(seen == [&device, &client_id, &json!(cause)], "{cause}: {shown:#}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

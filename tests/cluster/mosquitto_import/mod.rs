//! `revoqctl import mosquitto`: the same clients run against mosquitto and against a broker node with the
//! written configuration. `REVOQ_IMPORT_SEED` sets the first seed.

mod clients;
mod installation;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_proto::v1;
use revoq_tests::{InProcessTestCluster, LeafCertificate, MqttTestClient, is_long};
use serde_json::{Value, json};

use clients::{Attempt, observe};
use installation::{Installation, LISTENERS, USERS, address, start_revoq};

const IMPORT: [&str; 5] = ["import", "mosquitto", "config/mosquitto.conf", "--output", "json"];

async fn import(lab: &InProcessTestCluster, options: &[&str]) -> Result<Value> {
    Ok(serde_json::from_str(&lab.revoqctl_ok(&[&IMPORT[..], options].concat()).await?)?)
}

fn attempts(certificates: Vec<(&'static str, LeafCertificate)>) -> Vec<Attempt> {
    let mut all = Vec::new();
    for listener in 0..LISTENERS.len() {
        let logins = [None, Some(("nobody", "one")), Some(("ann", "one")), Some(("ann", "two"))];
        all.extend(logins.map(|login| Attempt { listener, login, certificate: None }));
    }
    for user in &USERS[1..] {
        all.extend(
            ["one", "two"].map(|password| Attempt { login: Some((user, password)), ..Attempt::default() }),
        );
    }
    for (name, leaf) in certificates {
        let ways = [(2, None), (3, None), (3, Some(("bob", "wrong"))), (4, None), (4, Some((name, "one")))];
        all.extend(ways.map(|(listener, login)| Attempt {
            listener,
            login,
            certificate: Some((name, leaf.clone())),
        }));
    }
    all
}

/// Each seed is imported over the previous one, so nothing of an earlier import may remain in effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_clients_connect_and_receive_the_same_messages() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let source = Installation::new(&lab)?;
    source.write_listeners()?;
    let attempts = attempts(source.write_certificates().await?);
    let first = std::env::var("REVOQ_IMPORT_SEED").map_or(Ok(0), |seed| seed.parse::<u64>())?;
    let mut rounds = Vec::new();
    for seed in first..first + 8 {
        source.write_access(seed).await?;
        let mut mosquitto = source.start_mosquitto(LISTENERS.len()).await?;
        rounds.push((seed, observe(&source, &attempts, seed).await.context("mosquitto")?));
        mosquitto.kill().await?;
    }
    for expected in [
        "is rejected",
        "finds retained",
        "Some(\"pump\")) receives",
        "listener 4, Some((\"ann\", \"one\")), Some(\"ann\")) receives",
    ] {
        ensure!(
            rounds.iter().flat_map(|(_, lines)| lines).any(|line| line.contains(expected)),
            "no {expected}"
        );
    }
    let mut broker = None;
    for (seed, expected) in rounds {
        let acl = source.write_access(seed).await?;
        import(&lab, &["--tenant", "plant", "--allow-wider-access"]).await?;
        if broker.is_none() {
            broker = Some(start_revoq(&lab, LISTENERS.len()).await?);
        }
        let found =
            observe(&source, &attempts, seed).await.with_context(|| format!("seed {seed}:\n{acl}"))?;
        let [extra, missing] = [found.difference(&expected), expected.difference(&found)]
            .map(|it| it.take(8).collect::<Vec<_>>());
        ensure!(
            found == expected,
            "seed {seed}:\n{acl}\nonly Revoq: {extra:#?}\nonly mosquitto: {missing:#?}"
        );
    }
    drop(broker);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_layout_with_many_user_blocks_is_imported_once() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let source = Installation::new(&lab)?;
    let at = address(0);
    let files = "password_file /mosquitto/config/passwd\r\nacl_file /mosquitto/config/acl";
    source.write(
        "mosquitto.conf",
        &format!("\u{feff}persistence true\r\nlistener {} {}\r\n{files}", at.port(), at.ip()),
    )?;
    let users = 0..if is_long() { 9_000 } else { 2_000 };
    source.write_passwords(&users.clone().map(|n| format!("u{n}:one")).collect::<Vec<_>>()).await?;
    source
        .write("acl", &users.map(|n| format!("user u{n}\ntopic site/{n}")).collect::<Vec<_>>().join("\n"))?;

    let plan = import(&lab, &["--dry-run"]).await?;
    ensure!(plan["not_imported"][0]["line"] == 1 && !lab.directory().join("broker.toml").exists());
    ensure!(import(&lab, &[]).await?["changes"] == plan["changes"]);
    ensure!(import(&lab, &[]).await?["changes"] == json!([]));
    let listed = lab.revoqctl_json(&["policy", "list"]).await?;
    let edited = listed["items"][1_500]["name"].as_str().context("a policy")?;
    let policy = v1::Policy { tenant: "default".into(), name: edited.into(), text: "allow publish #".into() };
    let request =
        v1::ApplyPolicyRequest { policy: Some(policy), clients: None, beside: None, ..Default::default() };
    v1::policies_client::PoliciesClient::new(lab.channel(0)?).apply(request).await?;
    ensure!(import(&lab, &[]).await?["changes"].to_string().contains(edited), "the edit is not undone");

    let broker = start_revoq(&lab, 1).await?;
    ensure!(Attempt::default().connect(&source, 0).await?.is_none());
    let attempt = Attempt { login: Some(("u1999", "one")), ..Attempt::default() };
    let mut client = attempt.connect(&source, 0).await?.context("rejected")?;
    client.subscribe("#").await?;
    for topic in ["site/1998", "site/1999"] {
        client.publish(topic, "").await?;
    }
    ensure!(client.next_message().await?.topic.as_str() == "site/1999");
    drop(broker);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_that_affects_other_clients_changes_nothing() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let source = Installation::new(&lab)?;
    source.write_passwords(&["ann:one".to_owned()]).await?;
    lab.issue("pump").await?;
    for (tenant, line, expected) in [
        ("default", "", "has the device pump"),
        ("plant", "", "other tenants"),
        ("plant", "allow_anonymous true", "would accept anonymous clients"),
        ("plant", "plugin auth.so", "no listener"),
        ("plant", "acl_file missing", "mosquitto.conf:3: acl_file"),
    ] {
        source.write("mosquitto.conf", &format!("listener 1883 localhost\npassword_file passwd\n{line}"))?;
        let done = lab.revoqctl(&[&IMPORT[..], &["--tenant", tenant]].concat()).await?;
        ensure!(done.code == 4 && done.err.contains(expected), "{done:?}");
    }
    let audit = lab.revoqctl_ok(&["audit", "list"]).await?;
    ensure!(!["plant", "mosquitto", "optional"].iter().any(|word| audit.contains(word)), "{audit}");
    ensure!(!lab.directory().join("broker.toml").exists());
    lab.cluster.shutdown().await;
    Ok(())
}

/// Imports an anonymous local listener, and another one with the user `ann` and an ACL.
async fn import_site(lab: &InProcessTestCluster) -> Result<Installation> {
    let source = Installation::new(lab)?;
    let config = "per_listener_settings true\nprotocol mqtt\nlistener 1883 localhost\nallow_anonymous true\n\
                  listener 1884\npassword_file passwd\nacl_file acl";
    source.write("mosquitto.conf", config)?;
    source.write("acl", "pattern own/%u")?;
    source.write_passwords(&["ann:one".to_owned()]).await?;
    import(lab, &["--allow-wider-access"]).await?;
    Ok(source)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_device_does_not_get_the_rights_of_anonymous_clients() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    import_site(&lab).await?;
    let pump = lab.issue("pump").await?;
    let expect_open = async |is_open: bool| {
        let warnings = lab.status(0).await?.warnings.concat();
        ensure!(warnings.contains("revoqctl import mosquitto") == is_open, "{warnings}");
        ensure!(lab.try_connect(0, &pump, "pump").await?.is_ok() == is_open);
        let anonymous = MqttTestClient::connect(lab.broker(0), lab.tls(None)?, Version::V5, "local").await?;
        let mut anonymous = anonymous.ok().context("the anonymous client is rejected")?;
        anonymous.subscribe("#").await?;
        anonymous.publish("any", "").await?;
        anonymous.next_message().await.map(drop)
    };
    expect_open(false).await?;

    let released = "allow connect,filtered-subscriptions\nallow publish,subscribe #";
    std::fs::write(lab.directory().join("released"), released)?;
    lab.revoqctl_ok(&["policy", "apply", "mosquitto-anonymous-01", "released", "--wait"]).await?;
    expect_open(true).await?;
    import(&lab, &[]).await?;
    expect_open(false).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_user_who_leaves_and_returns_stays_denied() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let source = import_site(&lab).await?;
    let users = ["ann", "bob", "cy", "di", "ed"];
    source.write_passwords(&users.map(|user| format!("{user}:one"))).await?;
    let everyone = std::fs::read_to_string(lab.directory().join("config/passwd"))?;
    let accepted = async || {
        let mut accepted = Vec::new();
        for user in users {
            let connect = revoq_tests::mqtt::login(Version::V5, user, Some("one"))?;
            let attempt = MqttTestClient::connect_with(lab.broker(0), lab.tls(None)?, connect).await?;
            accepted.extend(attempt.is_ok().then_some(user));
        }
        anyhow::Ok(accepted)
    };
    let import_users = async |passwords: &str| {
        source.write("passwd", passwords)?;
        import(&lab, &[]).await?;
        ensure!(import(&lab, &[]).await?["changes"] == json!([]));
        accepted().await
    };
    ensure!(import_users(&everyone).await? == users);
    for denial in [
        ["password", "suspend", "ann"],
        ["password", "revoke", "bob"],
        ["device", "suspend", "cy"],
        ["device", "revoke", "di"],
        ["password", "suspend", "ed"],
    ] {
        lab.revoqctl_ok(&denial).await?;
    }
    import_users("").await?;
    lab.revoqctl_ok(&["password", "reactivate", "ed", "--wait"]).await?;
    ensure!(accepted().await?.is_empty(), "a removed user is accepted");
    ensure!(import_users(&everyone).await? == ["ed"]);
    lab.revoqctl_ok(&["password", "reactivate", "ann", "--wait"]).await?;
    ensure!(accepted().await? == ["ann", "ed"]);
    lab.cluster.shutdown().await;
    Ok(())
}

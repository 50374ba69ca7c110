//! Messaging with mosquitto and paho: every QoS, shared subscriptions, retained messages and wills.

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::{InProcessTestCluster, until};
use tokio::process::Command;

use super::{OUTPUT_TIMEOUT, mosquitto, paho_client, script, write_root_certificate};

/// Checks that `mosquitto_sub` receives every message from `mosquitto_pub` once, in order and at `qos`.
async fn check_mosquitto_delivery(lab: &InProcessTestCluster, version: &str, qos: u8) -> Result<()> {
    const LAST: u32 = 200;
    let topic = format!("count/{version}/{qos}");
    let qos = qos.to_string();
    let mut subscriber = Command::new("stdbuf");
    let inner = mosquitto("mosquitto_sub", lab, None, version)?;
    subscriber.arg("-oL").arg(inner.as_std().get_program()).args(inner.as_std().get_args());
    subscriber.args(["-d", "-i", "sub", "-q", &qos, "-t", &topic, "-F", "heard %q %p"]);
    let mut subscriber = OutputFollower::start(&mut subscriber)?;
    subscriber.wait_for_line("Subscribed", OUTPUT_TIMEOUT).await?;
    let mut publisher = Command::new("sh");
    let inner = mosquitto("mosquitto_pub", lab, None, version)?;
    publisher.args(["-c", &format!("seq {LAST} | \"$@\""), "sh"]);
    publisher.arg(inner.as_std().get_program()).args(inner.as_std().get_args());
    publisher.args(["-i", "pub", "-q", &qos, "-t", &topic, "-l"]);
    let done = run_with(&mut publisher).await?;
    ensure!(done.code == 0, "{done:?}");
    subscriber.wait_for_line(&format!("heard {qos} {LAST}"), OUTPUT_TIMEOUT).await?;
    let heard: Vec<_> =
        subscriber.lines_read().iter().filter(|line| line.starts_with("heard ")).cloned().collect();
    let expected: Vec<_> = (1..=LAST).map(|number| format!("heard {qos} {number}")).collect();
    ensure!(heard == expected, "{heard:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_qos_delivers_everything_once_and_in_order() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        for qos in 0..=2 {
            let context = || format!("{version}, QoS {qos}");
            check_mosquitto_delivery(&lab, version, qos).await.with_context(context)?;
        }
    }
    for (paho, version) in [("1.6.1", "3"), ("1.6.1", "5"), ("2.1.0", "3"), ("2.1.0", "5")] {
        let mut command = paho_client(&lab, None, paho, version)?;
        command.args(["--subscribe", "paho/#", "--publish", "paho/2", "hello", "--qos", "2"]);
        let mut process = OutputFollower::start(&mut command)?;
        process
            .wait_for_line("\"published\"", OUTPUT_TIMEOUT)
            .await
            .with_context(|| format!("paho {paho}, {version}"))?;
        let granted = |line: &&String| line.contains("\"codes\": [2]");
        ensure!(process.lines_read().iter().any(|line| granted(&line)), "{:?}", process.lines_read());
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_members_of_a_shared_subscription_split_the_messages() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    for filter in ["$share/workers/jobs/+", "$queue/jobs/+"] {
        let mut members = Vec::new();
        for (member, version) in [("one", "mqttv311"), ("two", "mqttv5")] {
            let mut command = Command::new("stdbuf");
            let inner = mosquitto("mosquitto_sub", &lab, None, version)?;
            command.arg("-oL").arg(inner.as_std().get_program()).args(inner.as_std().get_args());
            command.args(["-d", "-i", member, "-q", "1", "-t", filter, "-C", "20", "-F", "job %p"]);
            let mut member = OutputFollower::start(&mut command)?;
            member.wait_for_line("Subscribed", OUTPUT_TIMEOUT).await?;
            members.push(member);
        }
        let mut publisher = mosquitto("mosquitto_pub", &lab, None, "mqttv5")?;
        publisher.args(["-q", "1", "-t", "jobs/1", "-m", "dig", "--repeat", "40"]);
        let done = run_with(&mut publisher).await?;
        ensure!(done.code == 0, "{done:?}");
        for member in members {
            ensure!(
                member.wait_for_exit(OUTPUT_TIMEOUT).await? == 0,
                "{filter}: a member did not get half of the jobs"
            );
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_subscribers_receive_retained_messages() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    let publish = async |arguments: &[&str]| {
        let mut publisher = mosquitto("mosquitto_pub", &lab, None, "mqttv311")?;
        let done = run_with(publisher.args(["-q", "1", "-r"]).args(arguments)).await?;
        ensure!(done.code == 0, "{done:?}");
        Ok(())
    };
    for (topic, text) in [("site/1", "old"), ("site/1", "one"), ("site/2", "two"), ("site/3", "three")] {
        publish(&["-t", topic, "-m", text]).await?;
    }
    publish(&["-t", "site/2", "-n"]).await?;
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let mut subscriber = mosquitto("mosquitto_sub", &lab, None, version)?;
        subscriber.args(["-i", "sub", "-q", "1", "-t", "site/#", "-C", "2", "-W", "60", "-F", "%r %t %p"]);
        let done = run_with(&mut subscriber).await?;
        ensure!(done.out == "1 site/1 one\n1 site/3 three\n", "{version}: {done:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// The members use both versions of paho; the publisher is mosquitto.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_clients_share_a_subscription() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    let mut members = Vec::new();
    for (paho, version) in [("1.6.1", "3"), ("1.6.1", "5"), ("2.1.0", "3"), ("2.1.0", "5")] {
        let mut command = paho_client(&lab, None, paho, version)?;
        command.args(["--id", &format!("{paho}-{version}"), "--subscribe", "$share/crew/jobs/+"]);
        let mut member = OutputFollower::start(&mut command)?;
        member.wait_for_line("\"subscribed\"", OUTPUT_TIMEOUT).await?;
        members.push(member);
    }
    let mut publisher = mosquitto("mosquitto_pub", &lab, None, "mqttv311")?;
    publisher.args(["-q", "1", "-t", "jobs/1", "-m", "dig", "--repeat", "20"]);
    let done = run_with(&mut publisher).await?;
    ensure!(done.code == 0, "{done:?}");
    for mut member in members {
        for _ in 0..5 {
            member.wait_for_line("\"message\"", OUTPUT_TIMEOUT).await.context("a member got too few jobs")?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// The will is published when a client is killed, but not when it disconnects cleanly.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_will_of_a_killed_client_is_published() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    let mut listener = Command::new("stdbuf");
    let inner = mosquitto("mosquitto_sub", &lab, None, "mqttv5")?;
    listener.arg("-oL").arg(inner.as_std().get_program()).args(inner.as_std().get_args());
    listener.args(["-d", "-i", "listener", "-q", "2", "-t", "wills/+", "-F", "will %q %r %t %p"]);
    let mut listener = OutputFollower::start(&mut listener)?;
    listener.wait_for_line("Subscribed", OUTPUT_TIMEOUT).await?;
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let mut command = Command::new("stdbuf");
        let inner = mosquitto("mosquitto_sub", &lab, None, version)?;
        command.arg("-oL").arg(inner.as_std().get_program()).args(inner.as_std().get_args());
        command.args(["-d", "-i", version, "-t", "nothing", "--will-topic", &format!("wills/{version}")]);
        command.args(["--will-payload", "gone", "--will-qos", "2"]);
        let mut client = OutputFollower::start(&mut command)?;
        client.wait_for_line("Subscribed", OUTPUT_TIMEOUT).await?;
        // Dropping it kills the process.
        drop(client);
        listener
            .wait_for_line(&format!("will 2 0 wills/{version} gone"), OUTPUT_TIMEOUT)
            .await
            .context(version)?;
    }
    for (paho, version) in [("1.6.1", "31"), ("1.6.1", "5"), ("2.1.0", "311"), ("2.1.0", "5")] {
        // The second will is a marker, which an unwanted first will would precede.
        for (end, heard) in [("disconnects", false), ("killed", true)] {
            let topic = format!("wills/{paho}-{version}-{end}");
            let mut command = Command::new(revoq_tests::process::python(paho)?);
            command
                .arg(script("field.py"))
                .arg(lab.broker(0).port().to_string())
                .arg(write_root_certificate(&lab)?);
            command.args(["--id", "mortal", "--version", version, "--will", &topic, "gone"]);
            command.args(["--seconds", if heard { "300" } else { "0.5" }]);
            let mut client = OutputFollower::start(&mut command)?;
            client.wait_for_line("\"connected\", \"code\": 0", OUTPUT_TIMEOUT).await?;
            if heard {
                drop(client);
                listener
                    .wait_for_line(&format!("will 1 0 {topic} gone"), OUTPUT_TIMEOUT)
                    .await
                    .context(topic)?;
            } else {
                ensure!(
                    client.wait_for_exit(OUTPUT_TIMEOUT).await? == 0,
                    "{topic}: the client did not exit cleanly"
                );
            }
        }
    }
    let gone = || async { Ok((lab.sessions().await?.total == 1).then_some(())) };
    until("only the listener is connected", OUTPUT_TIMEOUT, gone).await?;
    ensure!(
        !listener.lines_read().iter().any(|line| line.contains("disconnects")),
        "{:?}",
        listener.lines_read()
    );
    lab.cluster.shutdown().await;
    Ok(())
}

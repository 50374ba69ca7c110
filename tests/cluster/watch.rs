//! `revoqctl watch` streams events, including across a restart of the replica that it is connected to.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use revoq_proto::v1::selector::Selector;
use revoq_tests::process::{OutputFollower, binary};
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster};
use serde_json::Value;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts `revoqctl watch` as the first administrator. The command tries replica 0 first.
fn watch(lab: &InProcessTestCluster, arguments: &[&str]) -> Result<OutputFollower> {
    let mut command = Command::new(binary("revoqctl")?);
    command.args(["--output", "json", "watch"]).args(arguments);
    command.env("REVOQ_CONTEXT", lab.cluster.bundle_path()?);
    command.env("REVOQ_CONFIG", lab.directory().join("contexts.toml"));
    OutputFollower::start(&mut command)
}

/// Suspends or reactivates the device through replica `n`, and returns the revision.
async fn change(
    lab: &InProcessTestCluster,
    n: usize,
    device: &DeviceWithCertificate,
    transition: Transition,
) -> Result<u64> {
    let selector = Selector::Fingerprint(device.certificate.fingerprint.clone());
    Ok(lab.transition(n, transition, selector, false).await?.revision)
}

/// Suspends and reactivates the device through replica `n`, and returns both revisions.
async fn changes(lab: &InProcessTestCluster, n: usize, device: &DeviceWithCertificate) -> Result<[u64; 2]> {
    Ok([
        change(lab, n, device, Transition::Suspend).await?,
        change(lab, n, device, Transition::Reactivate).await?,
    ])
}

/// Returns the revision and action of each printed event.
fn printed_events(watcher: &OutputFollower) -> Result<Vec<(u64, String)>> {
    let read = |line: &String| {
        let event: Value = serde_json::from_str(line)?;
        let revision = event["revision"].as_u64().with_context(|| line.clone())?;
        Ok((revision, event["action"].as_str().with_context(|| line.clone())?.to_owned()))
    };
    watcher.lines_read().iter().map(read).collect()
}

async fn wait_for_revision(watcher: &mut OutputFollower, revision: u64) -> Result<()> {
    watcher.wait_for_line(&format!("\"revision\":{revision},"), TIMEOUT).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_shown_in_order_and_once_across_a_restart_of_their_replica() -> Result<()> {
    let mut lab = InProcessTestCluster::start(3, 1).await?;
    let device = lab.issue("pump").await?;
    let before = change(&lab, 0, &device, Transition::Suspend).await?;
    // Start from an explicit revision, because the process may not connect until after the next change.
    let mut silent = watch(&lab, &["--after", &before.to_string()])?;
    let mut past = watch(&lab, &["--after", &(before - 1).to_string()])?;
    wait_for_revision(&mut past, before).await?;
    let reactivated = change(&lab, 1, &device, Transition::Reactivate).await?;
    wait_for_revision(&mut past, reactivated).await?;
    wait_for_revision(&mut silent, reactivated).await?;
    let mut idle = watch(&lab, &["--after", &reactivated.to_string()])?;

    let mut expected = vec![before, reactivated];
    expected.extend(changes(&lab, 2, &device).await?);
    wait_for_revision(&mut past, expected[3]).await?;
    lab.cluster.stop_replica(0).await;
    expected.extend(changes(&lab, 1, &device).await?);
    lab.cluster.start_replica(0).await?;
    expected.extend(changes(&lab, 0, &device).await?);
    expected.extend(changes(&lab, 2, &device).await?);
    let last = expected[expected.len() - 1];
    for watcher in [&mut silent, &mut past, &mut idle] {
        wait_for_revision(watcher, last).await?;
    }
    let seen = printed_events(&past)?;
    ensure!(seen.is_sorted_by(|one, next| one.0 < next.0), "events are out of order or repeated: {seen:?}");
    let times = |revision: &u64| seen.iter().filter(|(shown, _)| shown == revision).count();
    ensure!(expected.iter().all(|revision| times(revision) == 1), "{expected:?} in {seen:?}");
    // Watchers that started later saw the same events from their starting revision on.
    let from =
        |first: u64| seen.iter().filter(move |(revision, _)| *revision >= first).cloned().collect::<Vec<_>>();
    ensure!(
        printed_events(&silent)? == from(reactivated),
        "{:?} is not a suffix of {seen:?}",
        printed_events(&silent)?
    );
    ensure!(
        printed_events(&idle)? == from(reactivated + 1),
        "{:?} is not a suffix of {seen:?}",
        printed_events(&idle)?
    );
    // A watcher also sees the same events if it reads the stored history from the replica that was down for a
    // while.
    let mut again = watch(&lab, &["--after", &(before - 1).to_string()])?;
    wait_for_revision(&mut again, last).await?;
    ensure!(printed_events(&again)? == seen, "{:?} is not {seen:?}", printed_events(&again)?);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_misses_nothing_when_its_replica_stops_before_the_first_event() -> Result<()> {
    let mut lab = InProcessTestCluster::start(3, 0).await?;
    let device = lab.issue("pump").await?;
    // Omit `--count`, because a new leader may rotate the ticket keys, which is an event too.
    let mut watcher = watch(&lab, &[])?;
    // The command prints nothing on startup, so use the replica's metrics to detect the watch.
    let calls = format!("http://{}/metrics", lab.cluster.layout().replicas[0].http);
    revoq_tests::until("the watch has started", TIMEOUT, || async {
        let done = revoq_tests::process::run("curl", ["-sSf", "--max-time", "60", &calls]).await?;
        Ok(done.out.contains(r#"service="revoq.v1.Credentials",method="Watch"} 1"#).then_some(()))
    })
    .await?;
    lab.cluster.stop_replica(0).await;
    let missed = changes(&lab, 1, &device).await?;
    for revision in missed {
        wait_for_revision(&mut watcher, revision).await?;
    }
    let mut counted = watch(&lab, &["--after", &(missed[0] - 1).to_string(), "--count", "1"])?;
    wait_for_revision(&mut counted, missed[0]).await?;
    ensure!(counted.wait_for_exit(TIMEOUT).await? == 0);
    lab.cluster.shutdown().await;
    Ok(())
}

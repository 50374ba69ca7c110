//! Watchers of credential events that fail over between replicas, and checks of the events that they
//! received.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_proto::v1::WatchRequest;
use revoq_proto::v1::credentials_client::CredentialsClient;
use revoq_tests::ProcessFleet;
use revoq_tests::process::OutputFollower;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time limit for the last event to reach every watcher.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The action of the event that stops the watchers. The workload itself never changes a setting.
const LAST_ACTION: &str = "setting.set";

/// Watchers that start at the same revision: one per replica, and `revoqctl watch`.
pub(crate) struct CredentialWatchers {
    after: u64,
    running: JoinSet<Result<WatchedRevisions>>,
    command: OutputFollower,
}

/// The events that one watcher received.
struct WatchedRevisions {
    who: String,
    revisions: Vec<u64>,
    streams: usize,
}

impl CredentialWatchers {
    /// Starts the watchers after the current revision.
    pub(crate) async fn start(fleet: &ProcessFleet) -> Result<CredentialWatchers> {
        let after = fleet.status(fleet.leader().await?).await?.revision;
        let mut running = JoinSet::new();
        for first in 0..fleet.replicas() {
            let mut channels = (0..fleet.replicas()).map(|n| fleet.channel(n)).collect::<Result<Vec<_>>>()?;
            channels.rotate_left(first);
            running.spawn(watch(format!("the watcher at replica {}", first + 1), channels.into(), after));
        }
        let arguments = ["watch", "--output", "json", "--timeout", "30s", "--after", &after.to_string()];
        let command = OutputFollower::start(&mut fleet.revoqctl_command(&arguments)?)?;
        Ok(CredentialWatchers { after, running, command })
    }

    /// Waits until every watcher has received revision `last`, and checks that each received the stored
    /// revisions exactly once and in order.
    ///
    /// Returns the number of events and the total number of broken streams.
    pub(crate) async fn finish(mut self, fleet: &ProcessFleet, last: u64) -> Result<(usize, usize)> {
        let expected = stored(fleet, self.after, last).await?;
        let mut broken = 0;
        let mut all = Vec::new();
        let ended = async {
            while let Some(seen) = self.running.join_next().await {
                all.push(seen??);
            }
            Ok::<_, anyhow::Error>(())
        };
        timeout(TIMEOUT, ended).await.context("a watcher did not see the last event")??;
        self.command.wait_for_line(&format!("\"revision\":{last},"), TIMEOUT).await?;
        let shown = self.command.lines_read().iter().map(|line| revision_of(line)).collect::<Result<_>>()?;
        all.push(WatchedRevisions { who: "revoqctl watch".to_owned(), revisions: shown, streams: 1 });
        for WatchedRevisions { who, revisions, streams } in all {
            let same = revisions == expected;
            ensure!(same, "{who} received\n{revisions:?}\ninstead of\n{expected:?}");
            broken += streams - 1;
        }
        Ok((expected.len(), broken))
    }
}

fn revision_of(line: &str) -> Result<u64> {
    let value: serde_json::Value = serde_json::from_str(line)?;
    value["revision"].as_u64().with_context(|| format!("no revision in {line}"))
}

/// Watches the replicas in turn, moving on when a stream breaks, until the last event.
async fn watch(who: String, channels: Arc<[Channel]>, after: u64) -> Result<WatchedRevisions> {
    let mut seen = WatchedRevisions { who, revisions: Vec::new(), streams: 0 };
    for channel in channels.iter().cycle() {
        let revision = seen.revisions.last().copied().unwrap_or(after);
        let opened = CredentialsClient::new(channel.clone()).watch(WatchRequest { revision }).await;
        if let Ok(events) = opened {
            let mut events = events.into_inner();
            seen.streams += 1;
            while let Ok(Some(event)) = events.message().await {
                seen.revisions.push(event.revision);
                if event.action == LAST_ACTION {
                    return Ok(seen);
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    bail!("there are no replicas")
}

/// Returns the stored revisions, which must be the same on every replica.
async fn stored(fleet: &ProcessFleet, after: u64, last: u64) -> Result<Vec<u64>> {
    let mut lists = Vec::new();
    for n in 0..fleet.replicas() {
        let mut client = CredentialsClient::new(fleet.channel(n)?);
        let mut events = client.watch(WatchRequest { revision: after }).await?.into_inner();
        let mut revisions = Vec::new();
        let read = async {
            while revisions.last() != Some(&last) {
                revisions.push(events.message().await?.context("the event stream ended early")?.revision);
            }
            Ok::<_, anyhow::Error>(())
        };
        timeout(TIMEOUT, read).await.context("the last event is not stored")??;
        lists.push(revisions);
    }
    ensure!(lists.iter().all(|list| *list == lists[0]), "the replicas' events differ: {lists:?}");
    ensure!(lists[0].is_sorted_by(|a, b| a < b), "{:?}", lists[0]);
    Ok(lists.swap_remove(0))
}

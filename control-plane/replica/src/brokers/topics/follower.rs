//! Merges the messages from all broker nodes into one rate-limited stream for a follower.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{StreamExt, unfold};
use revoq_proto::v1::follow_update::{Nodes, Update};
use revoq_proto::v1::{FollowUpdate, PeerTapped};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::Status;

use crate::fence::{Fencing, may_serve};

/// The maximum number of messages shown to a follower per second. It is told how many were skipped.
const MESSAGES_MAX: usize = 100; // limit: inspection
/// The maximum payload bytes shown per second. The first message of each second is exempt.
const BYTES_MAX: usize = 256 * 1024; // limit: inspection
/// The maximum number of queued updates.
const UPDATES_MAX: usize = 256;
const SECOND: Duration = Duration::from_secs(1);
/// A broker node that is silent for this long is reported as missing.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between refreshes of the broker node list.
const NODE_REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The state of one follower's stream.
pub(crate) struct MessageFollower {
    updates: mpsc::Sender<Result<FollowUpdate, Status>>,
    begun: Instant,
    /// The broker nodes that may have clients, with name and time first seen. `None` until the first refresh.
    nodes: Option<BTreeMap<u64, (String, Instant)>>,
    /// When each node last sent anything.
    last_seen: HashMap<u64, Instant>,
    /// The names of the missing nodes, as last reported.
    reported_missing: Option<Vec<String>>,
    /// The number of messages shown in the current second.
    shown: usize,
    /// The payload bytes shown in the current second.
    shown_bytes: usize,
    left_out: u64,
}

impl MessageFollower {
    pub(crate) fn new() -> (MessageFollower, mpsc::Receiver<Result<FollowUpdate, Status>>) {
        let (updates, receiver) = mpsc::channel(UPDATES_MAX);
        let follower = MessageFollower {
            updates,
            begun: Instant::now(),
            nodes: None,
            last_seen: HashMap::new(),
            reported_missing: None,
            shown: 0,
            shown_bytes: 0,
            left_out: 0,
        };
        (follower, receiver)
    }

    /// Runs until the receiver is dropped or `check` fails. `check` runs before each batch and every second.
    pub(crate) async fn run(
        mut self,
        fencing: Arc<Fencing>,
        mut tapped: mpsc::Receiver<PeerTapped>,
        check: impl Fn() -> Result<(), Status> + Send,
    ) {
        let mut seconds = interval(SECOND);
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let refreshes = unfold(Duration::ZERO, |pause| {
            let fencing = &fencing;
            async move {
                sleep(pause).await;
                Some((serving(fencing).await, NODE_REFRESH_INTERVAL))
            }
        });
        let mut refreshes = std::pin::pin!(refreshes);
        let status = loop {
            let checked = tokio::select! {
                Some(tapped) = tapped.recv() => check().map(|()| self.handle_batch(Instant::now(), tapped)),
                Some(serving) = refreshes.next() => {
                    self.update_nodes(Instant::now(), serving);
                    Ok(())
                }
                _ = seconds.tick() => check().map(|()| self.begin_second(Instant::now())),
                () = self.updates.closed() => return,
            };
            if let Err(status) = checked {
                break status;
            }
        };
        // Close the tap first, because the send may block.
        drop(tapped);
        let _ = self.updates.send(Err(status)).await;
    }

    fn handle_batch(&mut self, now: Instant, PeerTapped { node, tapped }: PeerTapped) {
        let tapped = tapped.unwrap_or_default();
        self.last_seen.insert(node, now);
        if self.reported_missing.is_none() {
            self.report_missing(now);
        }
        self.left_out += tapped.left_out;
        for message in tapped.messages {
            let bytes = self.shown_bytes + message.payload.len();
            let has_room = self.shown < MESSAGES_MAX && (self.shown == 0 || bytes <= BYTES_MAX);
            if has_room && self.try_send(Update::Message(message)) {
                self.shown += 1;
                self.shown_bytes = bytes;
            } else {
                self.left_out += 1;
            }
        }
    }

    fn begin_second(&mut self, now: Instant) {
        self.shown = 0;
        self.shown_bytes = 0;
        if self.left_out > 0 && self.try_send(Update::LeftOut(self.left_out)) {
            self.left_out = 0;
        }
        self.report_missing(now);
    }

    fn update_nodes(&mut self, now: Instant, serving: Vec<(u64, String)>) {
        let before = self.nodes.take().unwrap_or_default();
        let since = |node| before.get(&node).map_or(now, |(_, since)| *since);
        self.nodes = Some(serving.into_iter().map(|(node, name)| (node, (name, since(node)))).collect());
        self.report_missing(now);
    }

    /// Reports the missing nodes if they have changed. The first report waits until every node has responded
    /// or timed out.
    fn report_missing(&mut self, now: Instant) {
        let Some(nodes) = &self.nodes else { return };
        let is_complete = nodes.keys().all(|node| self.last_seen.contains_key(node));
        if self.reported_missing.is_none() && !is_complete && now - self.begun < SILENCE_TIMEOUT {
            return;
        }
        let is_silent = |(node, (_, since)): &(&u64, &(String, Instant))| {
            now - *self.last_seen.get(node).unwrap_or(since) >= SILENCE_TIMEOUT
        };
        let missing: Vec<_> = nodes.iter().filter(is_silent).map(|(_, (name, _))| name.clone()).collect();
        if self.reported_missing.as_ref() != Some(&missing)
            && self.try_send(Update::Nodes(Nodes { missing: missing.clone() }))
        {
            self.reported_missing = Some(missing);
        }
    }

    /// Queues an update. Returns `false` if the queue is full or closed.
    fn try_send(&self, update: Update) -> bool {
        self.updates.try_send(Ok(FollowUpdate { update: Some(update) })).is_ok()
    }
}

/// The broker nodes that may have clients.
async fn serving(fencing: &Fencing) -> Vec<(u64, String)> {
    let nodes = fencing.broker_status().await.into_iter();
    nodes.filter(may_serve).map(|node| (node.node, node.name)).collect()
}

#[cfg(test)]
mod tests {
    use revoq_proto::v1::FollowedMessage;
    use revoq_proto::v1::broker_message::Tapped;

    use super::*;

    fn tapped(node: u64, messages: usize) -> PeerTapped {
        let messages = vec![FollowedMessage::default(); messages];
        PeerTapped { node, tapped: Some(Tapped { tap: 1, messages, left_out: 0 }) }
    }

    fn received(updates: &mut mpsc::Receiver<Result<FollowUpdate, Status>>) -> Vec<String> {
        let next = || updates.try_recv().ok();
        let text =
            |update: Result<FollowUpdate, Status>| match update.expect("no error").update.expect("an update")
            {
                Update::Message(_) => "message".to_owned(),
                Update::LeftOut(count) => format!("{count} left out"),
                Update::Nodes(nodes) => format!("missing: {}", nodes.missing.join(" ")),
            };
        std::iter::from_fn(next).map(text).collect()
    }

    fn two() -> Vec<(u64, String)> {
        vec![(1, "one".to_owned()), (2, "two".to_owned())]
    }

    #[test]
    fn missing_nodes_are_reported_after_the_timeout_and_on_every_change() {
        let (mut follower, mut updates) = MessageFollower::new();
        let now = follower.begun;
        follower.handle_batch(now, tapped(1, 0));
        follower.update_nodes(now, two());
        assert!(received(&mut updates).is_empty(), "the other node may still respond");
        follower.handle_batch(now, tapped(2, 0));
        assert_eq!(received(&mut updates), ["missing: "]);
        let later = now + SILENCE_TIMEOUT;
        follower.handle_batch(later, tapped(1, 0));
        follower.begin_second(later);
        assert_eq!(received(&mut updates), ["missing: two"]);
        follower.begin_second(later);
        assert!(received(&mut updates).is_empty(), "an unchanged list is not resent");
        follower.update_nodes(later, vec![(1, "one".to_owned()), (3, "new".to_owned())]);
        assert_eq!(received(&mut updates), ["missing: "], "a new node gets the full timeout");
    }

    #[test]
    fn the_rate_limit_applies_to_all_nodes_together() {
        let (mut follower, mut updates) = MessageFollower::new();
        let now = follower.begun;
        for node in 0..3 {
            follower.handle_batch(now, tapped(node, MESSAGES_MAX / 2 + 1));
        }
        assert_eq!(received(&mut updates).len(), MESSAGES_MAX);
        follower.begin_second(now);
        follower.handle_batch(now, tapped(1, 1));
        assert_eq!(
            received(&mut updates),
            [format!("{} left out", MESSAGES_MAX / 2 + 3), "message".to_owned()]
        );
    }
}

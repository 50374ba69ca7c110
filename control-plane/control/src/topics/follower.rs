//! Somebody who follows messages: what comes from all broker nodes, made into what a person can read.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{StreamExt, unfold};
use revoq_proto::v1::PeerTapped;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tonic::Status;

use super::{ClientMessage, Update};
use crate::plane::Plane;

/// Messages that are shown in a second, ...
const MESSAGES_MAX: usize = 100;
/// ... and bytes of their payloads. One is always shown.
const BYTES_MAX: usize = 256 * 1024;
/// Updates that wait to be taken.
const UPDATES_MAX: usize = 256;
const SECOND: Duration = Duration::from_secs(1);
/// A broker node that says nothing for so long is not followed.
const SILENT: Duration = Duration::from_secs(3);
/// Between two looks at which broker nodes there are.
const LOOKS: Duration = Duration::from_secs(3);

/// See the module.
pub(crate) struct Follower {
    updates: mpsc::Sender<Result<Update, Status>>,
    begun: Instant,
    /// Broker nodes that may have clients, since when they are known to. `None`: nobody has said yet.
    nodes: Option<BTreeMap<u64, (String, Instant)>>,
    /// When each of them last sent anything.
    heard: HashMap<u64, Instant>,
    /// The names of missing nodes, as they were told.
    told: Option<Vec<String>>,
    /// In this second: messages that are shown, ...
    shown: usize,
    /// ... and their bytes.
    shown_bytes: usize,
    left_out: u64,
}

impl Follower {
    pub(crate) fn new() -> (Follower, mpsc::Receiver<Result<Update, Status>>) {
        let (updates, receiver) = mpsc::channel(UPDATES_MAX);
        let follower = Follower {
            updates,
            begun: Instant::now(),
            nodes: None,
            heard: HashMap::new(),
            told: None,
            shown: 0,
            shown_bytes: 0,
            left_out: 0,
        };
        (follower, receiver)
    }

    /// Runs until the receiver is dropped, or `check` fails. It is called before each batch and every second.
    pub(crate) async fn run(
        mut self,
        plane: Arc<Plane>,
        mut tapped: mpsc::Receiver<PeerTapped>,
        check: impl Fn() -> Result<(), Status> + Send,
    ) {
        let mut seconds = interval(SECOND);
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let looks = unfold(Duration::ZERO, |pause| {
            let plane = &plane;
            async move {
                sleep(pause).await;
                Some((serving(plane).await, LOOKS))
            }
        });
        let mut looks = std::pin::pin!(looks);
        let status = loop {
            let checked = tokio::select! {
                Some(tapped) = tapped.recv() => check().map(|()| self.take(Instant::now(), tapped)),
                Some(serving) = looks.next() => {
                    self.look(Instant::now(), serving);
                    Ok(())
                }
                _ = seconds.tick() => check().map(|()| self.begin_second(Instant::now())),
                () = self.updates.closed() => return,
            };
            if let Err(status) = checked {
                break status;
            }
        };
        // Nothing more is copied, even if nobody receives this.
        drop(tapped);
        let _ = self.updates.send(Err(status)).await;
    }

    fn take(&mut self, now: Instant, PeerTapped { node, tapped }: PeerTapped) {
        let tapped = tapped.unwrap_or_default();
        self.heard.insert(node, now);
        if self.told.is_none() {
            self.tell_missing(now);
        }
        self.left_out += tapped.left_out;
        for message in tapped.messages {
            let bytes = self.shown_bytes + message.payload.len();
            let has_room = self.shown < MESSAGES_MAX && (self.shown == 0 || bytes <= BYTES_MAX);
            if has_room && self.tell(Update::Message(ClientMessage::from(message))) {
                (self.shown, self.shown_bytes) = (self.shown + 1, bytes);
            } else {
                self.left_out += 1;
            }
        }
    }

    fn begin_second(&mut self, now: Instant) {
        (self.shown, self.shown_bytes) = (0, 0);
        if self.left_out > 0 && self.tell(Update::LeftOut(self.left_out)) {
            self.left_out = 0;
        }
        self.tell_missing(now);
    }

    fn look(&mut self, now: Instant, serving: Vec<(u64, String)>) {
        let before = self.nodes.take().unwrap_or_default();
        let since = |node| before.get(&node).map_or(now, |(_, since)| *since);
        self.nodes = Some(serving.into_iter().map(|(node, name)| (node, (name, since(node)))).collect());
        self.tell_missing(now);
    }

    /// Says which nodes are missing, if that is news. The first time it waits until all have been heard, or had time enough.
    fn tell_missing(&mut self, now: Instant) {
        let Some(nodes) = &self.nodes else { return };
        let is_complete = nodes.keys().all(|node| self.heard.contains_key(node));
        if self.told.is_none() && !is_complete && now - self.begun < SILENT {
            return;
        }
        let is_silent = |(node, (_, since)): &(&u64, &(String, Instant))| {
            now - *self.heard.get(node).unwrap_or(since) >= SILENT
        };
        let missing: Vec<_> = nodes.iter().filter(is_silent).map(|(_, (name, _))| name.clone()).collect();
        if self.told.as_ref() != Some(&missing) && self.tell(Update::Missing(missing.clone())) {
            self.told = Some(missing);
        }
    }

    /// False: too much waits already.
    fn tell(&self, update: Update) -> bool {
        self.updates.try_send(Ok(update)).is_ok()
    }
}

/// The broker nodes that may have clients.
async fn serving(plane: &Plane) -> Vec<(u64, String)> {
    let nodes = plane.broker_status().await.into_iter();
    let serves = nodes.filter(|node| !matches!(node.status.as_str(), "fenced" | "gone"));
    serves.map(|node| (node.row.id.0, node.row.name.to_string())).collect()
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

    fn told(updates: &mut mpsc::Receiver<Result<Update, Status>>) -> Vec<String> {
        let next = || updates.try_recv().ok();
        let text = |update: Result<Update, Status>| match update.expect("no error") {
            Update::Message(_) => "message".to_owned(),
            Update::LeftOut(count) => format!("{count} left out"),
            Update::Missing(names) => format!("missing: {}", names.join(" ")),
        };
        std::iter::from_fn(next).map(text).collect()
    }

    fn two() -> Vec<(u64, String)> {
        vec![(1, "one".to_owned()), (2, "two".to_owned())]
    }

    #[test]
    fn missing_nodes_are_named_when_they_had_time_and_whenever_that_changes() {
        let (mut follower, mut updates) = Follower::new();
        let now = follower.begun;
        follower.take(now, tapped(1, 0));
        follower.look(now, two());
        assert!(told(&mut updates).is_empty(), "the other one may still answer");
        follower.take(now, tapped(2, 0));
        assert_eq!(told(&mut updates), ["missing: "]);
        let later = now + SILENT;
        follower.take(later, tapped(1, 0));
        follower.begin_second(later);
        assert_eq!(told(&mut updates), ["missing: two"]);
        follower.begin_second(later);
        assert!(told(&mut updates).is_empty(), "that is no news");
        follower.look(later, vec![(1, "one".to_owned()), (3, "new".to_owned())]);
        assert_eq!(told(&mut updates), ["missing: "], "the new one has time too");
    }

    #[test]
    fn a_flood_from_all_nodes_together_is_cut() {
        let (mut follower, mut updates) = Follower::new();
        let now = follower.begun;
        for node in 0..3 {
            follower.take(now, tapped(node, MESSAGES_MAX / 2 + 1));
        }
        assert_eq!(told(&mut updates).len(), MESSAGES_MAX);
        follower.begin_second(now);
        follower.take(now, tapped(1, 1));
        assert_eq!(told(&mut updates), [format!("{} left out", MESSAGES_MAX / 2 + 3), "message".to_owned()]);
    }
}

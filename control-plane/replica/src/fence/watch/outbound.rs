//! The outbound side of a broker's watch stream.
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Stream, unfold};
use revoq_credentials::Change;
use revoq_proto::v1::control_message::{Events, Grant, Message, Progress};
use revoq_proto::v1::{ControlMessage, leader_message};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::DropGuard;
use tonic::Status;

use super::context::WatchContext;
use super::history::EpochChange;
use super::source::{ChangeRowReadResult, read_next};
use super::watcher::{BrokerWatcher, SnapshotInProgress};
use crate::counts::{LimitKind, ResyncReason};
use crate::state::feed::FeedEvent;

/// The delay before revisions without events are reported, which keeps the broker's resume point current.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// How long a removed node has to acknowledge its removal before its stream is closed.
const REMOVED_LINGER: Duration = Duration::from_secs(2);

/// The initial state of a stream.
#[derive(Debug)]
pub(crate) struct WatchStart {
    pub(crate) watcher: Arc<BrokerWatcher>,
    /// The broker's revision, or 0 if it has no view.
    pub revision: u64,
    pub(crate) change: EpochChange,
}

/// Returns the stream of messages to one broker. `guard` notifies the inbound side when it is dropped.
pub(crate) fn outbound(
    context: Arc<WatchContext>,
    opening: oneshot::Receiver<Result<WatchStart, Status>>,
    guard: DropGuard,
) -> impl Stream<Item = Result<ControlMessage, Status>> {
    let begin = WatchStreamStage::Opening { context, opening, guard };
    unfold(begin, |stage| async move {
        let mut outbound = match stage {
            WatchStreamStage::Opening { context, opening, guard } => match opening.await {
                Ok(Ok(opening)) => Box::new(OutboundWatchStream::open(context, opening, guard)),
                Ok(Err(status)) => return Some((Err(status), WatchStreamStage::Ended)),
                Err(_) => return None,
            },
            WatchStreamStage::Running(outbound) => outbound,
            WatchStreamStage::Ended => return None,
        };
        match outbound.next().await {
            Ok(message) => Some((Ok(message), WatchStreamStage::Running(outbound))),
            Err(status) => Some((Err(status), WatchStreamStage::Ended)),
        }
    })
}

enum WatchStreamStage {
    Opening {
        context: Arc<WatchContext>,
        opening: oneshot::Receiver<Result<WatchStart, Status>>,
        guard: DropGuard,
    },
    Running(Box<OutboundWatchStream>),
    Ended,
}

struct OutboundWatchStream {
    context: Arc<WatchContext>,
    watcher: Arc<BrokerWatcher>,
    applied: watch::Receiver<u64>,
    /// Every event up to this revision has been sent.
    cursor: u64,
    /// The last revision reported to the broker, in an event, a snapshot or a progress frame.
    reported: u64,
    /// When to send a progress frame, if `cursor` is ahead of `reported`.
    progress_due: Option<Instant>,
    /// Fires at `progress_due`, or at the deadline of a removed node.
    timer: Pin<Box<Sleep>>,
    wants_snapshot: Option<ResyncReason>,
    /// A grant whose progress frame has been sent.
    granted: Option<leader_message::Grant>,
    /// The revision that removed this node, and the deadline for closing the stream.
    removed: Option<(u64, Instant)>,
    _guard: DropGuard,
}

impl OutboundWatchStream {
    fn open(context: Arc<WatchContext>, opening: WatchStart, guard: DropGuard) -> OutboundWatchStream {
        let revision = opening.revision;
        OutboundWatchStream {
            applied: context.feed.applied(),
            watcher: opening.watcher,
            cursor: revision,
            reported: revision,
            progress_due: None,
            timer: Box::pin(sleep_until(Instant::now())),
            wants_snapshot: match revision {
                0 => Some(ResyncReason::New),
                _ => (opening.change != EpochChange::None).then_some(ResyncReason::Foreign),
            },
            granted: None,
            removed: None,
            context,
            _guard: guard,
        }
    }

    async fn next(&mut self) -> Result<ControlMessage, Status> {
        self.watcher.record_polled();
        loop {
            if let Some(reason) = self.watcher.reason() {
                return Err(reason);
            }
            self.context.admit(&self.watcher.features)?;
            if let Some(why) = self.wants_snapshot {
                self.begin_snapshot(why).await?;
            }
            // Mark as seen before reading, so that a concurrent change wakes this task again.
            self.applied.mark_unchanged();
            if let Some(message) = self.ready()? {
                self.watcher.taken();
                let clock = &self.context.clock;
                let time_ms = clock.local().now().0;
                let cluster_time_ms = clock.verified().unwrap_or_default().0;
                return Ok(ControlMessage { message: Some(message), time_ms, cluster_time_ms });
            }
            if self.wants_snapshot.is_none() {
                self.wait().await;
            }
        }
    }

    /// Sleeps until there may be something to send.
    async fn wait(&mut self) {
        let behind = self.reported < self.cursor;
        self.progress_due =
            behind.then(|| self.progress_due.unwrap_or_else(|| Instant::now() + PROGRESS_DELAY));
        // The acknowledgement of a removed node does not wake this task, so poll for it.
        let removed = self.removed.map(|(_, end)| end.min(Instant::now() + PROGRESS_DELAY));
        let due = self.progress_due.into_iter().chain(removed).min();
        // Reset the timer only if the deadline changed, because that costs more than the rest of the wait.
        if let Some(due) = due.filter(|due| *due != self.timer.deadline()) {
            self.timer.as_mut().reset(due);
        }
        tokio::select! {
            _ = self.applied.changed() => {}
            () = self.watcher.wake.notified() => {}
            () = self.timer.as_mut(), if due.is_some() => {}
        }
    }

    async fn begin_snapshot(&mut self, why: ResyncReason) -> Result<(), Status> {
        let waits = self.context.snapshots.available_permits() == 0;
        self.context.counts.limit(LimitKind::Snapshots, usize::from(waits));
        let permit = tokio::select! {
            permit = Arc::clone(&self.context.snapshots).acquire_owned() => permit,
            // The caller picks up the close reason next.
            () = self.watcher.closed.cancelled() => return Ok(()),
        };
        let permit = permit.map_err(|_| Status::unavailable("this replica is shutting down"))?;
        let mut snapshot = self.context.stored.snapshot().map_err(Status::from)?;
        // A new node has no sessions, and one from another epoch drops all that rely on a lookup.
        if matches!(why, ResyncReason::Compacted | ResyncReason::Oversized) {
            snapshot.find_missed_deletions(self.cursor).map_err(Status::from)?;
        }
        self.context.counts.snapshot(why);
        self.wants_snapshot = None;
        self.watcher.send_snapshot(SnapshotInProgress { snapshot, _permit: permit });
        Ok(())
    }

    /// Returns the next message that can be sent now.
    fn ready(&mut self) -> Result<Option<Message>, Status> {
        if let Some(message) = self.next_chunk()? {
            return Ok(Some(message));
        }
        // Closing discards a snapshot in progress, so nothing that depends on it may follow.
        if let Some(reason) = self.watcher.reason() {
            return Err(reason);
        }
        if let Some(message) = self.next_grant() {
            return Ok(Some(message));
        }
        if let Some(query) = self.watcher.next_query() {
            return Ok(Some(Message::Sessions(query)));
        }
        if let Some(message) = self.next_events()? {
            return Ok(Some(message));
        }
        // Taps come after events, because events cut sessions.
        if let Some(request) = self.watcher.next_tap() {
            return Ok(Some(request));
        }
        self.end_if_removed();
        Ok(self.progress_is_due().then(|| self.progress()))
    }

    fn next_chunk(&mut self) -> Result<Option<Message>, Status> {
        let mut held = self.watcher.sending();
        let Some(sending) = held.as_mut() else { return Ok(None) };
        if let Some(events) = sending.snapshot.next_missed_deletions(self.cursor) {
            return Ok(Some(Message::Events(events)));
        }
        let stored = Arc::clone(&self.context.stored);
        let chunk = sending.snapshot.next_chunk(&mut |sealed| stored.open(sealed)).map_err(Status::from)?;
        // The last chunk releases the permit, however long the broker takes to read it.
        if chunk.as_ref().is_none_or(|chunk| chunk.last) {
            self.cursor = sending.snapshot.revision();
            self.reported = self.cursor;
            *held = None;
        }
        Ok(chunk.map(Message::Snapshot))
    }

    /// Returns a grant whose events have all been sent, preceded by a progress frame if necessary. The
    /// acknowledgement of that frame shows a leader that the broker is alive.
    fn next_grant(&mut self) -> Option<Message> {
        if self.granted.is_none() {
            self.granted = self.watcher.next_grant(self.cursor);
            if self.granted.is_some() && self.reported < self.cursor {
                return Some(self.progress());
            }
        }
        let grant = self.granted.take()?;
        Some(Message::Grant(Grant { sequence: grant.sequence, lease_ms: grant.lease_ms }))
    }

    fn next_events(&mut self) -> Result<Option<Message>, Status> {
        loop {
            let next = read_next(&self.context.feed, self.context.stored.as_rows(), self.cursor)
                .map_err(Status::from)?;
            match next {
                ChangeRowReadResult::Events { events, cursor } => {
                    self.cursor = cursor;
                    return Ok(Some(self.events(&events)));
                }
                ChangeRowReadResult::Idle { cursor } if cursor > self.cursor => self.cursor = cursor,
                ChangeRowReadResult::Idle { .. } => return Ok(None),
                ChangeRowReadResult::Resync(why) => {
                    self.wants_snapshot = Some(why);
                    return Ok(None);
                }
            }
        }
    }

    fn events(&mut self, events: &[Arc<FeedEvent>]) -> Message {
        for event in events {
            self.reported = event.revision;
            let me = self.watcher.node;
            let named = |change: &Change| matches!(change, Change::NodeRemoved(node) if *node == me);
            if event.nodes && event.event.changes.iter().any(named) {
                self.removed = Some((event.revision, Instant::now() + REMOVED_LINGER));
            }
        }
        Message::Events(Events { events: events.iter().filter_map(|event| event.wire.clone()).collect() })
    }

    fn progress_is_due(&self) -> bool {
        self.reported < self.cursor
            && (self.progress_due.is_some_and(|due| due <= Instant::now())
                || self.context.liaison.is_leader_new())
    }

    fn progress(&mut self) -> Message {
        self.reported = self.cursor;
        self.progress_due = None;
        Message::Progress(Progress { revision: self.cursor })
    }

    fn end_if_removed(&self) {
        if let Some((revision, end)) = self.removed
            && (self.watcher.acknowledged() >= revision || Instant::now() >= end)
        {
            self.watcher.close(Status::permission_denied("this node was removed from the cluster"));
        }
    }
}

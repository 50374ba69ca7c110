//! The event stream for administrators: `revoqctl watch`.
use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::stream::{Stream, unfold};
use revoq_credentials::Event;
use tokio::sync::watch;
use tonic::Status;

use super::context::AppliedState;
use super::source::{ChangeRowReadResult, read_next};
use crate::counts::ResyncReason;
use crate::state::feed::{EventFeed, FeedEvent};

struct EventStreamReader {
    feed: Arc<EventFeed>,
    stored: Arc<dyn AppliedState>,
    applied: watch::Receiver<u64>,
    cursor: u64,
    ready: VecDeque<Arc<FeedEvent>>,
}

/// Streams the events after a revision indefinitely. Ends with `OUT_OF_RANGE` if some are unavailable.
pub fn events(
    feed: Arc<EventFeed>,
    stored: Arc<dyn AppliedState>,
    after: u64,
) -> impl Stream<Item = Result<Arc<Event>, Status>> {
    let applied = feed.applied();
    let reader = EventStreamReader { feed, stored, applied, cursor: after, ready: VecDeque::new() };
    unfold(Some(reader), |reader| async move {
        let mut reader = reader?;
        match reader.next().await {
            Ok(event) => Some((Ok(event), Some(reader))),
            Err(status) => Some((Err(status), None)),
        }
    })
}

impl EventStreamReader {
    async fn next(&mut self) -> Result<Arc<Event>, Status> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(Arc::clone(&event.event));
            }
            self.applied.mark_unchanged();
            match read_next(&self.feed, self.stored.as_rows(), self.cursor).map_err(Status::from)? {
                ChangeRowReadResult::Events { events, cursor } => {
                    self.ready = events.into();
                    self.cursor = cursor;
                }
                ChangeRowReadResult::Idle { cursor } if cursor > self.cursor => self.cursor = cursor,
                ChangeRowReadResult::Idle { .. } => {
                    if self.applied.changed().await.is_err() {
                        return Err(Status::unavailable("this replica is shutting down"));
                    }
                }
                ChangeRowReadResult::Resync(why) => return Err(self.gone(why)),
            }
        }
    }

    fn gone(&self, why: ResyncReason) -> Status {
        let what = match why {
            ResyncReason::Oversized => "the next event is too large to show",
            ResyncReason::New | ResyncReason::Compacted | ResyncReason::Foreign => {
                "later events have been compacted"
            }
        };
        let cursor = self.cursor;
        Status::out_of_range(format!("revision {cursor}: {what}; restart from the current revision"))
    }
}

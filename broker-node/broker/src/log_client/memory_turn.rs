//! A connection's turn to read a page from the log while the node is short of memory.

use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use revoq_overload::Share;
use revoq_session::Session;
use tokio::time::{Instant, Interval, interval_at};
use tokio_util::task::AbortOnDropHandle;

use super::SessionClaim;
use super::read_ahead::{PageReservation, STALL_TIMEOUT};

/// The end of a shortage wakes no connection, so each checks for it at this interval.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Cycles through draining, waiting and reading. A client must take its earlier messages before it competes for
/// memory, so one that has stalled delays only itself.
#[derive(Default)]
pub(crate) struct MemoryTurn(Option<Box<TurnPhase>>);

enum TurnPhase {
    /// The session still holds messages, possibly those of its last turn.
    Draining {
        since: Instant,
        recheck: Interval,
        unwritten: usize,
        _reservation: Option<PageReservation>,
    },
    /// In a task of its own: a connection that stops polling must not block the others.
    Waiting(AbortOnDropHandle<PageReservation>),
    Reading(PageReservation),
}

impl TurnPhase {
    fn draining(reservation: Option<PageReservation>) -> Box<TurnPhase> {
        let since = Instant::now();
        let recheck = interval_at(since + RECHECK_INTERVAL, RECHECK_INTERVAL);
        Box::new(TurnPhase::Draining { since, recheck, unwritten: 0, _reservation: reservation })
    }
}

impl MemoryTurn {
    /// Whether the turn must be polled even if no page is wanted.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Returns `true` once, when a page of `wanted` bytes may be read.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        claim: &SessionClaim,
        session: &Session,
        wanted: Option<usize>,
    ) -> bool {
        let budget = &claim.log_client().read_ahead;
        loop {
            self.0 = match self.0.as_deref_mut() {
                None if wanted.is_some() => Some(TurnPhase::draining(None)),
                None | Some(TurnPhase::Reading(_)) => return false,
                Some(TurnPhase::Draining { since, recheck, unwritten, .. }) => {
                    let before = std::mem::replace(unwritten, session.unwritten_bytes());
                    let held = session.queue_memory() + *unwritten;
                    if held > 0 && budget.is_short() && since.elapsed() < STALL_TIMEOUT {
                        if *unwritten != before {
                            // The write that follows may drain the session, and at QoS 0 nothing else wakes the task.
                            cx.waker().wake_by_ref();
                        }
                        while recheck.poll_tick(cx).is_ready() {}
                        return false;
                    }
                    wanted.map(|size| {
                        let task =
                            tokio::spawn(budget.clone().reserve(Share::of(claim.tenant()), size, held));
                        Box::new(TurnPhase::Waiting(AbortOnDropHandle::new(task)))
                    })
                }
                Some(TurnPhase::Waiting(_)) if wanted.is_none() => None,
                Some(TurnPhase::Waiting(task)) => {
                    let Poll::Ready(reserved) = task.poll_unpin(cx) else { return false };
                    // An error means that the runtime is shutting down.
                    self.0 = reserved.ok().map(|reservation| Box::new(TurnPhase::Reading(reservation)));
                    return self.is_active();
                }
            };
        }
    }

    /// Records that a read has ended. Returns whether memory was reserved for it.
    pub(crate) fn finish_read(&mut self) -> bool {
        let reading = self.0.take_if(|phase| matches!(**phase, TurnPhase::Reading(_)));
        let Some(TurnPhase::Reading(mut reservation)) = reading.map(|phase| *phase) else { return false };
        reservation.finish_read();
        self.0 = Some(TurnPhase::draining(Some(reservation)));
        true
    }
}

//! The async runtime for QUIC.

use std::future::{Future, poll_fn};
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use futures_util::FutureExt;
use prometheus_client::metrics::counter::Counter;
use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio::time::{Sleep, sleep_until};

use super::counting_socket::CountingSocket;
use crate::scheduler::{Owner, Scheduler};
use crate::transport::tls::rejection;

/// The datagrams that a QUIC listener reads ahead of its connections. The kernel must hold or drop further ones.
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024; // limit: connections
/// The backlog at which the listener begins to check whether the connections have caught up.
const BACKLOG_CHECK_BYTES: usize = BACKLOG_BYTES_MAX / 4;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The runtime of one endpoint. The endpoint's task runs on tokio, so that it keeps reading for all tenants. Each
/// connection's task runs on the scheduler, and inherits the owner and the context of its handshake.
#[derive(Debug)]
pub(super) struct QuicRuntime {
    scheduler: Arc<Scheduler>,
    /// The endpoint's task is spawned first.
    has_endpoint: AtomicBool,
    backlog: Backlog,
}

#[derive(Clone, Debug, Default)]
struct Backlog {
    /// The bytes that the endpoint has read, and that its connections may not have handled.
    bytes: Arc<AtomicUsize>,
    /// The times that reading paused at [`BACKLOG_BYTES_MAX`].
    times_full: Counter,
}

/// Completes when the connections have handled the first `bytes` of the backlog.
struct BacklogCheck {
    bytes: usize,
    caught_up: oneshot::Receiver<()>,
}

/// A timer that waits behind its tenant's live work.
///
/// Most timers of an idle connection send something: a keep-alive, or a probe because an acknowledgement is late. On a
/// node that is behind, all acknowledgements are late, and the probes would multiply its load.
#[derive(Debug)]
struct DeferredTimer {
    scheduler: Arc<Scheduler>,
    sleep: Pin<Box<Sleep>>,
    /// Created by the first poll. Only the connection's task polls its timer.
    waker: Option<Waker>,
}

impl QuicRuntime {
    pub(super) fn new(scheduler: Arc<Scheduler>, backlog_full: Counter) -> QuicRuntime {
        let backlog = Backlog { bytes: Arc::default(), times_full: backlog_full };
        QuicRuntime { scheduler, has_endpoint: AtomicBool::new(false), backlog }
    }
}

impl quinn::Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let sleep = Box::pin(sleep_until(at.into()));
        Box::pin(DeferredTimer { scheduler: self.scheduler.clone(), sleep, waker: None })
    }

    fn spawn(&self, task: Task) {
        if self.has_endpoint.swap(true, Ordering::Relaxed) {
            self.scheduler.spawn(Owner::current(), rejection::inherit(task));
        } else {
            tokio::spawn(unconstrained(drive_endpoint(task, self.scheduler.clone(), self.backlog.clone())));
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = TokioRuntime.wrap_udp_socket(socket)?;
        Ok(Arc::new(CountingSocket { socket, received_bytes: self.backlog.bytes.clone() }))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

impl AsyncTimer for DeferredTimer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.sleep.as_mut().reset(at.into());
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let DeferredTimer { scheduler, sleep, waker } = &mut *self;
        let waker = waker.get_or_insert_with(|| scheduler.deferring(cx.waker()));
        sleep.poll_unpin(&mut Context::from_waker(waker))
    }
}

/// Polls an endpoint, except while its backlog is full. quinn itself does not limit the datagrams that wait for a
/// connection's task.
async fn drive_endpoint(mut endpoint: Task, scheduler: Arc<Scheduler>, backlog: Backlog) {
    let mut check = None;
    poll_fn(|cx| {
        let bytes = backlog.bytes.load(Ordering::Relaxed);
        if bytes >= BACKLOG_CHECK_BYTES {
            let pending =
                check.get_or_insert_with(|| BacklogCheck { bytes, caught_up: scheduler.catch_up() });
            if pending.caught_up.poll_unpin(cx).is_ready() {
                backlog.bytes.fetch_sub(pending.bytes, Ordering::Relaxed);
                check = None;
            } else if bytes >= BACKLOG_BYTES_MAX {
                backlog.times_full.inc();
                return Poll::Pending;
            }
        }
        endpoint.as_mut().poll(cx)
    })
    .await;
}

#[cfg(test)]
mod tests {
    use revoq_overload::Share;

    use super::*;

    #[tokio::test]
    async fn reading_pauses_at_a_full_backlog_until_the_connections_have_run() {
        let scheduler = Scheduler::new();
        let backlog = Backlog::default();
        let read = backlog.bytes.clone();
        let flooded = poll_fn(move |_| {
            read.fetch_add(BACKLOG_CHECK_BYTES, Ordering::Relaxed);
            Poll::Pending
        });
        let mut endpoint = Box::pin(drive_endpoint(Box::pin(flooded), scheduler.clone(), backlog.clone()));
        scheduler.spawn(Owner::default(), async {});
        (0..5).for_each(|_| assert!(endpoint.as_mut().now_or_never().is_none()));
        assert_eq!((backlog.bytes.load(Ordering::Relaxed), backlog.times_full.get()), (BACKLOG_BYTES_MAX, 1));
        let _ = scheduler.catch_up().await;
        assert!(endpoint.as_mut().now_or_never().is_none());
        assert_eq!(backlog.times_full.get(), 1);
    }

    #[tokio::test]
    async fn timers_that_expire_together_wait_behind_live_work() {
        const TIMERS: usize = 8_000;
        let scheduler = Scheduler::new();
        let runtime = QuicRuntime::new(scheduler.clone(), Counter::default());
        let owner = Owner::default();
        let (sender, mut fired) = tokio::sync::mpsc::unbounded_channel();
        tokio::time::pause();
        let due = quinn::Runtime::now(&runtime) + std::time::Duration::from_hours(1);
        for _ in 0..TIMERS {
            let mut timer = quinn::Runtime::new_timer(&runtime, due);
            let sender = sender.clone();
            scheduler.spawn(owner.clone(), async move {
                poll_fn(|cx| timer.as_mut().poll(cx)).await;
                let _ = sender.send("timer");
            });
        }
        let _ = scheduler.catch_up().await;
        owner.identify(Share::of("fleet"));
        assert_eq!(fired.recv().await, Some("timer"));
        let before = fired.len();
        scheduler.spawn(owner, async move { _ = sender.send("live") });
        let mut timers = 0;
        while fired.recv().await == Some("timer") {
            timers += 1;
        }
        assert!(
            timers - before <= 1 && timers < TIMERS / 2,
            "{timers} timers ran first, {before} of them earlier"
        );
    }
}

//! The async runtime for QUIC.

use std::future::{Future, poll_fn};
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use futures_util::task::AtomicWaker;
use prometheus_client::metrics::counter::Counter;
use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};
use tokio::task::unconstrained;

use super::counting_socket::CountingSocket;
use super::timers::ExpiredTimers;
use crate::overload;
use crate::transport::tls::rejection;

/// How often an endpoint is polled in a row. Each poll reads for about 50 µs.
const POLLS_PER_TURN: usize = 256;
/// The datagrams that a QUIC listener reads ahead while the node is behind. The kernel must hold or drop further ones.
const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024; // limit: connections

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The tokio runtime of one endpoint, except that the endpoint's task gets longer turns, that timers wait while the
/// node is behind, and that each connection's task inherits the context of its handshake.
#[derive(Debug)]
pub(super) struct QuicRuntime {
    /// The endpoint's task is spawned first.
    has_endpoint: AtomicBool,
    backlog: Backlog,
    timers: Arc<ExpiredTimers>,
}

#[derive(Clone, Debug, Default)]
struct Backlog {
    /// The bytes that the endpoint has read since the node was last not behind.
    bytes: Arc<AtomicUsize>,
    /// The turns that ended at [`BACKLOG_BYTES_MAX`].
    times_full: Counter,
}

impl QuicRuntime {
    /// Must be called within a tokio runtime.
    pub(super) fn new(backlog_full: Counter) -> QuicRuntime {
        let backlog = Backlog { bytes: Arc::default(), times_full: backlog_full };
        QuicRuntime { has_endpoint: AtomicBool::new(false), backlog, timers: ExpiredTimers::new() }
    }
}

impl quinn::Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        self.timers.timer(at)
    }

    fn spawn(&self, task: Task) {
        if self.has_endpoint.swap(true, Ordering::Relaxed) {
            rejection::spawn(task);
        } else {
            tokio::spawn(unconstrained(drive_endpoint(task, self.backlog.clone())));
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

/// Polls an endpoint until its socket is empty, or the turn reaches [`POLLS_PER_TURN`] or [`BACKLOG_BYTES_MAX`].
///
/// By itself, quinn yields after one read. Between two rounds of handshakes or wakeups, it would then read far fewer datagrams than
/// arrive, and the kernel would drop those of connected clients too. Every lost acknowledgement then causes
/// retransmissions, which keep the node behind.
async fn drive_endpoint(mut endpoint: Task, backlog: Backlog) {
    let wakeup = Arc::<RecordedWakeup>::default();
    let waker = Waker::from(wakeup.clone());
    let turn = |cx: &mut Context<'_>| {
        wakeup.task.register(cx.waker());
        if !overload::is_behind() {
            backlog.bytes.store(0, Ordering::Relaxed);
        }
        for _ in 0..POLLS_PER_TURN {
            wakeup.is_woken.store(false, Ordering::Relaxed);
            if endpoint.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            if !wakeup.is_woken.load(Ordering::Relaxed) {
                break;
            }
            if backlog.bytes.load(Ordering::Relaxed) > BACKLOG_BYTES_MAX {
                backlog.times_full.inc();
                break;
            }
        }
        Poll::Pending
    };
    poll_fn(turn).await;
}

/// Wakes a task, and records that it did.
#[derive(Default)]
struct RecordedWakeup {
    task: AtomicWaker,
    is_woken: AtomicBool,
}

impl Wake for RecordedWakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use quinn::Runtime as _;

    use super::*;

    #[tokio::test]
    async fn a_busy_endpoint_gets_longer_turns_than_a_connection_but_still_yields() {
        let runtime = QuicRuntime::new(Counter::default());
        let polls = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        for index in 0..2 {
            let polls = polls.clone();
            runtime.spawn(Box::pin(poll_fn(move |cx| {
                polls[index].fetch_add(1, Ordering::Relaxed);
                cx.waker().wake_by_ref();
                Poll::Pending
            })));
        }
        let counts = tokio::spawn(async move { polls.each_ref().map(|count| count.load(Ordering::Relaxed)) });
        assert_eq!(counts.await.expect("no panic"), [POLLS_PER_TURN, 1]);
    }

    #[tokio::test]
    async fn a_turn_ends_once_the_backlog_is_full() {
        let backlog = Backlog::default();
        let read = backlog.bytes.clone();
        let flooded = poll_fn(move |cx| {
            read.fetch_add(BACKLOG_BYTES_MAX / 4, Ordering::Relaxed);
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        assert!(
            futures_util::FutureExt::now_or_never(drive_endpoint(Box::pin(flooded), backlog.clone()))
                .is_none()
        );
        assert_eq!(backlog.bytes.load(Ordering::Relaxed), BACKLOG_BYTES_MAX / 4 * 5);
        assert_eq!(backlog.times_full.get(), 1);
    }
}

//! Driver: makes new connections wait for their turns, as [`AdmissionControl`] decides.

mod report;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use revoq_overload::{AdmissionControl, Bottleneck, Decision, Handshake, Request, Share, Step, Ticket};
use tokio::sync::{Notify, oneshot};

use crate::clock;
use crate::scheduler::{self, Owner, Scheduler};
pub(crate) use report::report;

/// The response to a waiting connection. Only a request has a permit.
type Turn = Result<Option<Permit>, Bottleneck>;
type Control = AdmissionControl<oneshot::Sender<Turn>>;

/// The admission control of this node.
pub(crate) struct LoadShedder {
    state: Mutex<ShedderState>,
    /// Notified when a round is due.
    due: Notify,
    scheduler: Arc<Scheduler>,
    /// A copy of [`AdmissionControl::gathers_until`], which needs no lock.
    gathers_until: AtomicU64,
    /// Indexed by [`Bottleneck`].
    shed: [Counter; 4],
}

struct ShedderState {
    control: Control,
    /// Whether a task runs the rounds.
    is_running: bool,
}

/// Counts a connection as waiting for the server, until it is dropped.
pub(crate) struct Permit {
    shedder: Arc<LoadShedder>,
    request: Request,
    since: u64,
    is_complete: bool,
}

/// Counts a handshake as waiting for its client, until it is dropped.
pub(crate) struct StartedHandshake<'a> {
    shedder: &'a Arc<LoadShedder>,
    handshake: Handshake,
    has_responded: bool,
}

/// Counts a password as waiting for its hash, until it is dropped.
pub(crate) struct WaitingHash<'a>(&'a Arc<LoadShedder>);

/// A place in a queue, which is given up on drop.
struct QueuePlace<'a> {
    shedder: &'a Arc<LoadShedder>,
    ticket: Ticket,
}

impl LoadShedder {
    pub(crate) fn new(scheduler: Arc<Scheduler>, lookups_max: usize, shed: [Counter; 4]) -> Arc<LoadShedder> {
        let state = ShedderState {
            control: AdmissionControl::new(scheduler.threads(), lookups_max, rand::random()),
            is_running: false,
        };
        Arc::new(LoadShedder {
            state: Mutex::new(state),
            due: Notify::new(),
            scheduler,
            gathers_until: AtomicU64::new(0),
            shed,
        })
    }

    /// Waits until the connection may take a step, or is shed.
    pub(crate) async fn turn(self: &Arc<Self>, step: Step, share: Share) -> Turn {
        let queued = self.update(|control, now| {
            (!control.try_enter(now, step)).then(|| {
                let (sender, receiver) = oneshot::channel();
                (QueuePlace { shedder: self, ticket: control.enqueue(now, step, share, sender) }, receiver)
            })
        });
        let Some((_place, receiver)) = queued else {
            return Ok(if let Step::Request(request) = step { Some(self.permit(request)) } else { None });
        };
        // The sender is dropped only when the runtime shuts down.
        receiver.await.unwrap_or(Err(Bottleneck::Cpu))
    }

    /// Records that the node responds to a `ClientHello` that arrived at the boot time `since`.
    pub(crate) fn begin_handshake<'a>(self: &'a Arc<Self>, since: u64) -> StartedHandshake<'a> {
        let handshake = self.state.lock().control.begin_handshake(clock::now().boot, since);
        StartedHandshake { shedder: self, handshake, has_responded: false }
    }

    /// Records that a client left between CONNECT and CONNACK.
    pub(crate) fn record_departure(&self) {
        self.state.lock().control.record_departure(clock::now().boot);
    }

    /// See [`AdmissionControl::count_hash`].
    pub(crate) fn count_hash<'a>(self: &'a Arc<Self>) -> WaitingHash<'a> {
        self.state.lock().control.count_hash(true);
        WaitingHash(self)
    }

    /// See [`AdmissionControl::set_log_share`].
    pub(crate) fn set_log_share(self: &Arc<Self>, share: usize) {
        self.update(|control, _| control.set_log_share(share));
    }

    /// Whether the requests of connecting clients should wait briefly for each other.
    pub(crate) fn is_gathering(&self) -> bool {
        clock::now().boot < self.gathers_until.load(Ordering::Relaxed)
    }

    /// Returns the counter of connections that were refused, or left, while they waited for this resource.
    pub(crate) fn shed(&self, bottleneck: Bottleneck) -> &Counter {
        &self.shed[bottleneck as usize]
    }

    /// Records whether the credentials of a client from this network were rejected.
    pub(crate) fn record_verdict(&self, network: IpAddr, is_rejected: bool) {
        self.state.lock().control.record_verdict(clock::now().boot, network, is_rejected);
    }

    /// The number of connections that wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().control.waiting()
    }

    fn permit(self: &Arc<Self>, request: Request) -> Permit {
        Permit { shedder: self.clone(), request, since: clock::now().boot, is_complete: false }
    }

    /// Changes the state, and schedules the round that this may have made due.
    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut Control, u64) -> T) -> T {
        let mut state = self.state.lock();
        let now = clock::now().boot;
        let result = change(&mut state.control, now);
        self.gathers_until.store(state.control.gathers_until(), Ordering::Relaxed);
        if let Some(due) = state.control.next_timeout(now) {
            let was_running = std::mem::replace(&mut state.is_running, true);
            drop(state);
            if !was_running {
                self.scheduler.spawn(Owner::default(), self.clone().admit());
            } else if due <= now {
                self.due.notify_one();
            }
        }
        result
    }

    /// Runs until no connection waits. It shares a lane with the handshakes, so each round follows those of the previous one.
    async fn admit(self: Arc<Self>) {
        loop {
            match self.run_round() {
                None => return,
                Some(0) => scheduler::requeue().await,
                Some(wait_ms) => {
                    _ = tokio::time::timeout(Duration::from_millis(wait_ms), self.due.notified()).await;
                }
            }
        }
    }

    /// Returns the milliseconds until the next round.
    fn run_round(self: &Arc<Self>) -> Option<u64> {
        let mut state = self.state.lock();
        let now = clock::now().boot;
        state.control.begin_round();
        let decisions: Vec<_> = std::iter::from_fn(|| state.control.poll(now)).collect();
        let due = state.control.next_timeout(now);
        state.is_running = due.is_some();
        // A permit that cannot be delivered takes the lock when it is dropped.
        drop(state);
        for (sender, decision) in decisions {
            let _ = sender.send(match decision {
                Decision::Start => Ok(None),
                Decision::Request(request) => Ok(Some(self.permit(request))),
                Decision::Shed(bottleneck) => {
                    self.shed(bottleneck).inc();
                    Err(bottleneck)
                }
            });
        }
        due.map(|due| due - now)
    }
}

impl Permit {
    /// Records that the server has done the work.
    pub(crate) fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shedder.update(|control, now| {
            control.end_request(now, self.request, self.is_complete.then(|| now.saturating_sub(self.since)));
        });
    }
}

impl StartedHandshake<'_> {
    /// Records whether the client has responded, validly or not.
    pub(crate) fn end(mut self, has_responded: bool) {
        self.has_responded = has_responded;
    }
}

impl Drop for StartedHandshake<'_> {
    fn drop(&mut self) {
        self.shedder.update(|control, now| control.end_handshake(now, self.handshake, self.has_responded));
    }
}

impl Drop for WaitingHash<'_> {
    fn drop(&mut self) {
        self.0.update(|control, _| control.count_hash(false));
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        if let Some(bottleneck) = self.shedder.update(|control, now| control.leave(now, self.ticket)) {
            self.shedder.shed(bottleneck).inc();
        }
    }
}

/// Describes why a connection was shed, for its client and the operator.
pub(crate) fn describe(bottleneck: Bottleneck) -> &'static str {
    match bottleneck {
        Bottleneck::Cpu => "overloaded: too many clients are waiting for this node's CPU",
        Bottleneck::Credentials => "overloaded: too many clients are waiting for credential checks",
        Bottleneck::MessageLog => "overloaded: too many clients are waiting for the message log",
        Bottleneck::Network => "overloaded: the handshakes of too many clients are timing out",
    }
}

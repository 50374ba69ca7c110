//! A connection's gate. Once it is shut, no packet passes in either direction.

use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Waker;

use futures_util::task::AtomicWaker;
use prometheus_client::metrics::counter::Counter;
use revoq_mqtt::ReasonCode;

/// Why a gate was shut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub(crate) enum DisconnectCause {
    /// The credential, its device, authority or tenant was suspended, revoked or deleted. Reason code 0x98.
    Denied = 1,
    /// The certificate or token expired. Reason code 0x87.
    Expired = 2,
    /// Client certificates became required, and this client has none. Reason code 0x87.
    CertificateRequired = 3,
    /// An administrator disconnected the session. Reason code 0x98.
    AdminDisconnect = 4,
    /// The node's lease and grace period expired, the node was removed from the cluster, or the message log
    /// considered it failed. Reason code 0x9C, if enabled.
    Lapsed = 5,
    /// Another connection claimed the client identifier. Reason code 0x8E.
    TakenOver = 6,
    /// The client did not keep up with its messages. Reason code 0x97.
    TooSlow = 7,
    /// The node is shutting down. Reason code 0x8B if enabled, or 0x9C with `server_reference`.
    Draining = 8,
    /// Anonymous clients are no longer allowed, and this client has no credential. Reason code 0x87.
    CredentialRequired = 9,
    /// A policy denies the connection, or an action of the client. Reason code 0x87.
    Policy = 10,
    /// A topic map change affects the client's subscriptions. Reason code 0x98.
    TopicMap = 11,
    /// An administrator drained the node or rebalanced sessions. Reason code 0x9C, if enabled.
    Moved = 12,
    /// The message log was replaced by one that does not have the current state of the client's session, or a
    /// recovery may have lost the client's credential. Reason code 0x9C, if enabled.
    LogReplaced = 13,
    /// The node ran out of memory for unfinished packets, topic aliases and wills, and this client held the most.
    /// Reason code 0x97.
    MemoryLimit = 14,
}

impl DisconnectCause {
    pub(crate) const ALL: [DisconnectCause; 14] = [
        DisconnectCause::Denied,
        DisconnectCause::Expired,
        DisconnectCause::CertificateRequired,
        DisconnectCause::AdminDisconnect,
        DisconnectCause::Lapsed,
        DisconnectCause::TakenOver,
        DisconnectCause::TooSlow,
        DisconnectCause::Draining,
        DisconnectCause::CredentialRequired,
        DisconnectCause::Policy,
        DisconnectCause::TopicMap,
        DisconnectCause::Moved,
        DisconnectCause::LogReplaced,
        DisconnectCause::MemoryLimit,
    ];

    /// Returns the index in [`DisconnectCause::ALL`].
    pub(crate) fn index(self) -> usize {
        self as usize - 1
    }

    /// Returns the reason code for DISCONNECT (MQTT 5.0 section 3.14.2.1).
    pub(crate) fn reason_code(self) -> ReasonCode {
        match self {
            DisconnectCause::Denied | DisconnectCause::AdminDisconnect | DisconnectCause::TopicMap => {
                ReasonCode::AdministrativeAction
            }
            DisconnectCause::Expired
            | DisconnectCause::CertificateRequired
            | DisconnectCause::CredentialRequired
            | DisconnectCause::Policy => ReasonCode::NotAuthorized,
            DisconnectCause::Lapsed | DisconnectCause::Moved | DisconnectCause::LogReplaced => {
                ReasonCode::UseAnotherServer
            }
            DisconnectCause::TakenOver => ReasonCode::SessionTakenOver,
            DisconnectCause::TooSlow | DisconnectCause::MemoryLimit => ReasonCode::QuotaExceeded,
            DisconnectCause::Draining => ReasonCode::ServerShuttingDown,
        }
    }

    /// Returns whether the client's will is dropped, given the setting `will_on_cut`.
    pub(crate) fn drops_will(self, will_on_cut: bool) -> bool {
        match self {
            DisconnectCause::Denied => true,
            DisconnectCause::Expired
            | DisconnectCause::CertificateRequired
            | DisconnectCause::CredentialRequired
            | DisconnectCause::Lapsed => !will_on_cut,
            _ => false,
        }
    }

    /// Returns the name used in logs and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            DisconnectCause::Denied => "denied",
            DisconnectCause::Expired => "expired",
            DisconnectCause::CertificateRequired => "certificate_required",
            DisconnectCause::AdminDisconnect => "ordered",
            DisconnectCause::Lapsed => "lapsed",
            DisconnectCause::TakenOver => "taken_over",
            DisconnectCause::TooSlow => "too_slow",
            DisconnectCause::Draining => "draining",
            DisconnectCause::CredentialRequired => "credential_required",
            DisconnectCause::Policy => "policy",
            DisconnectCause::TopicMap => "topic_map",
            DisconnectCause::Moved => "moved",
            DisconnectCause::LogReplaced => "log_replaced",
            DisconnectCause::MemoryLimit => "memory_limit",
        }
    }
}

/// Counts the live sessions whose gate was shut, by cause.
#[derive(Clone)]
pub(crate) struct DisconnectCounters([Counter; DisconnectCause::ALL.len()]);

impl DisconnectCounters {
    /// Creates the counters. `counter` returns the counter for the name of a cause.
    pub(crate) fn new(counter: impl Fn(&'static str) -> Counter) -> DisconnectCounters {
        DisconnectCounters(DisconnectCause::ALL.map(|why| counter(why.name())))
    }

    pub(crate) fn of(&self, why: DisconnectCause) -> &Counter {
        &self.0[why.index()]
    }
}

/// An atomic state that never returns from shut to open, and the waker of the connection's task.
#[derive(Debug, Default)]
pub(crate) struct ConnectionGate {
    /// Zero while open, and otherwise a [`DisconnectCause`].
    state: AtomicU8,
    waker: AtomicWaker,
}

impl ConnectionGate {
    /// Shuts the gate, and returns whether it was open. The task is not woken, because a sweep shuts all
    /// gates before it wakes any task.
    ///
    /// After a takeover, the client's final packets are still processed. If the client's credential becomes
    /// invalid in the meantime, the new cause replaces the takeover as the gate's cause, and the packets are
    /// discarded.
    pub(crate) fn shut(&self, why: DisconnectCause) -> bool {
        let replace =
            |state| self.state.compare_exchange(state, why as u8, Ordering::SeqCst, Ordering::SeqCst).is_ok();
        let was_open = replace(0);
        if !was_open && why.drops_will(false) {
            replace(DisconnectCause::TakenOver as u8);
        }
        was_open
    }

    /// Returns why the gate was shut, or `None` while it is open.
    #[inline]
    pub(crate) fn shut_by(&self) -> Option<DisconnectCause> {
        let state = self.state.load(Ordering::SeqCst);
        if state == 0 {
            return None;
        }
        DisconnectCause::ALL.into_iter().find(|why| *why as u8 == state)
    }

    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.state.load(Ordering::SeqCst) == 0
    }

    /// Registers the waker of the connection's task. Call this before checking the gate, or a wakeup can be
    /// missed.
    #[inline]
    pub(crate) fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// Removes the waker, which would keep the memory of a task that has ended.
    pub(crate) fn unregister(&self) {
        self.waker.take();
    }

    /// Wakes the connection's task.
    #[inline]
    pub(crate) fn wake(&self) {
        self.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn the_first_cause_is_preserved() {
        let gate = ConnectionGate::default();
        assert!(gate.is_open() && gate.shut_by().is_none());
        assert!(gate.shut(DisconnectCause::Denied));
        assert!(!gate.shut(DisconnectCause::Draining));
        assert_eq!(gate.shut_by(), Some(DisconnectCause::Denied));
    }

    #[test]
    fn a_denial_after_a_takeover_replaces_the_cause() {
        for (why, expected) in [
            (DisconnectCause::Denied, DisconnectCause::Denied),
            (DisconnectCause::TooSlow, DisconnectCause::TakenOver),
        ] {
            let gate = ConnectionGate::default();
            assert!(gate.shut(DisconnectCause::TakenOver));
            assert!(!gate.shut(why), "the gate was already shut");
            assert_eq!(gate.shut_by(), Some(expected));
        }
    }

    #[test]
    fn every_cause_round_trips() {
        for why in DisconnectCause::ALL {
            let gate = ConnectionGate::default();
            assert!(gate.shut(why));
            assert_eq!(gate.shut_by(), Some(why));
        }
    }

    #[test]
    fn shutting_does_not_wake_the_task() {
        let gate = ConnectionGate::default();
        let count = Arc::new(WakeCounter::default());
        gate.register(&count.clone().into());
        gate.shut(DisconnectCause::AdminDisconnect);
        assert_eq!(count.0.load(Ordering::SeqCst), 0);
        gate.wake();
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn exactly_one_thread_shuts_the_gate() {
        let gate = ConnectionGate::default();
        let won = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    won.fetch_add(usize::from(gate.shut(DisconnectCause::Denied)), Ordering::SeqCst)
                });
            }
        });
        assert_eq!(won.load(Ordering::SeqCst), 1);
    }
}

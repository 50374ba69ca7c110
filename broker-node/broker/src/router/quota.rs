//! Enforces a tenant's quotas on messages and bytes per second, by making its publishers take turns.
//!
//! The tenant's [`RateQuota`] is charged what its [usage](super::TenantUsage) counts on this node, for
//! [expensive matching](TenantStats::matching_charge), and what the other nodes report over the mesh. It outlasts connections.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::settings::table::{QUOTA_BYTE_RATE, QUOTA_MESSAGE_RATE};
use revoq_credentials::{TenantName, View};
use revoq_overload::{QUOTA_TICK_MS, RateQuota, Rates, Traffic, TurnsTaken};
use revoq_session::{MonotonicMillis, PublishTurns};
use tokio::sync::Notify;
use tokio::time::MissedTickBehavior;

use super::{NodeMessageRouter, TenantRouter, TenantStats};
use crate::clock;
use crate::mesh::{Mesh, TrafficReport};

/// How often the tickets of publishers that have left are removed, in milliseconds.
const PURGE_INTERVAL_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct TenantQuota {
    /// Whether `state` is present. This is all that a tenant without a quota reads.
    is_set: AtomicBool,
    state: Mutex<Option<Box<QuotaState>>>,
}

struct QuotaState {
    bucket: RateQuota,
    /// At most one ticket for each connection or API request, oldest first.
    waiting: VecDeque<Weak<Ticket>>,
    /// The part of this node's traffic that the bucket has been charged.
    charged: Traffic,
    /// The part of this node's traffic that the other nodes have been sent.
    reported: Traffic,
    ticked_at: u64,
}

/// A publisher's place in the queue.
struct Ticket {
    is_served: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

/// The turns of one publisher.
pub(crate) struct PublisherTurns {
    router: Arc<TenantRouter>,
    ticket: Arc<Ticket>,
    /// Whether the ticket has been queued since the publisher's last turn.
    is_queued: bool,
    taken: TurnsTaken,
}

impl TenantRouter {
    #[inline]
    pub(crate) fn has_quota(&self) -> bool {
        self.quota.is_set.load(Ordering::Relaxed)
    }

    /// Applies the tenant's quotas in `view`, and returns whether it has any. A change starts a full bucket.
    pub(super) fn follow_quota(&self, tenant: &TenantName, view: &View) -> bool {
        let messages = view.limit(&QUOTA_MESSAGE_RATE, tenant);
        let rates = Rates { messages, bytes: view.limit(&QUOTA_BYTE_RATE, tenant) };
        let is_set = rates != Rates::default() && view.tenant(tenant).is_some();
        let now = clock::now().boot;
        let mut state = self.quota.state.lock();
        self.quota.is_set.store(is_set, Ordering::Relaxed);
        if !is_set {
            if let Some(mut old) = state.take() {
                old.serve(u64::MAX);
            }
        } else if let Some(state) = state.as_mut() {
            if state.bucket.rates() != rates {
                state.bucket = RateQuota::new(now, rates);
            }
        } else {
            *state = Some(Box::new(QuotaState::new(now, rates, total(&self.stats))));
        }
        is_set
    }

    /// Charges the traffic of another node.
    pub(super) fn handle_report(&self, report: &TrafficReport) {
        if let Some(state) = self.quota.state.lock().as_mut() {
            let now = clock::now().boot;
            state.bucket.charge(now, report.traffic);
            state.bucket.hold(now, report.debt_ms.into());
        }
    }

    /// Serves waiting publishers, and returns the report for the other nodes, if there is anything to report.
    fn tick_quota(&self, now: u64) -> Option<TrafficReport> {
        let mut state = self.quota.state.lock();
        let state = state.as_mut()?;
        state.charge(now, &self.stats);
        let before = std::mem::replace(&mut state.ticked_at, now);
        if now / PURGE_INTERVAL_MS != before / PURGE_INTERVAL_MS {
            state.waiting.retain(|ticket| ticket.strong_count() > 0);
            state.waiting.shrink_to(2 * state.waiting.len());
        }
        let mut debt_ms = 0;
        if !state.waiting.is_empty() {
            TenantStats::add(&self.stats.throttled_ms, now.saturating_sub(before));
            debt_ms = u16::try_from(state.bucket.debt_ms(now)).unwrap_or(u16::MAX);
        }
        let served = state.bucket.tick(now, state.waiting.len() as u64);
        state.serve(served);
        let traffic = advance(&mut state.reported, state.charged);
        (traffic.messages > 0 || debt_ms > 0).then(|| TrafficReport {
            tenant: self.name().clone(),
            traffic,
            debt_ms,
        })
    }

    /// Waits until the tenant's quota allows one more message.
    pub(crate) async fn until_turn(self: &Arc<Self>) {
        if !self.has_quota() {
            return;
        }
        let served = Arc::new(Notify::new());
        let notifier = served.clone();
        let mut turns = PublisherTurns::new(self.clone(), move || notifier.notify_one());
        if !turns.take(clock::tick(clock::now())) {
            served.notified().await;
        }
    }
}

impl QuotaState {
    fn new(now: u64, rates: Rates, total: Traffic) -> QuotaState {
        let bucket = RateQuota::new(now, rates);
        QuotaState { bucket, waiting: VecDeque::new(), charged: total, reported: total, ticked_at: now }
    }

    /// Charges this node's traffic since the last call.
    fn charge(&mut self, now: u64, stats: &TenantStats) {
        let traffic = advance(&mut self.charged, total(stats));
        if traffic != Traffic::default() {
            self.bucket.charge(now, traffic);
        }
    }

    /// Gives a turn to each of the first `count` publishers.
    fn serve(&mut self, count: u64) {
        let tickets = std::iter::from_fn(|| self.waiting.pop_front()).filter_map(|ticket| ticket.upgrade());
        for ticket in tickets.take(usize::try_from(count).unwrap_or(usize::MAX)) {
            ticket.is_served.store(true, Ordering::SeqCst);
            (ticket.wake)();
        }
    }
}

fn total(stats: &TenantStats) -> Traffic {
    let usage = stats.usage();
    let messages = usage.messages_in + usage.messages_out + stats.matching_charge();
    Traffic { messages, bytes: usage.bytes_in + usage.bytes_out }
}

/// Moves `mark` to `total`, and returns the difference.
fn advance(mark: &mut Traffic, total: Traffic) -> Traffic {
    let before = std::mem::replace(mark, total);
    Traffic { messages: total.messages - before.messages, bytes: total.bytes - before.bytes }
}

impl PublisherTurns {
    /// `wake` is called when the publisher has waited for a turn and gets it.
    pub(crate) fn new(router: Arc<TenantRouter>, wake: impl Fn() + Send + Sync + 'static) -> PublisherTurns {
        let ticket = Arc::new(Ticket { is_served: AtomicBool::new(false), wake: Box::new(wake) });
        PublisherTurns { router, ticket, is_queued: false, taken: TurnsTaken::default() }
    }
}

impl PublishTurns for PublisherTurns {
    fn take(&mut self, now: MonotonicMillis) -> bool {
        if self.is_queued {
            self.is_queued = !self.ticket.is_served.swap(false, Ordering::SeqCst);
        } else if let Some(state) = self.router.quota.state.lock().as_mut() {
            state.charge(now.0, &self.router.stats);
            self.is_queued = !state.bucket.try_take(&mut self.taken);
            if self.is_queued {
                state.waiting.push_back(Arc::downgrade(&self.ticket));
            }
        }
        !self.is_queued
    }

    fn is_waiting(&self) -> bool {
        self.is_queued && !self.ticket.is_served.load(Ordering::SeqCst)
    }
}

impl fmt::Debug for PublisherTurns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublisherTurns").field("is_queued", &self.is_queued).finish_non_exhaustive()
    }
}

/// Ticks the quotas and reports their traffic, until the node stops. Sleeps while no tenant has a quota.
pub(crate) async fn run(router: Arc<NodeMessageRouter>, mesh: Arc<Mesh>) {
    let mut limited = router.limited.subscribe();
    let mut ticks = tokio::time::interval(Duration::from_millis(QUOTA_TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while limited.wait_for(|tenants| !tenants.is_empty()).await.is_ok() {
        ticks.tick().await;
        let now = clock::now().boot;
        let reports: Vec<_> = limited.borrow().iter().filter_map(|tenant| tenant.tick_quota(now)).collect();
        mesh.report_traffic(&reports);
    }
}

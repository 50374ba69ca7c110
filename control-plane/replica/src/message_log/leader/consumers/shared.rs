//! The state that all webhooks and bridges share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_bridge::Report;
use revoq_message_log::webhook::WebhookId;
use revoq_message_log::{Effect, Position};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep;

use super::large_requests::LargeRequests;

/// How long progress is collected for one command. A new leader sends the unreported messages again.
const REPORT_DELAY: Duration = Duration::from_millis(25);
/// The maximum number of batches that are read and encoded at once. Each uses a thread.
const READS_MAX: usize = 2;

pub(crate) struct Consumers {
    /// Signals new messages, by queue number.
    queues: Mutex<BTreeMap<Position, watch::Sender<()>>>,
    unreported: Mutex<BTreeMap<WebhookId, Report>>,
    progressed: Notify,
    pub(super) reads: Semaphore,
    pub(super) large_requests: LargeRequests,
}

impl Consumers {
    pub(crate) fn new() -> Arc<Consumers> {
        Arc::new(Consumers {
            queues: Mutex::default(),
            unreported: Mutex::default(),
            progressed: Notify::new(),
            reads: Semaphore::new(READS_MAX),
            large_requests: LargeRequests::new(),
        })
    }

    /// Wakes the senders for which an entry has queued messages.
    pub(crate) fn handle_effects(&self, effects: &[Effect]) {
        let queues = self.queues.lock();
        let mut woken = &[][..];
        for effect in effects.iter().take_while(|_| !queues.is_empty()) {
            if let Effect::Stored { filters, .. } = effect
                && std::mem::replace(&mut woken, filters.as_slice()) != filters.as_slice()
            {
                filters.iter().filter_map(|queue| queues.get(queue)).for_each(|queue| queue.send_replace(()));
            }
        }
    }

    pub(super) fn watch(&self, queue: Position) -> watch::Receiver<()> {
        let mut queues = self.queues.lock();
        queues.retain(|_, watched| !watched.is_closed());
        queues.entry(queue).or_insert_with(|| watch::Sender::new(())).subscribe()
    }

    pub(super) fn report(&self, id: WebhookId, (progress, refusals): Report) {
        let mut unreported = self.unreported.lock();
        let report = unreported.entry(id).or_default();
        report.0 = progress;
        report.1.extend(refusals);
        self.progressed.notify_one();
    }

    pub(super) async fn next_reports(&self) -> BTreeMap<WebhookId, Report> {
        while self.unreported.lock().is_empty() {
            self.progressed.notified().await;
        }
        sleep(REPORT_DELAY).await;
        std::mem::take(&mut *self.unreported.lock())
    }
}

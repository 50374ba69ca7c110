//! Batches the page reads of persistent sessions. After an election, every connected session checks whether
//! it has missed messages.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_proto::client::ControlChannel;
use revoq_proto::v1::{PageReply, PageRequest, PagesRequest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::driver::client;
use super::reads::READ_RETRY_POLICY;

/// The maximum number of concurrent calls.
const CALLS_MAX: usize = 4;
/// The maximum number of pages per call.
const BATCH_MAX: usize = 500;

type PendingPageRead = (PageRequest, oneshot::Sender<PageReply>);

/// The queue of pending page requests.
#[derive(Clone)]
pub(super) struct PageRequestBatcher {
    pending: Arc<Mutex<VecDeque<PendingPageRead>>>,
    calls: Arc<Semaphore>,
}

impl PageRequestBatcher {
    pub(super) fn new() -> PageRequestBatcher {
        PageRequestBatcher { pending: Arc::default(), calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    /// Reads a page, batched with concurrent requests. Returns `None` if no replica responded.
    pub(super) async fn read(&self, replicas: &ControlChannel, request: PageRequest) -> Option<PageReply> {
        let (sender, mut receiver) = oneshot::channel();
        self.pending.lock().push_back((request, sender));
        tokio::select! {
            biased;
            page = &mut receiver => page.ok(),
            call = self.calls.clone().acquire_owned() => {
                // In a separate task, because other sessions need their pages even if this one ends.
                tokio::spawn(self.clone().read_all(replicas.clone(), call.ok()?));
                receiver.await.ok()
            }
        }
    }

    /// Sends batches until no request is pending.
    async fn read_all(self, replicas: ControlChannel, _call: OwnedSemaphorePermit) {
        loop {
            let batch: Vec<PendingPageRead> = {
                let mut pending = self.pending.lock();
                let count = pending.len().min(BATCH_MAX);
                pending.drain(..count).collect()
            };
            if batch.is_empty() {
                return;
            }
            let (pages, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let request = PagesRequest { pages };
            let call = |channel| {
                let request = request.clone();
                async move { client(channel).pages(request).await }
            };
            match replicas.call(READ_RETRY_POLICY, call).await {
                Ok(reply) => {
                    for (sender, page) in senders.into_iter().zip(reply.into_inner().pages) {
                        // The session may have ended.
                        let _ = sender.send(page);
                    }
                }
                Err(status) => {
                    tracing::debug!(reason = status.message(), "pages of messages could not be read");
                }
            }
        }
    }
}

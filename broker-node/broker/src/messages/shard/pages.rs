//! Batches the page reads of persistent sessions. After an election, every connected session checks whether
//! it has missed messages.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_proto::client::ControlChannel;
use revoq_proto::v1::{PageReply, PageRequest, PagesRequest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::driver::client;
use super::reading::READ;

/// The maximum number of concurrent calls.
const CALLS_MAX: usize = 4;
/// The maximum number of pages per call.
const TOGETHER_MAX: usize = 500;

type Asked = (PageRequest, oneshot::Sender<PageReply>);

/// The queue of pending page requests.
#[derive(Clone)]
pub(super) struct Pages {
    waiting: Arc<Mutex<VecDeque<Asked>>>,
    calls: Arc<Semaphore>,
}

impl Pages {
    pub(super) fn new() -> Pages {
        Pages { waiting: Arc::default(), calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    /// Reads a page, batched with concurrent requests. Returns `None` if no replica responded.
    pub(super) async fn read(&self, replicas: &ControlChannel, request: PageRequest) -> Option<PageReply> {
        let (tell, mut told) = oneshot::channel();
        self.waiting.lock().push_back((request, tell));
        tokio::select! {
            biased;
            page = &mut told => page.ok(),
            call = self.calls.clone().acquire_owned() => {
                // In a separate task, because other sessions need their pages even if this one ends.
                tokio::spawn(self.clone().read_all(replicas.clone(), call.ok()?));
                told.await.ok()
            }
        }
    }

    /// Sends batches until no request is pending.
    async fn read_all(self, replicas: ControlChannel, _call: OwnedSemaphorePermit) {
        loop {
            let asked: Vec<Asked> = {
                let mut waiting = self.waiting.lock();
                let count = waiting.len().min(TOGETHER_MAX);
                waiting.drain(..count).collect()
            };
            if asked.is_empty() {
                return;
            }
            let (pages, tells): (Vec<_>, Vec<_>) = asked.into_iter().unzip();
            let request = PagesRequest { pages };
            let call = |channel| {
                let request = request.clone();
                async move { client(channel).pages(request).await }
            };
            match replicas.call(READ, call).await {
                Ok(reply) => {
                    for (tell, page) in tells.into_iter().zip(reply.into_inner().pages) {
                        // The session may have ended.
                        let _ = tell.send(page);
                    }
                }
                Err(status) => {
                    tracing::debug!(reason = status.message(), "pages of messages could not be read");
                }
            }
        }
    }
}

//! Combines concurrent requests to the control plane into few calls.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::overload::LoadShedder;

/// How long a batch that is not full waits for the previous call, or for more connecting clients.
const GATHER_MAX: Duration = Duration::from_millis(25);

/// The limits of a [`Batcher`].
#[derive(Clone, Copy)]
pub(crate) struct BatchLimits {
    /// The maximum number of concurrent calls.
    pub(crate) calls: usize,
    /// The maximum number of requests per call.
    pub(crate) requests: usize,
    /// The maximum total size of a call's requests. A larger request is sent alone.
    pub(crate) bytes: usize,
}

/// Sends a lone request at once. Requests that arrive during a call share the next one.
///
/// A request whose caller has gone is not sent. A call always runs to its end, so no stream is reset.
pub(crate) struct Batcher<Q, R>(Arc<BatcherState<Q, R>>);

type BatchCall<Q, R> = Box<dyn Fn(Vec<Q>) -> BoxFuture<'static, Vec<R>> + Send + Sync>;

struct BatcherState<Q, R> {
    limits: BatchLimits,
    shedder: Option<Arc<LoadShedder>>,
    call: BatchCall<Q, R>,
    calls: Arc<Semaphore>,
    /// `None` while no task dispatches requests.
    pending: Mutex<Option<VecDeque<PendingRequest<Q, R>>>>,
}

struct PendingRequest<Q, R> {
    request: Q,
    bytes: usize,
    response: oneshot::Sender<R>,
}

impl<Q: Send + 'static, R: Send + 'static> Batcher<Q, R> {
    /// `call` returns the responses in request order. It may return fewer, or none if it failed. With a
    /// `shedder`, the requests are those of connecting clients, and wait for each other when it says so.
    pub(crate) fn new<F: Future<Output = Vec<R>> + Send + 'static>(
        limits: BatchLimits,
        shedder: Option<Arc<LoadShedder>>,
        call: impl Fn(Vec<Q>) -> F + Send + Sync + 'static,
    ) -> Batcher<Q, R> {
        Batcher(Arc::new(BatcherState {
            limits,
            shedder,
            call: Box::new(move |requests| call(requests).boxed()),
            calls: Arc::new(Semaphore::new(limits.calls)),
            pending: Mutex::default(),
        }))
    }

    /// Sends a request of this size. Returns `None` if its call returned no response to it.
    pub(crate) async fn request(&self, request: Q, bytes: usize) -> Option<R> {
        let (response, receiver) = oneshot::channel();
        if self.0.push(PendingRequest { request, bytes, response }) {
            tokio::spawn(self.0.clone().dispatch());
        }
        receiver.await.ok()
    }
}

impl<Q: Send + 'static, R: Send + 'static> BatcherState<Q, R> {
    /// Returns whether the caller must start the dispatching task.
    fn push(&self, request: PendingRequest<Q, R>) -> bool {
        let mut pending = self.pending.lock();
        let was_idle = pending.is_none();
        let pending = pending.get_or_insert_default();
        if pending.len() == pending.capacity() {
            // Abandoned requests must not accumulate while every call is stalled.
            pending.retain(|request| !request.response.is_closed());
            pending.reserve(pending.len());
        }
        pending.push_back(request);
        was_idle
    }

    async fn dispatch(self: Arc<Self>) {
        loop {
            let permit = self.calls.clone().acquire_owned().await;
            let Some((batch, is_full)) = self.next_batch() else { return };
            let (requests, senders): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|pending| (pending.request, pending.response)).unzip();
            let call = (self.call)(requests);
            let call = tokio::spawn(async move {
                for (sender, response) in senders.into_iter().zip(call.await) {
                    // The caller may have gone.
                    let _ = sender.send(response);
                }
                drop(permit);
            });
            if !is_full && self.shedder.as_ref().is_some_and(|shedder| shedder.is_gathering()) {
                tokio::time::sleep(GATHER_MAX).await;
            } else if !is_full {
                let _ = tokio::time::timeout(GATHER_MAX, call).await;
            }
        }
    }

    /// Returns the next batch and whether requests remain. `None` ends the dispatching task.
    fn next_batch(&self) -> Option<(Vec<PendingRequest<Q, R>>, bool)> {
        let mut state = self.pending.lock();
        let mut pending = state.take()?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(next) = pending.pop_front_if(|next| {
            batch.is_empty()
                || (batch.len() < self.limits.requests && bytes + next.bytes <= self.limits.bytes)
        }) {
            if !next.response.is_closed() {
                bytes += next.bytes;
                batch.push(next);
            }
        }
        (!batch.is_empty()).then(|| (batch, !state.insert(pending).is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const LIMITS: BatchLimits = BatchLimits { calls: 2, requests: 4, bytes: 100 };

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_calls_within_the_limits() {
        let batcher =
            Batcher::new(LIMITS, None, |batch: Vec<usize>| async move { vec![batch.len(); batch.len()] });
        let sizes = [1, 1, 1, 1, 60, 40, 1, 500];
        let batches = join_all(sizes.map(|bytes| batcher.request(bytes, bytes))).await;
        assert_eq!(batches, [4, 4, 4, 4, 2, 2, 1, 1].map(Some));
        assert_eq!(batcher.request(1, 1).await, Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_requests_are_neither_kept_nor_sent() {
        let batcher = Batcher::new(LIMITS, None, |batch: Vec<usize>| async move { vec![batch] });
        for request in 1..10_000 {
            assert!(batcher.request(request, 1).now_or_never().is_none());
        }
        assert!(batcher.0.pending.lock().as_ref().is_some_and(|pending| pending.len() < 10));
        assert_eq!(batcher.request(0, 1).await, Some(vec![0]));
    }
}

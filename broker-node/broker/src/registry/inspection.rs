//! Requests for the state that only a connection's own task can read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use revoq_proto::v1::SessionActivity;
use revoq_session::MonotonicMillis;
use tokio::sync::oneshot;

/// A connection's response.
#[derive(Clone, Debug)]
pub(crate) struct Inspection {
    pub(crate) activity: SessionActivity,
    /// See [`revoq_session::Session::unacknowledged`].
    pub(crate) unacknowledged: Option<(u32, MonotonicMillis)>,
    /// Whether the client subscribes below the levels that the request names, before topic mapping.
    pub(crate) has_filter_below: bool,
}

#[derive(Debug)]
struct InspectionRequest {
    levels: Option<Arc<str>>,
    response: oneshot::Sender<Inspection>,
}

/// The pending requests for a connection's activity. The replica limits the number of concurrent queries.
#[derive(Debug, Default)]
pub(crate) struct InspectionRequests {
    /// Lets the task check for requests without locking.
    is_pending: AtomicBool,
    waiting: Mutex<Vec<InspectionRequest>>,
}

impl InspectionRequests {
    /// Adds a request. The caller must then wake the connection's task.
    pub(crate) fn request(&self, levels: Option<Arc<str>>) -> oneshot::Receiver<Inspection> {
        let (response, receiver) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        waiting.retain(|earlier| !earlier.response.is_closed());
        waiting.push(InspectionRequest { levels, response });
        self.is_pending.store(true, Ordering::Release);
        receiver
    }

    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }

    /// Responds to every pending request.
    pub(crate) fn respond(&self, inspect: impl Fn(Option<&str>) -> Inspection) {
        let mut waiting = self.waiting.lock();
        self.is_pending.store(false, Ordering::Release);
        for request in std::mem::take(&mut *waiting) {
            // The request may have timed out.
            let _ = request.response.send(inspect(request.levels.as_deref()));
        }
    }
}

//! Tells a slow peer from a silent one. gRPC returns only complete messages, so this observes the bytes below it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::body::Frame;
use hyper::{Request, Response};
use parking_lot::Mutex;
use revoq_proto::client::with_small_frames;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower::Service;

/// A transfer has progressed with every so many bytes. Heartbeats take many minutes to add up to this.
const TRANSFER_STEP_BYTES: usize = 16 * 1024;

/// The arrival times of the bytes of one call. Clones share their state.
#[derive(Clone)]
pub(crate) struct ReceiveProgress(Arc<Mutex<Arrivals>>);

struct Arrivals {
    last_byte: Instant,
    last_step: Option<Instant>,
    bytes_since_step: usize,
}

impl Default for ReceiveProgress {
    fn default() -> ReceiveProgress {
        let arrivals = Arrivals { last_byte: Instant::now(), last_step: None, bytes_since_step: 0 };
        ReceiveProgress(Arc::new(Mutex::new(arrivals)))
    }
}

impl ReceiveProgress {
    /// Observes the responses on a channel.
    pub(crate) fn channel(&self, channel: Channel) -> ObservedChannel {
        ObservedChannel { channel, progress: self.clone(), total: None }
    }

    /// Observes a request to a server, and adds its progress to the request's extensions.
    pub(crate) fn attach(mut request: Request<Body>) -> Request<Body> {
        let progress = ReceiveProgress::default();
        request.extensions_mut().insert(progress.clone());
        request.map(|body| progress.observe(body))
    }

    /// The time since anything arrived.
    pub(crate) fn silence(&self) -> Duration {
        self.0.lock().last_byte.elapsed()
    }

    /// Resolves once nothing has arrived for `timeout`.
    pub(crate) async fn stalled(&self, timeout: Duration) {
        while self.silence() < timeout {
            sleep(timeout.saturating_sub(self.silence())).await;
        }
    }

    /// Whether bulk data has arrived within `period`. Later messages may be waiting behind it.
    pub(crate) fn is_transferring(&self, period: Duration) -> bool {
        self.0.lock().last_step.is_some_and(|step| step.elapsed() <= period)
    }

    fn observe(self, body: Body) -> Body {
        // The headers have just arrived.
        self.record(0);
        Body::new(ObservedBody { body, progress: self })
    }

    fn record(&self, bytes: usize) {
        let mut arrivals = self.0.lock();
        let now = Instant::now();
        arrivals.last_byte = now;
        arrivals.bytes_since_step += bytes;
        if arrivals.bytes_since_step >= TRANSFER_STEP_BYTES {
            arrivals.last_step = Some(now);
            arrivals.bytes_since_step = 0;
        }
    }
}

/// A channel that records the progress of its responses, and lets its peer see the progress of its requests.
pub(crate) struct ObservedChannel {
    channel: Channel,
    progress: ReceiveProgress,
    total: Option<ReceiveProgress>,
}

impl ObservedChannel {
    /// Also records the responses in `total`, which several calls share.
    pub(crate) fn adding_to(self, total: &ReceiveProgress) -> ObservedChannel {
        ObservedChannel { total: Some(total.clone()), ..self }
    }
}

impl Service<Request<Body>> for ObservedChannel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = self.channel.call(request.map(with_small_frames));
        let observers = self.total.clone().into_iter().chain([self.progress.clone()]);
        Box::pin(
            async move { Ok(response.await?.map(|body| observers.fold(body, |body, by| by.observe(body)))) },
        )
    }
}

struct ObservedBody {
    body: Body,
    progress: ReceiveProgress,
}

impl hyper::body::Body for ObservedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &next {
            self.progress.record(frame.data_ref().map_or(0, Bytes::len));
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_call_stalls_only_after_its_last_byte() {
        let progress = ReceiveProgress::default();
        let start = Instant::now();
        let trickle = async {
            for _ in 0..10 {
                sleep(SECOND).await;
                progress.record(1);
            }
        };
        tokio::join!(trickle, progress.stalled(2 * SECOND));
        assert_eq!(start.elapsed().as_secs(), 12);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_are_not_a_transfer() {
        let progress = ReceiveProgress::default();
        progress.record(TRANSFER_STEP_BYTES);
        assert!(progress.is_transferring(SECOND));
        sleep(2 * SECOND).await;
        progress.record(5);
        assert!(!progress.is_transferring(SECOND));
    }
}

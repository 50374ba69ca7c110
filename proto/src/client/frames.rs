//! Keeps the HTTP/2 frames of a large message small.
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::Frame;
use tonic::Status;
use tonic::body::Body;

/// Ordinary batches are below this size in bytes, and are sent whole.
const WHOLE_BYTES_MAX: usize = 128 * 1024;
/// HTTP/2's default frame size, in bytes.
const PIECE_BYTES: usize = 16 * 1024;

/// Splits the large messages of a body into small HTTP/2 frames.
///
/// A receiver sees only complete frames. On a slow link, it would mistake a frame of
/// [`MESSAGE_LOG_FRAME_SIZE`](super::MESSAGE_LOG_FRAME_SIZE) for silence, and close the connection.
#[must_use]
pub fn with_small_frames(body: Body) -> Body {
    Body::new(SmallFrames { body, rest: Bytes::new() })
}

struct SmallFrames {
    body: Body,
    /// The unsent part of a large message.
    rest: Bytes,
}

impl hyper::body::Body for SmallFrames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest.is_empty() {
            let next = ready!(Pin::new(&mut self.body).poll_frame(cx));
            let data = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            match data {
                Some(data) if data.len() > WHOLE_BYTES_MAX => self.rest = data.clone(),
                _ => return Poll::Ready(next),
            }
        }
        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

//! The response of an operation that streams.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt as _};

use crate::error::ApiError;

/// A stream of messages, which may end with an error.
pub struct ResponseStream<T> {
    /// For a stream of events: the revision after which it starts.
    pub after: Option<u64>,
    items: BoxStream<'static, Result<T, ApiError>>,
}

impl<T> ResponseStream<T> {
    /// Wraps a stream.
    pub fn new<E: Into<ApiError>>(
        items: impl Stream<Item = Result<T, E>> + Send + 'static,
    ) -> ResponseStream<T> {
        ResponseStream { after: None, items: items.map(|item| item.map_err(Into::into)).boxed() }
    }
}

impl<T> Stream for ResponseStream<T> {
    type Item = Result<T, ApiError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.items.poll_next_unpin(context)
    }
}

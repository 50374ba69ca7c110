//! The leader's end of `Raft.Append`.
//!
//! A stream stays open between append requests, which saves the headers, tasks and extra packets of a call per
//! request. One request is in flight at a time, so the entries that are proposed meanwhile share the next one.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use revoq_proto::v1::raft_call::Kind;
use revoq_proto::v1::{RaftCall, RaftReply};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;

use super::channels::{CallError, ReplicaChannels, TrafficClass};
use crate::config::APPEND_BYTES_MAX;

/// A stream's buffers never shrink, so the stream is closed after a request of more than this many bytes.
const REUSE_BYTES_MAX: usize = 2 * APPEND_BYTES_MAX;

/// Sends append requests to one replica, and opens a stream whenever it has none.
pub(crate) struct AppendStream {
    channels: Arc<ReplicaChannels>,
    address: String,
    target: u64,
    class: TrafficClass,
    /// Taken during a request, so that the reply to a cancelled request is never mistaken for a later one.
    idle: Option<OpenStream>,
}

struct OpenStream {
    /// Holds at most one call.
    calls: UnboundedSender<RaftCall>,
    replies: Streaming<RaftReply>,
}

impl AppendStream {
    pub(crate) fn new(
        channels: Arc<ReplicaChannels>,
        address: String,
        target: u64,
        class: TrafficClass,
    ) -> Self {
        Self { channels, address, target, class, idle: None }
    }

    /// Sends an encoded request and returns the response. It is safe to cancel.
    pub(crate) async fn send(&mut self, payload: Vec<u8>) -> Result<Bytes, CallError> {
        let is_reusable = payload.len() <= REUSE_BYTES_MAX;
        let call = self.channels.request(self.target, Kind::Append, payload);
        let mut stream = match self.idle.take().and_then(OpenStream::unless_ended) {
            Some(stream) => stream.calls.send(call).map(|()| stream).map_err(|_| ended())?,
            None => Box::pin(self.open(call)).await?,
        };
        loop {
            let RaftReply { payload } = stream.replies.message().await?.ok_or_else(ended)?;
            // An empty reply requests the commit index. The follower repeats it if this call does not suffice.
            if !payload.is_empty() {
                self.idle = is_reusable.then_some(stream);
                return Ok(payload);
            }
        }
    }

    /// Returns once the follower requests the commit index, or has no stream on which it could do so.
    pub(crate) async fn commit_requested(&mut self) {
        if let Some(stream) = &mut self.idle
            && !matches!(stream.replies.message().await, Ok(Some(_)))
        {
            self.idle = None;
        }
    }

    /// Opens a stream that begins with `first`.
    async fn open(&mut self, first: RaftCall) -> Result<OpenStream, CallError> {
        let mut client = self.channels.client(&self.address, self.class)?;
        let (calls, unsent) = unbounded_channel();
        calls.send(first).map_err(|_| ended())?;
        let replies = client.append(UnboundedReceiverStream::new(unsent)).await?.into_inner();
        Ok(OpenStream { calls, replies })
    }
}

impl OpenStream {
    /// Discards a stream that ended while it was idle, so that the next request does not fail.
    fn unless_ended(mut self) -> Option<Self> {
        while let Some(reply) = self.replies.message().now_or_never() {
            reply.ok()??;
        }
        Some(self)
    }
}

fn ended() -> CallError {
    CallError::Broken("the replica ended the stream".to_owned())
}

//! Batches the reads that many sessions make at once, when they connect or after an election.

use std::sync::Arc;
use std::time::Duration;

use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1::message_reads_client::MessageReadsClient;
use revoq_proto::v1::{self, small_read, small_reply};

use super::driver::client;
use super::reads::{READ_RETRY_POLICY, unless_stalled};
use crate::batcher::{BatchLimits, Batcher};
use crate::overload::LoadShedder;

const LIMITS: BatchLimits = BatchLimits { calls: 4, requests: 500, bytes: 256 * 1024 };
/// The single reads that follow a failed batch do the retrying.
const ONE_ROUND: Persistence = Persistence { patience: Duration::ZERO, ..READ_RETRY_POLICY };

/// The reads that wait for their call.
pub(crate) struct BatchedReads {
    pages: Batcher<v1::PageRequest, v1::PageReply>,
    small: Batcher<v1::SmallRead, v1::SmallReply>,
}

impl BatchedReads {
    pub(crate) fn new(replicas: &ControlChannel, shedder: Arc<LoadShedder>) -> BatchedReads {
        let for_pages = replicas.clone();
        let for_small = replicas.clone();
        BatchedReads {
            pages: Batcher::new(LIMITS, None, move |pages| read_pages(for_pages.clone(), pages)),
            small: Batcher::new(LIMITS, Some(shedder), move |reads| read_small(for_small.clone(), reads)),
        }
    }

    /// Returns `None` if no replica responded.
    pub(crate) async fn page(&self, request: v1::PageRequest) -> Option<v1::PageReply> {
        let bytes = request.tenant.len();
        self.pages.request(request, bytes).await
    }

    /// Returns `None` if the read needs a call of its own.
    pub(crate) async fn session(&self, request: v1::ResumeRequest) -> Option<v1::ResumeReply> {
        let bytes = request.client_id.len();
        let read = v1::SmallRead { read: Some(small_read::Read::Session(request)) };
        match self.small.request(read, bytes).await?.reply? {
            small_reply::Reply::Session(reply) => Some(reply),
            small_reply::Reply::Retained(_) => None,
        }
    }

    /// Returns `None` if the read needs a call of its own.
    pub(crate) async fn retained(&self, request: v1::RetainedRequest) -> Option<v1::RetainedReply> {
        let bytes = request.filter.len() + request.further_filters.iter().map(String::len).sum::<usize>();
        let read = v1::SmallRead { read: Some(small_read::Read::Retained(request)) };
        match self.small.request(read, bytes).await?.reply? {
            small_reply::Reply::Retained(reply) => Some(reply),
            small_reply::Reply::Session(_) => None,
        }
    }
}

pub(super) async fn read_pages(replicas: ControlChannel, pages: Vec<v1::PageRequest>) -> Vec<v1::PageReply> {
    let call = |channel| {
        let request = v1::PagesRequest { pages: pages.clone() };
        unless_stalled(channel, |channel| async move { client(channel).pages(request).await })
    };
    let reply = replicas.call(READ_RETRY_POLICY, call).await;
    reply.inspect_err(log_failure).map_or_default(|reply| reply.into_inner().pages)
}

async fn read_small(replicas: ControlChannel, reads: Vec<v1::SmallRead>) -> Vec<v1::SmallReply> {
    let call = |channel| {
        let request = v1::SmallReadsRequest { reads: reads.clone() };
        unless_stalled(channel, |channel| async move { MessageReadsClient::new(channel).read(request).await })
    };
    let reply = replicas.call(ONE_ROUND, call).await;
    reply.inspect_err(log_failure).map_or_default(|reply| reply.into_inner().replies)
}

fn log_failure(status: &tonic::Status) {
    tracing::debug!(reason = status.message(), "a batch of reads from the message log failed");
}

//! Serves the control plane's queries about the history of clients. They have their own stream, so that no
//! acknowledgement queues behind a reply.

mod census;
mod reports;
mod traffic;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use revoq_proto::v1::inquiries_client::InquiriesClient;
use revoq_proto::v1::inquiry::Query;
use revoq_proto::{GRPC_PAGE_MAX, v1};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::WatchContext;
use super::sessions::latest_refusals;
use crate::clock;

const CONCURRENT_MAX: usize = 16;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The node at the time of one query.
struct Responder {
    context: Arc<WatchContext>,
    /// Boot time.
    now: u64,
    /// Adding this to a boot time gives cluster time.
    epoch: u64,
}

/// Keeps a stream to one replica open. Never returns.
pub(super) async fn serve(context: Arc<WatchContext>, replica: Channel) {
    let turn = AtomicUsize::new(rand::random::<u8>().into());
    loop {
        if let Err(status) = serve_stream(&context, replica.clone(), &turn).await {
            tracing::debug!(reason = status.message(), "the stream for diagnostics ended");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn serve_stream(
    context: &Arc<WatchContext>,
    replica: Channel,
    turn: &AtomicUsize,
) -> Result<(), Status> {
    let (replies, outbound) = mpsc::channel(1);
    let mut client = InquiriesClient::new(replica).max_decoding_message_size(GRPC_PAGE_MAX);
    let inquiries = client.serve(ReceiverStream::new(outbound)).await?.into_inner();
    let replies = &replies;
    let respond = |v1::Inquiry { number, query }| async move {
        let now = clock::now();
        let responder =
            Responder { context: context.clone(), now: now.boot, epoch: context.epoch.cluster(now) };
        // Without a reply, the replica reports this node as missing.
        let Some(reply) = responder.reply(query, turn).await else { return Ok(()) };
        replies
            .send(v1::InquiryReply { number, ..reply })
            .await
            .map_err(|_| Status::unavailable("the stream is closed"))
    };
    inquiries.try_for_each_concurrent(CONCURRENT_MAX, respond).await
}

impl Responder {
    /// Queries that visit many clients run on another thread.
    async fn reply(self, query: Option<Query>, turn: &AtomicUsize) -> Option<v1::InquiryReply> {
        let mut reply = v1::InquiryReply::default();
        let traces = &self.context.access.history.traces;
        traces.close_abandoned(self.now);
        match query? {
            Query::Census(_) => reply.keys = self.census(turn.fetch_add(1, Ordering::Relaxed)),
            Query::Tally(keys) => reply.tallies = spawn_blocking(move || self.tallies(&keys)).await.ok()?,
            Query::Conclusions(conclusions) => self.conclude(&conclusions),
            Query::Report(query) => reply.reports = self.reports(&query).await,
            Query::Top(query) => reply.keys = spawn_blocking(move || self.top(&query)).await.ok()?,
            Query::Traffic(query) => reply.traffic = self.traffic(query.tenants),
            Query::Findings(query) => {
                reply.findings = spawn_blocking(move || self.findings(&query)).await.ok()?;
            }
            Query::Subscribers(query) => {
                reply.subscribers = self.subscribers(&query).await.unwrap_or_default();
            }
            Query::Refusals(query) => {
                reply.refusals = latest_refusals(&self.context, &query.tenant, query.limit as usize);
            }
            Query::Trace(trace) => {
                (reply.events, reply.events_count) = traces.poll(trace, self.now)?;
                reply.events.iter_mut().for_each(|event| event.time_ms += self.epoch);
            }
        }
        Some(reply)
    }
}

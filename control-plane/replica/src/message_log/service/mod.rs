//! The gRPC service through which broker nodes use the message log.

mod budget;
mod replies;
mod retained;
mod statistics;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use revoq_api::AuthenticatedCaller;
use revoq_consensus::StateReader;
use revoq_credentials::TenantName;
use revoq_message_log::{COMMAND_BYTES_MAX, Position};
use revoq_proto::v1::MessagesFrame;
use revoq_proto::v1::message_reads_server::{MessageReads, MessageReadsServer};
use revoq_proto::v1::messages_server::{Messages as Service, MessagesServer};
use revoq_proto::v1::small_read::Read;
use revoq_proto::{GRPC_PAGE_MAX, tunnel, v1};
use tokio::time::Instant;
use tokio_stream::Stream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::MessageLogHost;
use crate::counts::{LimitKind, ReplicaCounters};
use crate::error::Error;
use crate::peers::caller;
use budget::{HoldUntilSent, ResponseBudget};
use retained::RetainedRead;
use statistics::OfflineSessionStatistics;

/// How long a read waits for this replica to apply the requested position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves the streams and reads of broker nodes.
pub struct MessagesService {
    messages: Arc<MessageLogHost>,
    budget: ResponseBudget,
    counts: ReplicaCounters,
    statistics: Arc<OfflineSessionStatistics>,
}

impl MessagesService {
    /// Creates the two services of this replica, which share one memory budget.
    pub fn servers(
        messages: &Arc<MessageLogHost>,
        counts: &ReplicaCounters,
    ) -> (HoldUntilSent<MessagesServer<Self>>, HoldUntilSent<MessageReadsServer<Self>>) {
        let service = Arc::new(MessagesService {
            messages: Arc::clone(messages),
            budget: ResponseBudget::new(messages.memory.responses(), counts.clone()),
            counts: counts.clone(),
            statistics: Arc::default(),
        });
        let server = MessagesServer::from_arc(Arc::clone(&service))
            .max_decoding_message_size(GRPC_PAGE_MAX)
            .max_encoding_message_size(GRPC_PAGE_MAX);
        (HoldUntilSent(server), HoldUntilSent(MessageReadsServer::from_arc(service)))
    }

    /// Responds from a state that includes the position `at_least`, within the memory budget.
    async fn read<Q: Send + Sync + 'static, T: prost::Message + 'static>(
        &self,
        at_least: u64,
        tenant: Option<TenantName>,
        request: Request<Q>,
        reply: impl Fn(&StateReader, &Q) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Response<T>, Status> {
        let node = node(&request)?;
        let request = request.into_inner();
        let group = self.messages.serving()?;
        group.wait_applied(Position(at_least).index(), CATCH_UP_TIMEOUT).await.map_err(Error::from)?;
        Ok(self
            .budget
            .respond(node, tenant.as_ref(), move || reply(&group.reader()?, &request).map(Some))
            .await?)
    }
}

#[async_trait]
impl Service for MessagesService {
    type ServeStream = Pin<Box<dyn Stream<Item = Result<MessagesFrame, Status>> + Send>>;

    async fn serve(
        &self,
        request: Request<Streaming<MessagesFrame>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let node = node(&request)?;
        let leadership = self.messages.serving()?.leadership().borrow().clone();
        if !leadership.is_leader {
            return Err(not_leading(leadership.leader_address.as_deref()));
        }
        let frames: Self::ServeStream = Box::pin(self.messages.acceptor()?.serve(node, request.into_inner()));
        let mut response = Response::new(frames);
        response.metadata_mut().insert("command-bytes-max", MetadataValue::from(COMMAND_BYTES_MAX as u64));
        response.metadata_mut().insert(tunnel::OFFER_WANTED, MetadataValue::from_static("1"));
        Ok(response)
    }

    async fn resume(&self, request: Request<v1::ResumeRequest>) -> Result<Response<v1::ResumeReply>, Status> {
        let tenant = request.get_ref().tenant.parse().ok();
        self.read(request.get_ref().at_least, tenant, request, replies::resume).await
    }

    async fn pages(&self, request: Request<v1::PagesRequest>) -> Result<Response<v1::PagesReply>, Status> {
        let at_least = request.get_ref().pages.iter().map(|page| page.at_least).max().unwrap_or_default();
        let tenant = only_tenant(request.get_ref().pages.iter().map(|page| page.tenant.as_str()));
        self.read(at_least, tenant, request, replies::pages).await
    }

    async fn retained(
        &self,
        request: Request<v1::RetainedRequest>,
    ) -> Result<Response<v1::RetainedReply>, Status> {
        let node = node(&request)?;
        let request = request.into_inner();
        let group = self.messages.serving()?;
        let snapshots = self.messages.snapshots()?;
        let is_current = request.is_current;
        let reader = if let Some(pinned) = snapshots.pinned.get(Instant::now(), Position(request.at).index())
        {
            pinned
        } else {
            if is_current {
                snapshots.read_barrier(&group).await?;
            }
            let at_least = Position(request.at_least.max(request.at)).index();
            group.wait_applied(at_least, CATCH_UP_TIMEOUT).await.map_err(Error::from)?;
            Arc::new(group.reader().map_err(Error::from)?)
        };
        let state = Arc::clone(&reader);
        let further = request.further_filters.len();
        let tenant = request.tenant.parse().ok();
        let read = RetainedRead::new(request);
        let response = self.budget.respond(node, tenant.as_ref(), move || read.take_turn(&state)).await?;
        let has_more = retained::has_more(response.get_ref(), further);
        if is_current && has_more && snapshots.pinned.pin(Instant::now(), reader.applied(), reader) {
            self.counts.limit(LimitKind::RetainedStates, 1);
        }
        Ok(response)
    }

    async fn statistics(
        &self,
        request: Request<v1::StatisticsRequest>,
    ) -> Result<Response<v1::StatisticsReply>, Status> {
        let statistics = Arc::clone(&self.statistics);
        statistics.refresh(self.messages.serving()?);
        self.read(0, None, request, move |reader, request| statistics.reply(reader, request)).await
    }
}

#[async_trait]
impl MessageReads for MessagesService {
    async fn read(
        &self,
        request: Request<v1::SmallReadsRequest>,
    ) -> Result<Response<v1::SmallReadsReply>, Status> {
        let mut at_least = 0;
        let mut is_current = false;
        for read in request.get_ref().reads.iter().flat_map(|read| &read.read) {
            match read {
                Read::Session(session) => at_least = at_least.max(session.at_least),
                Read::Retained(retained) => {
                    at_least = at_least.max(retained.at_least);
                    is_current = true;
                }
            }
        }
        if is_current {
            self.messages.snapshots()?.read_barrier(&self.messages.serving()?).await?;
        }
        let tenant = only_tenant(request.get_ref().reads.iter().map(replies::tenant));
        MessagesService::read(self, at_least, tenant, request, |reader, request| {
            Ok(replies::small(reader, request))
        })
        .await
    }
}

/// Returns the tenant of a batch of reads, unless it has several.
fn only_tenant<'a>(mut tenants: impl Iterator<Item = &'a str>) -> Option<TenantName> {
    tenants.next().filter(|first| tenants.all(|other| other == *first))?.parse().ok()
}

/// Returns the number of the calling broker node.
fn node<Q>(request: &Request<Q>) -> Result<u64, Status> {
    match caller(request) {
        AuthenticatedCaller::Broker { node, .. } => Ok(node.0),
        _ => Err(Status::permission_denied("only broker nodes may call the Messages service")),
    }
}

/// Returns the error of a replica that is not the leader, with the leader's address if it is known.
fn not_leading(leader: Option<&str>) -> Status {
    let mut status = Status::failed_precondition(match leader {
        Some(_) => "this replica is not the leader of the message log",
        None => "this replica is not the leader of the message log, and no leader is known",
    });
    if let Some(leader) = leader.and_then(|leader| MetadataValue::try_from(leader).ok()) {
        status.metadata_mut().insert("leader", leader);
    }
    status
}

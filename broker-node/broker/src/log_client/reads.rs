//! Reads from the message log, which any replica can serve.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::TenantName;
use revoq_message::{Delivery, InFlightExchange, InFlightStage, SessionSnapshot, SubscriptionParameters};
use revoq_message_log::{Client, Position};
use revoq_mqtt::{PacketId, QoS, Topic, TopicFilter};
use revoq_ordering::{FilterPage, SnapshotPage, SnapshotProgress, SnapshotRead};
use revoq_overload::Share;
use revoq_proto::client::Persistence;
use revoq_proto::v1;
use revoq_session::SessionState;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::transport::Channel;

use super::batches::read_pages;
use super::driver::client;
use super::queue_reader::StoredMessageRef;
use super::{ClaimError, LogClient, QueueReader, SessionClaim};
use crate::clock::{self, ClusterEpoch};
use crate::receive_progress::{ObservedChannel, ReceiveProgress};

/// How long one replica may send nothing of its response. The replica may wait until its state is recent enough
/// and it has memory for the response. HTTP/2 pings detect a dead replica sooner.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for statistics. The `$SYS` topics wait for them.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(1);
/// The overall timeout across replicas.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of messages per page.
const PAGE_MESSAGES: u32 = 256;
/// The maximum page size in bytes.
const PAGE_BYTES: u32 = 256 * 1024;
/// A replica searches each of a session's queues for every page. A session with more queues does not share its calls.
const BATCHED_QUEUES_MAX: usize = 64;
/// The maximum number of retained messages in a subscription's first page.
const RETAINED_FIRST_PAGE: u32 = 256;
/// The maximum in each later page, which is read once the client has taken the previous one.
const RETAINED_PAGE: u32 = 1000;
/// The maximum number of in-flight messages per read.
const IN_FLIGHT_PAGE: usize = 1000;
/// The delay before rereading a page from a replica that has not caught up.
const LAG_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The delay before retrying after no replica responded.
const FAILURE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// It has no timeout of its own, so each attempt must use [`unless_stalled`].
pub(super) const READ_RETRY_POLICY: Persistence =
    Persistence { patience: RETRY_TIMEOUT, ..Persistence::READ };

/// A subscription of a resumed session.
pub(crate) struct RestoredSubscription {
    pub(crate) filter: TopicFilter,
    pub(crate) terms: SubscriptionParameters,
    /// The number of its queue, if it has one.
    pub(crate) queue: Option<Position>,
    /// Set if retained messages remain to be read: those after the given topic, or all if there is none.
    pub(crate) reads_after: Option<Option<Topic>>,
}

/// A session as restored from the log.
pub(crate) struct RestoredSession {
    pub(crate) subscriptions: Vec<RestoredSubscription>,
    /// The positions of messages to resend with their original packet identifiers.
    pub(crate) sent: Vec<u64>,
    /// Everything up to this position is complete.
    pub(crate) floor: Position,
    pub(crate) state: Box<SessionState>,
}

impl SessionClaim {
    /// Reads the state needed to resume the session on this node.
    pub(super) async fn read_session(&self) -> Result<RestoredSession, ClaimError> {
        let Client { tenant, device, id } = self.client();
        let request = v1::ResumeRequest {
            tenant: tenant.to_owned(),
            session: self.number.0,
            at_least: self.since.0,
            device: device.to_owned(),
            client_id: id.to_owned(),
            is_paged: true,
            ..v1::ResumeRequest::default()
        };
        let read_failed = |status: Status| {
            tracing::warn!(reason = status.message(), "a persistent session could not be read");
            ClaimError::NoResponse
        };
        let reply = self.log_client().read_session(&request).await.map_err(read_failed)?;
        Ok(decode_session(reply, self.requested_expiry_s, &self.log_client().epoch))
    }

    /// Reads the session's next page of messages, starting after `after`.
    pub(crate) fn read_page(&self, reader: &Arc<QueueReader>, after: Position) -> BoxFuture<'static, ()> {
        let (messages_max, bytes_max) = reader.page_limits(PAGE_MESSAGES, PAGE_BYTES);
        let request = v1::PageRequest {
            tenant: self.tenant().to_owned(),
            session: self.number.0,
            after: after.0,
            messages_max,
            bytes_max,
            at_least: self.since.max(reader.first_push()).0,
            group: None,
        };
        self.log_client().clone().read_page(reader.clone(), request).boxed()
    }
    /// Reads a page of retained messages. Retries indefinitely.
    pub(crate) fn read_retained(&self, read: &SnapshotRead) -> BoxFuture<'static, SnapshotPage> {
        let mut filters = read.filters.iter().map(|filter| filter.as_str().to_owned());
        let request = v1::RetainedRequest {
            tenant: self.tenant().to_owned(),
            filter: filters.next().unwrap_or_default(),
            further_filters: filters.collect(),
            after: read.after.as_ref().map_or_default(|topic| topic.as_str().to_owned()),
            at_least: 0,
            is_current: read.at.is_none(),
            at: read.at.unwrap_or_default().0,
            messages_max: if read.at.is_none() { RETAINED_FIRST_PAGE } else { RETAINED_PAGE },
        };
        // In a task of its own: a connection that stops polling must not hold a read permit.
        let log_client = self.log_client().clone();
        let filters = read.filters.clone();
        let read = AbortOnDropHandle::new(tokio::spawn(async move {
            let page = log_client.read_retained(filters, request).await;
            log_client.retained_pages.fetch_add(1, Ordering::Relaxed);
            page
        }));
        async move {
            match read.await {
                Ok(page) => page,
                // The runtime is shutting down.
                Err(_) => std::future::pending().await,
            }
        }
        .boxed()
    }
}

impl LogClient {
    /// Reads all pages of a session, and returns them as one reply.
    async fn read_session(&self, request: &v1::ResumeRequest) -> Result<v1::ResumeReply, Status> {
        let mut reply = match self.batches.session(request.clone()).await {
            Some(reply) => reply,
            None => Box::pin(self.read_session_page(request.clone())).await?,
        };
        while !reply.next.is_empty() {
            let next = v1::ResumeRequest { after: reply.next.clone(), ..request.clone() };
            let page = Box::pin(self.read_session_page(next)).await?;
            reply.subscriptions.extend(page.subscriptions);
            reply.next = page.next;
        }
        let mut omitted = omitted(&mut reply);
        while !omitted.is_empty() {
            let messages = omitted.iter().take(IN_FLIGHT_PAGE).map(|(position, _)| *position).collect();
            let next = v1::ResumeRequest { messages, ..request.clone() };
            let page = Box::pin(self.read_session_page(next)).await?;
            if page.messages.is_empty() {
                return Err(Status::unavailable("the replica returned an empty page"));
            }
            for stored in page.messages {
                let Some((_, slot)) = omitted.pop_front() else { break };
                *slot = Some(stored).filter(|stored| !stored.message.is_empty());
            }
        }
        drop(omitted);
        // If a message is gone, PUBREL frees its identifier. QoS 1 has no PUBREL.
        reply.exchanges.retain(|exchange| exchange.message.is_some() || !exchange.is_at_least_once);
        Ok(reply)
    }

    async fn read_session_page(&self, request: v1::ResumeRequest) -> Result<v1::ResumeReply, Status> {
        let call = |channel| {
            let request = request.clone();
            unless_stalled(channel, |channel| async move { client(channel).resume(request).await })
        };
        let _permit = self.reads.acquire(Share::of(&request.tenant), 1).await;
        Ok(self.replicas.call(READ_RETRY_POLICY, call).await?.into_inner())
    }

    /// Returns the log's counts for each of these tenants, or nothing if it does not respond in time.
    pub(crate) async fn statistics(&self, tenants: &[TenantName]) -> Vec<v1::statistics_reply::Counts> {
        if self.outage().is_some() {
            return Vec::new();
        }
        let request = v1::StatisticsRequest { tenants: tenants.iter().map(ToString::to_string).collect() };
        // Ask the leader, because it is the only replica that is known to respond and to be current.
        let mut leader = client(ReceiveProgress::default().channel(self.leader.current().1));
        match timeout(STATISTICS_TIMEOUT, leader.statistics(request)).await {
            Ok(Ok(reply)) => reply.into_inner().tenants,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    async fn read_retained(&self, filters: Vec<TopicFilter>, request: v1::RetainedRequest) -> SnapshotPage {
        let current_request = || {
            // A client must not receive a message older than one that it already has.
            let at_least = self.mesh.last_retained().0;
            // Without a leader, the latest state of any replica is better than none.
            let is_current = request.is_current && !self.is_unavailable();
            v1::RetainedRequest { at_least, is_current, ..request.clone() }
        };
        let first = current_request();
        if first.is_current
            && let Some(reply) = self.batches.retained(first).await
        {
            return decode_retained(filters, reply, &self.epoch);
        }
        loop {
            let call = |channel| {
                let request = current_request();
                unless_stalled(channel, |channel| async move {
                    client(channel.adding_to(&self.retained_bytes)).retained(request).await
                })
            };
            let permit = self.reads.acquire(Share::of(&request.tenant), 1).await;
            let reply = Box::pin(self.replicas.call(READ_RETRY_POLICY, call)).await;
            drop(permit);
            match reply {
                Ok(reply) => return decode_retained(filters, reply.into_inner(), &self.epoch),
                Err(status) => {
                    tracing::debug!(reason = status.message(), "retained messages could not be read");
                    tokio::time::sleep(FAILURE_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Reads a page whose cost is not bounded by its size, so that no other tenant waits for the same call.
    pub(super) async fn read_page_alone(&self, request: v1::PageRequest) -> Option<v1::PageReply> {
        let _permit = self.reads.acquire(Share::of(&request.tenant), 1).await;
        read_pages(self.replicas.clone(), vec![request]).await.pop()
    }

    /// Reads a page and passes it to the queue reader. After a failure, the caller must retry.
    pub(crate) async fn read_page(self: Arc<LogClient>, reader: Arc<QueueReader>, request: v1::PageRequest) {
        let page = match reader.queue_count() {
            ..=BATCHED_QUEUES_MAX => self.batches.page(request).await,
            // In a task of its own: a connection that stops polling must not hold a read permit.
            _ => {
                let log_client = self.clone();
                let read = tokio::spawn(async move { log_client.read_page_alone(request).await });
                AbortOnDropHandle::new(read).await.ok().flatten()
            }
        };
        let Some(page) = page else {
            return tokio::time::sleep(FAILURE_RETRY_DELAY).await;
        };
        let is_empty = page.messages.is_empty();
        let decoded = page.messages.into_iter().filter_map(|stored| {
            let queues: Vec<Position> = stored.queues.iter().copied().map(Position).collect();
            let v1::StoredMessage { position, publisher, message, is_retained, .. } = stored;
            Some((
                Position(position),
                Position(publisher),
                queues,
                Arc::new(self.epoch.decode(message)?),
                is_retained,
            ))
        });
        let decoded: Vec<_> = decoded.collect();
        let messages = decoded.iter().map(|(position, publisher, queues, message, is_retained)| {
            let position = *position;
            let publisher = *publisher;
            let is_retained = *is_retained;
            StoredMessageRef { position, publisher, queues, message, is_retained }
        });
        reader.add_page(messages, Position(page.until));
        if is_empty && reader.next_page().is_some() {
            tokio::time::sleep(LAG_RETRY_DELAY).await;
        }
    }
}

/// Reads from one replica, for as long as the response keeps arriving.
pub(super) async fn unless_stalled<T, F>(
    replica: Channel,
    read: impl FnOnce(ObservedChannel) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let progress = ReceiveProgress::default();
    tokio::select! {
        biased;
        response = read(progress.channel(replica)) => response,
        () = progress.stalled(RESPONSE_TIMEOUT) => {
            Err(Status::deadline_exceeded(format!("the replica sent nothing for {RESPONSE_TIMEOUT:?}")))
        }
    }
}

fn decode_retained(
    filters: Vec<TopicFilter>,
    mut reply: v1::RetainedReply,
    epoch: &ClusterEpoch,
) -> SnapshotPage {
    let at = Position(reply.at);
    let further = std::mem::take(&mut reply.further);
    let page = |(filter, reply): (TopicFilter, v1::RetainedReply)| {
        let messages = reply.messages.into_iter();
        let messages = messages.filter_map(|retained| {
            Some((Position(retained.position), Arc::new(epoch.decode(retained.message)?)))
        });
        FilterPage { filter, messages: messages.collect(), next: reply.next.parse().ok() }
    };
    SnapshotPage {
        at,
        filters: filters.into_iter().zip(std::iter::once(reply).chain(further)).map(page).collect(),
    }
}

/// Sorts exchanges into message order. The log learned of the QoS 1 exchanges last, when the connection ended.
/// A retained message has no place in the log, and keeps its place among the exchanges of its QoS.
fn sort_exchanges(exchanges: &mut Vec<v1::resume_reply::Exchange>) {
    let mut latest = [0; 2];
    let keyed = exchanges.drain(..).map(|exchange| {
        let latest = &mut latest[usize::from(exchange.is_at_least_once)];
        let position = exchange.message.as_ref().map(|message| message.position);
        *latest = position.filter(|position| !SnapshotProgress::is_synthetic(*position)).unwrap_or(*latest);
        (position.map(|_| *latest), exchange)
    });
    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_by_key(|(key, _)| *key);
    exchanges.extend(keyed.into_iter().map(|(_, exchange)| exchange));
}

/// Returns the in-flight messages that did not fit in a reply, each with its slot in the reply.
fn omitted(reply: &mut v1::ResumeReply) -> VecDeque<(u64, &mut Option<v1::StoredMessage>)> {
    let slots = reply.exchanges.iter_mut().filter_map(|exchange| {
        let position = exchange.message.as_ref().filter(|stored| stored.message.is_empty())?.position;
        Some((position, &mut exchange.message))
    });
    slots.collect()
}

/// Decodes a resumed session. Invalid parts are skipped, so that the client keeps the rest.
fn decode_session(mut reply: v1::ResumeReply, expiry_s: u32, epoch: &ClusterEpoch) -> RestoredSession {
    sort_exchanges(&mut reply.exchanges);
    let subscribed = |subscription: v1::resume_reply::Subscription| {
        let v1::resume_reply::Subscription { filter, queue, mut terms, reads_after } = subscription;
        let queue = Some(Position(queue)).filter(|queue| *queue != Position::START);
        let terms = SubscriptionParameters::decode(&mut terms).ok()?;
        let reads_after = reads_after.map(|after| after.parse().ok());
        Some(RestoredSubscription { filter: filter.parse().ok()?, terms, queue, reads_after })
    };
    let subscriptions: Vec<RestoredSubscription> =
        reply.subscriptions.into_iter().filter_map(subscribed).collect();
    let by_queue: BTreeMap<u64, SubscriptionParameters> = subscriptions
        .iter()
        .filter_map(|subscription| Some((subscription.queue?.0, subscription.terms)))
        .collect();
    let packet_id = |id: u32| u16::try_from(id).ok().and_then(PacketId::new);
    let sent_positions =
        reply.exchanges.iter().filter_map(|exchange| Some(exchange.message.as_ref()?.position));
    let sent_positions = sent_positions.collect();
    let in_flight = reply.exchanges.into_iter().filter_map(|exchange| {
        let qos = if exchange.is_at_least_once { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let stage = exchange.message.map_or(Some(InFlightStage::Released), |message| {
            restore_in_flight(message, qos, &by_queue, epoch)
        });
        Some(InFlightExchange { packet_id: packet_id(exchange.packet_id)?, stage: stage? })
    });
    let session = SessionSnapshot {
        expiry_s,
        streams_opened: reply.streams_opened,
        subscriptions: subscriptions
            .iter()
            .map(|RestoredSubscription { filter, terms, .. }| (filter.clone(), Some(*terms)))
            .collect(),
        received: reply.received.into_iter().filter_map(packet_id).collect(),
        in_flight: in_flight.collect(),
        queued: Vec::new(),
    };
    RestoredSession {
        subscriptions,
        sent: sent_positions,
        floor: Position(reply.floor),
        state: Box::new(session.into()),
    }
}

/// Restores an in-flight message. It is resent with its original QoS, whatever the current subscriptions are.
fn restore_in_flight(
    stored: v1::StoredMessage,
    qos: QoS,
    by_queue: &BTreeMap<u64, SubscriptionParameters>,
    epoch: &ClusterEpoch,
) -> Option<InFlightStage> {
    if stored.is_delivery {
        let delivery = Delivery::decode(&mut stored.message.clone(), epoch.at(clock::now())).ok()?;
        return Some(InFlightStage::Published(delivery.with_position(stored.position)));
    }
    let message = Arc::new(epoch.decode(stored.message)?);
    let is_retained = stored.is_retained;
    let mut all = stored.queues.iter().filter_map(|queue| by_queue.get(queue).copied());
    let mut terms = all.next().unwrap_or_default();
    terms.options.qos = qos;
    let mut delivery = match is_retained {
        true => Delivery::retained(&message, &terms),
        false => Delivery::new(&message, &terms, false)?,
    };
    all.for_each(|mut terms| {
        terms.options.qos = qos;
        delivery.merge(&terms, false);
    });
    Some(InFlightStage::Published(delivery.with_position(stored.position)))
}

//! Reads from the message log, which any replica can serve.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::TenantName;
use revoq_message::{
    Delivery, InFlightExchange, InFlightStage, Message, SessionSnapshot, SubscriptionParameters,
};
use revoq_message_log::{Client, Position};
use revoq_mqtt::{PacketId, QoS, Topic, TopicFilter};
use revoq_proto::client::Persistence;
use revoq_proto::v1;
use revoq_session::SessionState;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::driver::client;
use super::queue_reader::StoredMessageRef;
use super::{ClaimError, LogClient, QueueReader, SessionClaim};
use crate::messages::ClusterEpoch;

/// The timeout for one replica. The replica may wait until its state is recent enough and it has memory for
/// the response, which may hold the largest message. HTTP/2 pings detect a dead replica sooner.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for statistics. The `$SYS` topics wait for them.
const STATISTICS_TIMEOUT: Duration = Duration::from_secs(1);
/// The overall timeout across replicas.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of messages per page.
const PAGE_MESSAGES: u32 = 100;
/// The maximum page size in bytes.
const PAGE_BYTES: u32 = 256 * 1024;
/// The maximum number of retained messages per read.
const RETAINED_PAGE: u32 = 32;
/// The maximum number of in-flight messages per read.
const IN_FLIGHT_PAGE: usize = 1000;
/// The delay before rereading a page from a replica that has not caught up.
const LAG_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The delay before retrying after no replica responded.
const FAILURE_RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) const READ_RETRY_POLICY: Persistence =
    Persistence { repeatable: true, patience: RETRY_TIMEOUT, answer_timeout: RESPONSE_TIMEOUT };

/// A subscription of a resumed session.
pub(crate) struct RestoredSubscription {
    pub(crate) filter: TopicFilter,
    pub(crate) terms: SubscriptionParameters,
    /// The number of its queue, if it has one.
    pub(super) queue: Option<Position>,
    /// Set if retained messages remain to be read: those after the given topic, or all if there is none.
    pub(crate) reads_after: Option<Option<Topic>>,
}

/// A session as restored from the log.
pub(super) struct RestoredSession {
    pub(super) subscriptions: Vec<RestoredSubscription>,
    /// The positions of messages to resend with their original packet identifiers.
    pub(super) sent: Vec<u64>,
    /// Everything up to this position is complete.
    pub(super) floor: Position,
    pub(super) state: Box<SessionState>,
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
        let request = v1::PageRequest {
            tenant: self.tenant().to_owned(),
            session: self.number.0,
            after: after.0,
            messages_max: PAGE_MESSAGES,
            bytes_max: PAGE_BYTES,
            at_least: self.since.0,
        };
        self.log_client().clone().read_page(reader.clone(), request).boxed()
    }
}

/// A page of retained messages for a subscription.
pub(crate) struct RetainedPage {
    pub(crate) filter: TopicFilter,
    pub(crate) messages: Vec<(Position, Arc<Message>)>,
    /// The topic after which the next page starts, or `None` on the last page.
    pub(crate) next: Option<Topic>,
}

impl SessionClaim {
    /// Reads the next page of retained messages that match `filter`, after the topic `after`. Retries
    /// indefinitely.
    pub(crate) fn read_retained(
        &self,
        filter: &TopicFilter,
        after: Option<&Topic>,
    ) -> BoxFuture<'static, RetainedPage> {
        let request = v1::RetainedRequest {
            tenant: self.tenant().to_owned(),
            filter: filter.as_str().to_owned(),
            after: after.map(|topic| topic.as_str().to_owned()).unwrap_or_default(),
            at_least: 0,
            messages_max: RETAINED_PAGE,
        };
        // In a task of its own: a connection that stops polling must not hold a read permit.
        let read = AbortOnDropHandle::new(tokio::spawn(
            self.log_client().clone().read_retained(filter.clone(), request),
        ));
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
        let mut reply = self.read_session_page(request.clone()).await?;
        while !reply.next.is_empty() {
            let next = v1::ResumeRequest { after: reply.next.clone(), ..request.clone() };
            let page = self.read_session_page(next).await?;
            reply.subscriptions.extend(page.subscriptions);
            reply.next = page.next;
        }
        let mut omitted = omitted(&mut reply);
        while !omitted.is_empty() {
            let messages = omitted.iter().take(IN_FLIGHT_PAGE).map(|(position, _)| *position).collect();
            let next = v1::ResumeRequest { messages, ..request.clone() };
            let page = self.read_session_page(next).await?;
            if page.messages.is_empty() {
                return Err(Status::unavailable("the replica runs an earlier release without paged reads"));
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
            async move { client(channel).resume(request).await }
        };
        let _permit = self.reads.acquire().await;
        Ok(self.replicas.call(READ_RETRY_POLICY, call).await?.into_inner())
    }

    /// Returns the log's counts for each of these tenants, or nothing if it does not respond in time.
    pub(crate) async fn statistics(&self, tenants: &[TenantName]) -> Vec<v1::statistics_reply::Counts> {
        if self.outage().is_some() {
            return Vec::new();
        }
        let request = v1::StatisticsRequest { tenants: tenants.iter().map(ToString::to_string).collect() };
        // Ask the leader, because it is the only replica that is known to respond and to be current.
        let mut leader = client(self.leader.current().1);
        match timeout(STATISTICS_TIMEOUT, leader.statistics(request)).await {
            Ok(Ok(reply)) => reply.into_inner().tenants,
            // A replica of an earlier release does not have this call.
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    async fn read_retained(
        self: Arc<LogClient>,
        filter: TopicFilter,
        request: v1::RetainedRequest,
    ) -> RetainedPage {
        loop {
            let call = |channel| {
                // A client must not receive a message older than one that it already has.
                let request =
                    v1::RetainedRequest { at_least: self.mesh.last_retained().0, ..request.clone() };
                async move { client(channel).retained(request).await }
            };
            let permit = self.reads.acquire().await;
            let reply = self.replicas.call(READ_RETRY_POLICY, call).await;
            drop(permit);
            match reply {
                Ok(reply) => {
                    let v1::RetainedReply { messages, next, .. } = reply.into_inner();
                    let messages = messages.into_iter().filter_map(|retained| {
                        Some((Position(retained.position), Arc::new(self.epoch.decode(retained.message)?)))
                    });
                    return RetainedPage { filter, messages: messages.collect(), next: next.parse().ok() };
                }
                Err(status) => {
                    tracing::debug!(reason = status.message(), "retained messages could not be read");
                    tokio::time::sleep(FAILURE_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Reads a page and passes it to the queue reader. After a failure, the caller must retry.
    pub(super) async fn read_page(self: Arc<LogClient>, reader: Arc<QueueReader>, request: v1::PageRequest) {
        let Some(page) = self.pages.read(&self.replicas, request).await else {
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
            let (position, publisher, is_retained) = (*position, *publisher, *is_retained);
            StoredMessageRef { position, publisher, queues, message, is_retained }
        });
        reader.add_page(messages, Position(page.until));
        if is_empty && reader.next_page().is_some() {
            tokio::time::sleep(LAG_RETRY_DELAY).await;
        }
    }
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
    // Resend in message order. The log learned of the QoS 1 exchanges last, when the connection ended.
    reply.exchanges.sort_by_key(|exchange| exchange.message.as_ref().map(|message| message.position));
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
    let (message, is_retained) = (Arc::new(epoch.decode(stored.message)?), stored.is_retained);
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

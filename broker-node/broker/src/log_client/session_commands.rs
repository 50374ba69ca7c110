//! The commands that change a persistent session in the message log, and the checks that make one unnecessary.

use std::sync::Arc;

use revoq_message::{Delivery, SubscriptionParameters};
use revoq_message_log::{
    CopyInFlightCommand, FetchRetainedCommand, InFlightCopy, InFlightMessage, LogCommand, Position,
    RetainedCursor, SubscribeCommand,
};
use revoq_mqtt::{PacketId, QoS, Topic, TopicFilter};
use revoq_ordering::{Checkpoint, SnapshotProgress};
use revoq_proto::v1;
use revoq_routing::stable_hash;
use revoq_session::DeliveryProgress;
use tokio::sync::oneshot;

use super::{
    CommandWaiter, LogClient, LogCommandResult, LogResponseAction, RestoredSubscription, SessionClaim,
};
use crate::clock;

/// The maximum total size of the copies in one command, in bytes, unless a single copy is larger.
const COPY_BYTES_MAX: usize = 256 * 1024;

fn exchange(packet_id: PacketId, position: u64, is_at_least_once: bool) -> InFlightMessage {
    InFlightMessage { packet_id: packet_id.get(), message: Some(Position(position)), is_at_least_once }
}

fn cursor(Checkpoint { filter, next }: &Checkpoint) -> RetainedCursor<'_> {
    RetainedCursor { filter: filter.as_str(), next: next.as_ref().map(Topic::as_str) }
}

impl LogClient {
    /// Whether the SUBSCRIBEs that made these subscriptions have taken full effect. Their connection may have
    /// ended before every node knew the filters, or before the retained messages were delivered.
    pub(crate) fn are_settled(&self, subscriptions: &[RestoredSubscription]) -> bool {
        let known = self.state.lock().known_queues;
        subscriptions.iter().all(|RestoredSubscription { terms, queue, reads_after, .. }| {
            reads_after.is_none()
                && queue.map_or(terms.options.qos == QoS::AtMostOnce, |queue| queue <= known)
        })
    }

    /// Whether a read behind a barrier shows that no retained message matches these filters.
    pub(crate) async fn lacks_retained(
        self: Arc<LogClient>,
        tenant: String,
        mut filters: Vec<String>,
    ) -> bool {
        let Some(filter) = filters.pop() else { return true };
        let request = v1::RetainedRequest {
            tenant,
            filter,
            further_filters: filters,
            is_current: true,
            messages_max: 1,
            ..v1::RetainedRequest::default()
        };
        // A batched read has a reply only if no page follows.
        let reply = self.batches.retained(request).await;
        reply.is_some_and(|reply| reply.further.iter().chain([&reply]).all(|page| page.messages.is_empty()))
    }
}

impl SessionClaim {
    /// Adds a subscription. Returns `None` if the log does not store the session.
    pub(crate) fn subscribe(
        &self,
        filter: &TopicFilter,
        terms: SubscriptionParameters,
    ) -> Option<oneshot::Receiver<LogCommandResult>> {
        let queue_reader = self.queue_reader()?;
        self.log_client().begin_subscribe(queue_reader, filter, terms);
        let mut bytes = Vec::new();
        terms.encode(&mut bytes);
        let group = filter.is_shared().then(|| stable_hash(filter.as_bytes()));
        let command =
            SubscribeCommand { session: self.session(), filter: filter.as_str(), terms: &bytes, group };
        let (sender, receiver) = oneshot::channel();
        let then = LogResponseAction::AddQueueReader(queue_reader.clone(), filter.clone());
        self.log_client().submit(
            self.generation,
            self.encode(&LogCommand::Subscribe(command)),
            Some(CommandWaiter { sender, action: then }),
        );
        Some(receiver)
    }

    /// Removes a subscription. Returns `None` if the log does not store the session.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter) -> Option<oneshot::Receiver<LogCommandResult>> {
        self.log_client().remove_subscription(self.queue_reader()?, filter);
        let session = self.session();
        let filter = filter.as_str();
        Some(self.command(&LogCommand::Unsubscribe { session, filter }))
    }

    /// Records how far a subscription has received its retained messages.
    pub(crate) fn report_checkpoint(&self, checkpoint: &Checkpoint) {
        let session = self.session();
        let RetainedCursor { filter, next } = cursor(checkpoint);
        let fetch = FetchRetainedCommand { session, filter, messages: Vec::new(), next };
        self.submit_no_wait(&LogCommand::FetchRetained(fetch));
    }

    /// Stores copies of in-flight messages whose identifiers are recorded. Returns the response to the last
    /// command, if there is any.
    pub(crate) fn copy_in_flight(
        &self,
        messages: &[(PacketId, &Delivery)],
        retained: &mut SnapshotProgress,
    ) -> Option<oneshot::Receiver<LogCommandResult>> {
        let epoch = self.log_client().epoch.at(clock::now());
        let mut messages = messages.iter().peekable();
        let mut last = None;
        while messages.peek().is_some() {
            let mut encoded = Vec::new();
            let mut bytes = 0;
            while let Some((packet_id, delivery)) = messages
                .next_if(|(_, delivery)| bytes == 0 || bytes + delivery.message().size() <= COPY_BYTES_MAX)
            {
                let Some(position) = delivery.position() else { continue };
                let mut copy = Vec::new();
                delivery.encode(epoch, &mut copy);
                retained.mark_copied(*packet_id, position);
                bytes += copy.len();
                encoded.push((Position(position), copy));
            }
            let copies =
                encoded.iter().map(|(position, delivery)| InFlightCopy { position: *position, delivery });
            let cursors = retained.checkpoints_with_copies().into_iter().map(cursor).collect();
            let command = CopyInFlightCommand { session: self.session(), copies: copies.collect(), cursors };
            last = Some(self.command(&LogCommand::CopyInFlight(command)));
        }
        last
    }

    /// Records the packet identifiers of QoS 2 messages that are about to be sent.
    pub(crate) fn record_sent(&self, exchanges: &[(PacketId, u64)]) -> oneshot::Receiver<LogCommandResult> {
        let exchanges =
            exchanges.iter().map(|&(packet_id, position)| exchange(packet_id, position, false)).collect();
        self.command(&LogCommand::Sent { session: self.session(), exchanges })
    }

    /// Records the packet identifiers of the QoS 1 messages among these in-flight messages.
    pub(crate) fn record_unacknowledged(&self, messages: &[(PacketId, &Delivery)]) {
        let at_least_once = messages.iter().filter(|(_, delivery)| delivery.qos() == QoS::AtLeastOnce);
        let exchanges: Vec<_> = at_least_once
            .filter_map(|(packet_id, delivery)| Some(exchange(*packet_id, delivery.position()?, true)))
            .collect();
        if !exchanges.is_empty() {
            self.submit_no_wait(&LogCommand::Sent { session: self.session(), exchanges });
        }
    }

    /// Records that the client has received the messages with these packet identifiers.
    pub(crate) fn record_received(&self, packet_ids: &[PacketId]) -> oneshot::Receiver<LogCommandResult> {
        let packet_ids = packet_ids.iter().map(|packet_id| packet_id.get()).collect();
        self.command(&LogCommand::Received { session: self.session(), packet_ids })
    }

    /// Frees these packet identifiers for the client's next QoS 2 messages. Returns the response to the last
    /// command, which implies that the earlier commands were applied too.
    pub(crate) fn release_packet_ids(
        &self,
        packet_ids: &[PacketId],
    ) -> Option<oneshot::Receiver<LogCommandResult>> {
        let mut last = None;
        for packet_id in packet_ids {
            let forget = LogCommand::ReleasePacketId { session: self.session(), packet_id: packet_id.get() };
            last = Some(self.command(&forget));
        }
        last
    }

    /// Reports the session's delivery progress to the log.
    pub(crate) fn report_progress(&self, progress: DeliveryProgress) {
        let Some(queue_reader) = self.queue_reader() else { return };
        let (floor, finished) = queue_reader.finish(progress.finished);
        let completed = progress.completed.iter().map(|packet_id| packet_id.get()).collect();
        self.submit_no_wait(&LogCommand::Progress { session: self.session(), floor, finished, completed });
    }
}

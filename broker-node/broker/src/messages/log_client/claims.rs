//! Client id claims. Connections on all nodes claim their client ids in the message log, and the last claim
//! wins.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use revoq_credentials::DeviceName;
use revoq_message::{Message, SubscriptionParameters};
use revoq_message_log::{
    ClaimCommand, Client, DeliveryCursor, DetachCommand, FetchRetainedCommand, Fingerprint, InFlightMessage,
    LogCommand, Outcome, Position, PublishCommand, RetainedRef, Session, SubscribeCommand, Will,
    WillAuthorization,
};
use revoq_mqtt::{PacketId, Topic, TopicFilter};
use revoq_routing::stable_hash;
use revoq_session::{DeliveryProgress, SessionState};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::reads::{RestoredSession, RestoredSubscription};
use super::{CommandWaiter, LogClient, LogCommandResult, LogGeneration, LogResponseAction, QueueReader};
use crate::access::{ConnectionEntry, DisconnectCause};

/// The claim timeout of a client without a persistent session is the lease duration divided by this value.
const CLEAN_SESSION_TIMEOUT_DIVISOR: u32 = 10;
/// The maximum total size of the topics in one command, in bytes, unless a single topic is larger.
const FETCH_TOPIC_BYTES_MAX: usize = 512 * 1024;

/// A client's request to claim its id.
#[derive(Clone)]
pub(crate) struct ClaimRequest {
    pub(crate) clean_start: bool,
    /// The session expiry interval, in seconds.
    pub(crate) expiry_s: u32,
    /// The credential revision at which the client was accepted.
    pub(crate) revision: u64,
    /// The will and its delay in seconds.
    pub(crate) will: Option<(Arc<Message>, u32)>,
    /// Whether the client may publish its will at present.
    pub(crate) is_will_allowed: bool,
}

/// The report on a will that is sent to the log when its connection ends. See [`Detach`].
#[derive(Clone, Copy)]
pub(crate) struct WillReport {
    pub(crate) is_void: bool,
    pub(crate) check: Option<WillAuthorization>,
}

impl WillReport {
    /// There is no will, or it must not be published.
    pub(crate) const VOID: WillReport = WillReport { is_void: true, check: None };
    /// The connection ended before this node could check its will.
    const UNCHECKED: WillReport = WillReport { is_void: false, check: None };
}

/// Why a claim failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimError {
    /// The previous connection on this node has not closed yet.
    Busy,
    /// The log has no leader or does not respond.
    NoResponse,
    /// The client's credentials have changed since it was accepted.
    CredentialsChanged,
    /// The tenant has too many sessions.
    Full,
    /// The log rejected the session.
    Refused,
}

/// A connection's claim on a client id. Dropping it releases the claim.
pub(crate) struct SessionClaim {
    log_client: Arc<LogClient>,
    entry: Arc<ConnectionEntry>,
    /// The generation in which the claim was made. `None` if the client was accepted without a claim.
    generation: Option<LogGeneration>,
    /// The session number, which is the log position at which the session started.
    pub(super) number: Position,
    pub(super) claim: Position,
    /// A replica that is behind this position may still hold messages that an earlier connection completed.
    pub(super) since: Position,
    /// Whether an existing session was resumed.
    pub(crate) is_present: bool,
    /// The session expiry interval that the client requested, in seconds.
    pub(super) requested_expiry_s: u32,
    /// The session expiry interval to report when the connection ends, in seconds.
    expiry_s: u32,
    will: WillReport,
    streams_opened: u32,
    /// Set if the log stores the session.
    queue_reader: Option<Arc<QueueReader>>,
    /// Set if the client was accepted before its id was claimed. Passes the will report to the task that
    /// waits for the claim.
    provisional: Option<oneshot::Sender<WillReport>>,
}

/// A resumed session: its subscriptions, and its state for the session core.
pub(crate) type ResumedSession = (Vec<RestoredSubscription>, Box<SessionState>);

impl LogClient {
    /// Assigns the client id to a registered connection, cluster-wide. Returns within the `lease` setting.
    ///
    /// A client without a persistent session waits only briefly if the log has no leader. Its id is then
    /// claimed later, once the log has a leader.
    pub(crate) async fn claim(
        self: &Arc<LogClient>,
        entry: &Arc<ConnectionEntry>,
        request: &ClaimRequest,
    ) -> Result<SessionClaim, ClaimError> {
        self.ensure_started();
        let lease = self.view.load().settings().lease;
        let claim_timeout = if request.expiry_s > 0 { lease } else { lease / CLEAN_SESSION_TIMEOUT_DIVISOR };
        let (sender, mut receiver) = oneshot::channel();
        let (log_client, claimant, is_persistent) = (self.clone(), entry.clone(), request.expiry_s > 0);
        let (request, until) = (request.clone(), is_persistent.then(|| Instant::now() + claim_timeout));
        // In a separate task, so that the client id is released immediately if the caller has stopped
        // waiting.
        tokio::spawn(async move {
            let until_open = log_client.state.lock().until_open();
            if let Some(until_open) = until_open {
                // The sender is dropped when the stream opens.
                let _ = until_open.await;
            }
            // A late claim would cut whichever connection holds the client id by then.
            if sender.is_closed() {
                return;
            }
            let (generation, result) = log_client.submit_claim(&claimant, &request, until);
            if let Ok(result) = result.await {
                let _ = sender.send(SessionClaim::new(
                    log_client,
                    claimant,
                    request.expiry_s,
                    (generation, result),
                ));
            }
        });
        match timeout(claim_timeout, &mut receiver).await {
            Ok(session_claim) => session_claim.unwrap_or(Err(ClaimError::NoResponse)),
            Err(_) if !is_persistent => Ok(SessionClaim::provisional(self.clone(), entry.clone(), receiver)),
            Err(_) => Err(ClaimError::NoResponse),
        }
    }

    /// Reclaims client ids on a new stream. `valid_claims` lists the claims up to `until` that the log still
    /// considers valid. Any other claim up to `until` is invalid for one of two reasons: it was taken over,
    /// or this node was silent for so long that the client counts as offline. Such a client stays connected
    /// unless another connection has claimed the id meanwhile.
    pub(super) fn reclaim(self: &Arc<LogClient>, valid_claims: &HashSet<Position>, until: Position) {
        let lost = self.state.lock().claimed(|claim| claim <= until && !valid_claims.contains(&claim));
        for (claim, entry) in lost {
            let returned = self.command(&LogCommand::Reattach { client: client(&entry), claim });
            let log_client = self.clone();
            tokio::spawn(async move {
                match returned.await.map(|result| result.outcome) {
                    Ok(Outcome::TakenOver) => log_client.cut(claim, DisconnectCause::TakenOver),
                    // The session was set to end with its connection, and has ended.
                    Ok(Outcome::Unknown) => log_client.cut(claim, DisconnectCause::Lapsed),
                    _ => {}
                }
            });
        }
    }

    /// Submits a claim. The caller does not wait for the response beyond `until`.
    fn submit_claim(
        &self,
        entry: &Arc<ConnectionEntry>,
        request: &ClaimRequest,
        until: Option<Instant>,
    ) -> (LogGeneration, oneshot::Receiver<LogCommandResult>) {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let will = request.will.as_ref().map(|(will, delay_s)| (self.epoch.encode(will), *delay_s));
        let will = will.as_ref().map(|(message, delay_s)| Will { message, delay_s: *delay_s });
        let fingerprints = entry.principal.fingerprints().map(|fingerprint| Fingerprint(fingerprint.0));
        let command = LogCommand::Claim(ClaimCommand {
            client: client(entry),
            clean_start: request.clean_start,
            expiry_s: request.expiry_s,
            fingerprints: fingerprints.collect(),
            revision: request.revision,
            will: will.filter(|_| request.is_will_allowed),
            denied_will: will.filter(|_| !request.is_will_allowed),
            until: left.and_then(|left| self.state.lock().time_after(left)),
        });
        let (sender, receiver) = oneshot::channel();
        (
            self.submit(
                None,
                &command,
                Some(CommandWaiter { sender, action: LogResponseAction::RecordClaim(entry.clone()) }),
            ),
            receiver,
        )
    }
}

fn client(entry: &ConnectionEntry) -> Client<'_> {
    Client {
        tenant: entry.principal.tenant.as_str(),
        device: entry.principal.device.as_ref().map_or("", DeviceName::as_str),
        id: entry.client_id.as_str(),
    }
}

fn exchange((packet_id, position): (PacketId, u64), is_at_least_once: bool) -> InFlightMessage {
    InFlightMessage { packet_id: packet_id.get(), message: Some(Position(position)), is_at_least_once }
}

impl SessionClaim {
    fn new(
        log_client: Arc<LogClient>,
        entry: Arc<ConnectionEntry>,
        requested_expiry_s: u32,
        (generation, result): (LogGeneration, LogCommandResult),
    ) -> Result<SessionClaim, ClaimError> {
        let (number, claim, is_present) = match result.outcome {
            Outcome::Claimed { session, claim, is_present } => (session, claim, is_present),
            Outcome::JudgeAgain => return Err(ClaimError::CredentialsChanged),
            Outcome::Full => return Err(ClaimError::Full),
            Outcome::TakenOver if result == LogCommandResult::LOG_REPLACED => {
                return Err(ClaimError::NoResponse);
            }
            Outcome::TakenOver => return Err(ClaimError::Busy),
            _ => return Err(ClaimError::Refused),
        };
        // This expiry interval and will report apply until the client is accepted. A new session that the
        // client never learned of must not be present when it reconnects.
        let (expiry_s, will) = (if is_present { requested_expiry_s } else { 0 }, WillReport::VOID);
        let (streams_opened, queue_reader) = (0, None);
        Ok(SessionClaim {
            log_client,
            entry,
            generation: Some(generation),
            number,
            claim,
            since: result.position,
            is_present,
            requested_expiry_s,
            expiry_s,
            will,
            streams_opened,
            queue_reader,
            provisional: None,
        })
    }

    /// Accepts a client without a persistent session immediately. Its id is claimed once the log has a
    /// leader.
    fn provisional(
        log_client: Arc<LogClient>,
        entry: Arc<ConnectionEntry>,
        claimed: oneshot::Receiver<Result<SessionClaim, ClaimError>>,
    ) -> SessionClaim {
        let (ended, end) = oneshot::channel();
        let claimant = entry.clone();
        tokio::spawn(async move {
            match claimed.await {
                Ok(Ok(session_claim)) => session_claim.release(0, end.await.unwrap_or(WillReport::VOID), 0),
                Ok(Err(_)) => _ = claimant.cut(DisconnectCause::Lapsed),
                Err(_) => {}
            }
        });
        SessionClaim {
            log_client,
            entry,
            generation: None,
            number: Position::START,
            claim: Position::START,
            since: Position::START,
            is_present: false,
            requested_expiry_s: 0,
            expiry_s: 0,
            will: WillReport::VOID,
            streams_opened: 0,
            queue_reader: None,
            provisional: Some(ended),
        }
    }

    pub(crate) fn log_client(&self) -> &Arc<LogClient> {
        &self.log_client
    }

    pub(super) fn tenant(&self) -> &str {
        self.entry.principal.tenant.as_str()
    }

    /// Whether the log stores the client's queued messages.
    pub(crate) fn is_persistent(&self) -> bool {
        self.is_present || self.requested_expiry_s > 0
    }

    /// Returns the queue reader if the log stores the client's queued messages and
    /// [`SessionClaim::start_delivery`] has run.
    pub(crate) fn queue_reader(&self) -> Option<&Arc<QueueReader>> {
        self.queue_reader.as_ref()
    }

    pub(super) fn client(&self) -> Client<'_> {
        client(&self.entry)
    }

    fn session(&self) -> Session<'_> {
        Session { tenant: self.tenant(), number: self.number, claim: self.claim }
    }

    /// Submits a command, unless the log that granted the claim has been replaced.
    fn command(&self, command: &LogCommand<'_>) -> oneshot::Receiver<LogCommandResult> {
        self.log_client.command_in_generation(self.generation, command)
    }

    /// Like [`SessionClaim::command`], without waiting for the response.
    fn submit_no_wait(&self, command: &LogCommand<'_>) {
        self.log_client.submit(self.generation, command, None);
    }

    /// Starts message delivery once the client is accepted. Returns the resumed session, if there is one.
    pub(crate) async fn start_delivery(&mut self) -> Result<Option<ResumedSession>, ClaimError> {
        let resumed = if self.is_present { Some(self.read_session().await?) } else { None };
        (self.expiry_s, self.will) = (self.requested_expiry_s, WillReport::UNCHECKED);
        if !self.is_persistent() {
            return Ok(None);
        }
        let queue_reader =
            |cursor, sent| Arc::new(QueueReader::new(self.entry.clone(), self.number, cursor, sent));
        let Some(RestoredSession { subscriptions, sent, floor, state }) = resumed else {
            let queue_reader = queue_reader((DeliveryCursor::following(self.claim), self.claim), Vec::new());
            self.log_client.register_new_session(&queue_reader);
            self.queue_reader = Some(queue_reader);
            return Ok(None);
        };
        let queue_reader = queue_reader((DeliveryCursor::reading(floor), floor), sent);
        for RestoredSubscription { filter, terms, queue, .. } in &subscriptions {
            queue_reader.subscribe(filter, *terms);
            queue_reader.assign_queue(filter, *queue);
        }
        self.log_client.register_resumed_session(&queue_reader);
        self.queue_reader = Some(queue_reader);
        Ok(Some((subscriptions, state)))
    }

    /// Submits a client's message to the log, also for members of the shared subscriptions in `groups`.
    pub(super) fn publish(
        &self,
        message: &Message,
        packet_id: Option<PacketId>,
        groups: &[u64],
    ) -> oneshot::Receiver<LogCommandResult> {
        let message = self.log_client.epoch.encode(message);
        let session = self.is_persistent().then(|| self.session());
        let packet_id = packet_id.filter(|_| session.is_some()).map_or(0, PacketId::get);
        let groups = groups.to_vec();
        let publish = PublishCommand { tenant: self.tenant(), session, packet_id, message: &message, groups };
        self.command(&LogCommand::Publish(publish))
    }

    /// Adds a subscription. Returns `None` if the log does not store the session.
    pub(crate) fn subscribe(
        &self,
        filter: &TopicFilter,
        terms: SubscriptionParameters,
    ) -> Option<oneshot::Receiver<LogCommandResult>> {
        let queue_reader = self.queue_reader.as_ref()?;
        self.log_client.begin_subscribe(queue_reader, filter, terms);
        let mut bytes = Vec::new();
        terms.encode(&mut bytes);
        let group = filter.is_shared().then(|| stable_hash(filter.as_bytes()));
        let command =
            SubscribeCommand { session: self.session(), filter: filter.as_str(), terms: &bytes, group };
        let (sender, receiver) = oneshot::channel();
        let then = LogResponseAction::AddQueueReader(queue_reader.clone(), filter.clone());
        self.log_client.submit(
            self.generation,
            &LogCommand::Subscribe(command),
            Some(CommandWaiter { sender, action: then }),
        );
        Some(receiver)
    }

    /// Removes a subscription. Returns `None` if the log does not store the session.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter) -> Option<oneshot::Receiver<LogCommandResult>> {
        self.log_client.remove_subscription(self.queue_reader.as_ref()?, filter);
        let (session, filter) = (self.session(), filter.as_str());
        Some(self.command(&LogCommand::Unsubscribe { session, filter }))
    }

    /// Adds the retained messages that were read for `filter` to the session's queue, and records that
    /// reading continues after the topic `next`.
    pub(crate) fn queue_retained(
        &self,
        filter: &TopicFilter,
        messages: &[(Position, Topic)],
        next: Option<&Topic>,
    ) -> Option<BoxFuture<'static, ()>> {
        let queue_reader = self.queue_reader.clone()?;
        let (mut rest, mut last) = (messages, None);
        while last.is_none() || !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(_, topic): &&(Position, Topic)| {
                bytes += topic.len();
                bytes <= FETCH_TOPIC_BYTES_MAX
            };
            let (now, later) = rest.split_at(rest.iter().take_while(fits).count().max(1).min(rest.len()));
            let next = if later.is_empty() { next } else { now.last().map(|(_, topic)| topic) };
            let references = now
                .iter()
                .map(|(position, topic)| RetainedRef { position: *position, topic: topic.as_str() });
            let (session, next) = (self.session(), next.map(Topic::as_str));
            let fetch = FetchRetainedCommand {
                session,
                filter: filter.as_str(),
                messages: references.collect(),
                next,
            };
            last = Some(self.command(&LogCommand::FetchRetained(fetch)));
            rest = later;
        }
        let (last, is_any) = (last?, !messages.is_empty());
        let waits = last.map(move |result| {
            if let (Ok(result), true) = (result, is_any) {
                queue_reader.mark_missed(Position::end_of(result.position.index()));
            }
        });
        Some(waits.boxed())
    }

    /// Records the packet identifiers of QoS 2 messages that are about to be sent.
    pub(crate) fn record_sent(&self, exchanges: &[(PacketId, u64)]) -> oneshot::Receiver<LogCommandResult> {
        let exchanges = exchanges.iter().map(|sent| exchange(*sent, false)).collect();
        self.command(&LogCommand::Sent { session: self.session(), exchanges })
    }

    /// Records the QoS 1 messages that are still unacknowledged when the connection ends.
    pub(crate) fn record_unacknowledged(&self, exchanges: impl Iterator<Item = (PacketId, u64)>) {
        let exchanges: Vec<_> = exchanges.map(|sent| exchange(sent, true)).collect();
        if self.queue_reader.is_some() && !exchanges.is_empty() {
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
        let Some(queue_reader) = &self.queue_reader else { return };
        let (floor, finished) = queue_reader.finish(progress.finished);
        let completed = progress.completed.iter().map(|packet_id| packet_id.get()).collect();
        self.submit_no_wait(&LogCommand::Progress { session: self.session(), floor, finished, completed });
    }

    /// Releases the client id after the connection has ended. The session is stored for `expiry_s` seconds.
    pub(crate) fn release(mut self, expiry_s: u32, will: WillReport, streams_opened: u32) {
        (self.expiry_s, self.will, self.streams_opened) = (expiry_s, will, streams_opened);
    }
}

impl Drop for SessionClaim {
    fn drop(&mut self) {
        if let Some(provisional) = self.provisional.take() {
            let _ = provisional.send(self.will);
            return;
        }
        if let Some(queue_reader) = &self.queue_reader {
            self.log_client.unregister_session(queue_reader);
        }
        if let Some(generation) = self.generation {
            self.log_client.state.lock().release(generation, self.claim);
        }
        self.submit_no_wait(&LogCommand::Detach(DetachCommand {
            client: client(&self.entry),
            claim: self.claim,
            expiry_s: self.expiry_s,
            is_will_void: self.will.is_void,
            will_check: self.will.check,
            streams_opened: self.streams_opened,
        }));
    }
}

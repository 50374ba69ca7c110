//! Opens, reads and reopens the stream to the leader of the message log.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use revoq_limits::Backoff;
use revoq_message_log::webhook::is_webhook_filter;
use revoq_message_log::{
    COMMAND_BYTES_PORTABLE, DEFAULT_SHARE, FrameDecoder, LeaderToNode, NodeToLeader, Position,
    StreamResumption,
};
use revoq_mqtt::PACKET_SIZE_MAX;
use revoq_proto::tunnel;
use revoq_proto::v1::MessagesFrame;
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_routing::InterestNotice;
use tokio::time::{Instant, Sleep, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::shapes::FilterShapes;
use super::wills::LoggedWill;
use super::{LogClient, LogClock, LogCommandResult};
use crate::clock::{self, ClockReading, duration_millis};
use crate::gate::DisconnectCause;
use crate::mesh::{log_filter_notice, log_group_notice};
use crate::receive_progress::{ObservedChannel, ReceiveProgress};

/// Short compared with an election, because clients wait during this backoff.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(200));
/// A replica that does not open the stream within this time is considered unavailable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of renewals per lease duration.
const RENEWALS_PER_LEASE: u32 = 3;
/// The maximum size in bytes of a frame to or from a replica: the largest message that MQTT permits, plus
/// metadata.
const FRAME_MAX: usize = PACKET_SIZE_MAX as usize + 1024 * 1024;

/// Creates a client for a replica's message service.
pub(super) fn client(replica: ObservedChannel) -> MessagesClient<ObservedChannel> {
    MessagesClient::new(replica).max_decoding_message_size(FRAME_MAX)
}

/// The outgoing half of a stream.
struct OutgoingLogFrames {
    log_client: Arc<LogClient>,
    stream: u64,
    /// The items that precede those of the first frame, until it is sent.
    prefix: Option<Vec<u8>>,
    /// Set from the first frame.
    incarnation: Arc<OnceLock<Bytes>>,
    /// The origin of this stream's times.
    started: Instant,
    /// Fires when the commands that are held back for batching are due.
    timer: Pin<Box<Sleep>>,
}

impl OutgoingLogFrames {
    fn begin(log_client: Arc<LogClient>, prefix: Vec<u8>) -> OutgoingLogFrames {
        let stream = log_client.begin_stream();
        let started = Instant::now();
        let prefix = Some(prefix);
        let incarnation = Arc::default();
        let timer = Box::pin(sleep_until(started));
        OutgoingLogFrames { log_client, stream, prefix, incarnation, started, timer }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<MessagesFrame>> {
        loop {
            let mut state = self.log_client.state.lock();
            let frame = state.poll_frame(cx, self.stream, self.started.elapsed());
            let Some(due) = state.poll_at.filter(|_| frame.is_pending()) else { return frame };
            drop(state);
            let due = self.started + due;
            self.timer.as_mut().reset(due);
            ready!(self.timer.as_mut().poll(cx));
        }
    }
}

impl Stream for OutgoingLogFrames {
    type Item = MessagesFrame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MessagesFrame>> {
        let mut frame = ready!(self.poll_frame(cx));
        if let (Some(first), Some(prefix)) = (&mut frame, self.prefix.take()) {
            first.items = [&prefix[..], &first.items[..]].concat().into();
            self.incarnation.get_or_init(|| first.incarnation.clone());
        }
        Poll::Ready(frame)
    }
}

/// Repeats a renewal on a second connection, where it does not wait behind commands. The frame names no
/// process, so a replica of an earlier release rejects it instead of replacing the main stream.
fn renew_urgently(replica: Channel, incarnation: &[u8], sequence: u64) {
    let mut client = MessagesClient::new(replica);
    let Ok(incarnation) = incarnation.try_into() else { return };
    let items = NodeToLeader::UrgentRenew { incarnation, sequence }.to_frame().into();
    let frames = futures_util::stream::iter([MessagesFrame { incarnation: Bytes::new(), items }]);
    tokio::spawn(timeout(
        OPEN_TIMEOUT,
        async move { client.serve(frames).await?.into_inner().message().await },
    ));
}

/// The incoming half of a stream.
struct LogStreamReader<'a> {
    log_client: &'a Arc<LogClient>,
    /// The sequence number of this process's last renewal, across all streams.
    sequence: &'a mut u64,
    renewals: VecDeque<LeaseRenewal>,
    resumption: &'a mut StreamResumption,
    received: ReceiveProgress,
    last_frame_at: Instant,
    /// When the first frame or the initial announcement last made progress. No lease is granted before both are
    /// complete.
    progress_at: Instant,
    /// Whether the interest of persistent sessions has been fully announced.
    is_announced: bool,
    /// The claims that the log has confirmed so far.
    confirmed_claims: HashSet<Position>,
    /// The highest index that the leader has announced.
    announced: u64,
    /// Present until a response proves that the log has not been replaced since the previous stream.
    unverified: Option<PossiblyReplacedLog>,
}

/// An outstanding request for a lease.
struct LeaseRenewal {
    sequence: u64,
    /// The time just before it was sent.
    sent: ClockReading,
    /// The position of the last retained message that this node had seen by then.
    retained: Position,
}

/// The state of a stream whose log may have been replaced.
///
/// In a log that was replaced, a queue number may belong to another tenant. Pushed messages are therefore
/// skipped until the log has applied a new command, which the log does only if it still has all earlier
/// commands.
struct PossiblyReplacedLog {
    /// The highest command number that was acknowledged on earlier streams.
    last_acknowledged: u64,
    /// The queues of the messages that were skipped, and the position of the last one.
    skipped: (HashSet<Position>, Position),
}

impl LogClient {
    /// Serves the log, starting when it is first needed. Never returns.
    pub(crate) async fn run(self: Arc<LogClient>) {
        self.needed.notified().await;
        tokio::join!(self.follow_leader(), self.serve_offline_groups());
    }

    /// Returns a channel with a new connection to the presumed leader.
    pub(crate) fn connect_to_leader(&self) -> Channel {
        let replicas = self.leader.for_message_log();
        replicas.prefer(self.leader.current().0);
        replicas.current().1
    }

    /// Records which replica has announced that it leads the latest term, if any.
    pub(crate) fn set_announced_leader(&self, address: Option<&str>) {
        self.announced_leader.send_if_modified(|known| {
            let has_changed = known.as_deref() != address;
            *known = address.map(str::to_owned);
            has_changed
        });
    }

    /// Keeps a stream open to the current leader. Never returns.
    async fn follow_leader(self: &Arc<LogClient>) {
        let mut backoff = BACKOFF;
        let mut sequence = 0;
        let mut resumption = StreamResumption::default();
        let mut announced = self.announced_leader.subscribe();
        loop {
            let is_announced =
                announced.borrow_and_update().as_ref().is_some_and(|at| self.leader.prefer(at));
            if !is_announced {
                self.leader.skip_missing().await;
            }
            let (address, replica) = self.leader.current();
            let mut reader = LogStreamReader::new(self, &mut sequence, &mut resumption);
            let status = reader.read_stream(address, replica).await;
            let served = reader.is_announced;
            self.state.lock().end_stream();
            self.wants_tunnels.send_replace(false);
            if served {
                tracing::info!(
                    replica = address,
                    reason = status.message(),
                    "the stream to the message log ended"
                );
                backoff.reset();
            } else {
                tracing::debug!(
                    replica = address,
                    reason = status.message(),
                    "the replica did not serve the message log"
                );
            }
            self.record_failure(address, status.message());
            let leader_hint = status.metadata().get("leader").and_then(|leader| leader.to_str().ok());
            if !leader_hint.is_some_and(|leader| self.leader.prefer(leader)) {
                self.leader.failed(address);
            }
            _ = timeout(backoff.fail(rand::random()), announced.changed()).await;
        }
    }

    /// Cuts the connection that made this claim, because it has lost its client id.
    pub(super) fn cut(&self, claim: Position, reason: DisconnectCause) {
        let entry = self.state.lock().lose(claim);
        if entry.is_some_and(|entry| entry.cut(reason)) {
            self.metrics.cuts.of(reason).inc();
        }
    }
}

impl<'a> LogStreamReader<'a> {
    fn new(
        log_client: &'a Arc<LogClient>,
        sequence: &'a mut u64,
        resumption: &'a mut StreamResumption,
    ) -> LogStreamReader<'a> {
        let renewals = VecDeque::new();
        let last_frame_at = Instant::now();
        let last_acknowledged = log_client.state.lock().last_acknowledged();
        let unverified = (last_acknowledged > 0)
            .then_some(PossiblyReplacedLog { last_acknowledged, skipped: Default::default() });
        let is_announced = false;
        let confirmed_claims = HashSet::new();
        let announced = 0;
        LogStreamReader {
            log_client,
            sequence,
            renewals,
            resumption,
            received: ReceiveProgress::default(),
            last_frame_at,
            progress_at: last_frame_at,
            is_announced,
            confirmed_claims,
            announced,
            unverified,
        }
    }

    /// Reads the stream until it ends or another replica leads, and returns the reason.
    async fn read_stream(&mut self, address: &str, replica: Channel) -> Status {
        let mut announced = self.log_client.announced_leader.subscribe();
        let Err(status) = tokio::select! {
            biased;
            failure = self.try_read_stream(replica) => failure,
            _ = announced.wait_for(|leader| leader.as_ref().is_some_and(|leader| leader != address)) => {
                Err(Status::unavailable("another replica has become the leader"))
            }
        };
        if self.unverified.as_ref().is_some_and(|unverified| !unverified.skipped.0.is_empty()) {
            // The next leader would assume that the sessions know of the skipped messages.
            *self.resumption = StreamResumption::default();
        }
        status
    }

    async fn try_read_stream(&mut self, replica: Channel) -> Result<!, Status> {
        let mut client = client(self.received.channel(replica));
        let outgoing = OutgoingLogFrames::begin(self.log_client.clone(), self.resumption.begin_stream());
        let incarnation = Arc::clone(&outgoing.incarnation);
        let opening = client.serve(outgoing);
        let opened = timeout(OPEN_TIMEOUT, opening).await;
        let opened =
            opened.map_err(|_| Status::unavailable("the replica did not open the stream in time"))??;
        let advertised_max =
            opened.metadata().get("command-bytes-max").and_then(|max| max.to_str().ok()?.parse().ok());
        self.log_client.wants_tunnels.send_replace(opened.metadata().contains_key(tunnel::OFFER_WANTED));
        let mut frames = opened.into_inner();
        self.log_client.state.lock().open(advertised_max.unwrap_or(COMMAND_BYTES_PORTABLE));
        self.log_client.set_share(DEFAULT_SHARE);
        self.last_frame_at = Instant::now();
        let mut renewal = pin!(sleep_until(self.last_frame_at));
        let mut urgent = None;
        let mut is_served = false;
        loop {
            tokio::select! {
                // After a pause of this process, waiting frames show that the replica was not silent.
                biased;
                frame = frames.message() => {
                    let frame = frame?.ok_or_else(|| Status::unavailable("the replica ended the stream"))?;
                    if frame.items.is_empty() {
                        // Before any other frame, a keepalive means that the replica is still receiving our first one.
                        if !is_served {
                            self.progress_at = Instant::now();
                        }
                        continue;
                    }
                    self.last_frame_at = Instant::now();
                    is_served = true;
                    self.handle_frame(&frame.items)?;
                    if self.last_frame_at < renewal.deadline() {
                        continue;
                    }
                }
                () = &mut renewal => self.check_liveness(self.lease())?,
            }
            let is_overdue = self.is_announced && !self.renewals.is_empty();
            self.renew();
            if is_overdue && let Some(incarnation) = incarnation.get() {
                let replica = urgent.get_or_insert_with(|| self.log_client.connect_to_leader());
                renew_urgently(replica.clone(), incarnation, *self.sequence);
            }
            renewal.as_mut().reset(Instant::now() + self.lease() / RENEWALS_PER_LEASE);
        }
    }

    fn lease(&self) -> Duration {
        self.log_client.view.load().settings().lease
    }

    /// Detects a replica that is silent or no longer the leader. Its stream stays open but renews no lease.
    fn check_liveness(&self, lease: Duration) -> Result<(), Status> {
        if self.progress_at.elapsed() <= lease || self.received.is_transferring(lease) {
            return Ok(());
        }
        if self.last_frame_at.elapsed() > lease {
            return Err(Status::unavailable("the replica is silent"));
        }
        let oldest = self.renewals.front().map(|oldest| clock::now().boot.saturating_sub(oldest.sent.boot));
        if oldest.is_some_and(|waited| waited > duration_millis(lease)) {
            return Err(Status::unavailable("the replica grants no lease"));
        }
        Ok(())
    }

    fn renew(&mut self) {
        *self.sequence += 1;
        // The lease is measured from before the request is sent.
        let sequence = *self.sequence;
        let retained = self.log_client.mesh.last_retained();
        self.renewals.push_back(LeaseRenewal { sequence, sent: clock::now(), retained });
        self.log_client.state.lock().send(&NodeToLeader::Renew(*self.sequence));
    }

    fn grant(&mut self, granted: u64, lease_ms: u64) {
        while let Some(LeaseRenewal { sequence, sent, retained }) =
            self.renewals.pop_front_if(|renewal| renewal.sequence <= granted)
        {
            if sequence == granted {
                self.log_client.freshness.grant(sent, lease_ms);
                self.log_client.record_lease();
                // The leader has announced everything that was committed before the renewal. A later position
                // is from a log that was replaced, and reads would wait for it forever.
                if retained.index() > self.announced {
                    self.log_client.mesh.rewind_retained(retained, Position::end_of(self.announced));
                }
            }
        }
    }

    fn handle_frame(&mut self, frame: &Bytes) -> Result<(), Status> {
        let mut items = FrameDecoder::new(frame);
        let mut interest = Vec::new();
        let mut wills = BTreeMap::<_, Vec<_>>::new();
        let mut has_takeover = false;
        while let Some(item) =
            items.take::<LeaderToNode<'_>>().map_err(|error| Status::data_loss(error.to_string()))?
        {
            self.track_announcement(&item);
            match item {
                LeaderToNode::Response { number, position, outcome } => {
                    self.handle_response(number, LogCommandResult { position, outcome });
                }
                LeaderToNode::Gap(from) => self.resend(from)?,
                LeaderToNode::Share(share) => {
                    self.log_client.set_share(share.try_into().unwrap_or(DEFAULT_SHARE));
                }
                LeaderToNode::Interest { tenant, filter, is_wanted, .. }
                    if is_webhook_filter(filter.as_bytes()) =>
                {
                    self.log_client.webhooks.set(tenant, filter, is_wanted);
                }
                LeaderToNode::Interest { tenant, filter, is_wanted, .. } => {
                    self.log_client.shapes.write().set(tenant, filter, is_wanted);
                    interest.extend(log_filter_notice(tenant, filter, is_wanted));
                }
                LeaderToNode::Announced(index) => {
                    self.apply(&mut interest);
                    self.acknowledge(index);
                }
                LeaderToNode::TakenOver(claim) => {
                    self.log_client.cut(claim, DisconnectCause::TakenOver);
                    has_takeover = true;
                }
                LeaderToNode::HeldClaims(claims) => self.confirmed_claims.extend(claims),
                LeaderToNode::HeldClaimsEnd(until) => self.reclaim(until),
                LeaderToNode::Will { tenant, position, message } => {
                    wills
                        .entry(tenant)
                        .or_default()
                        .push(LoggedWill { position, message: frame.slice_ref(message) });
                }
                LeaderToNode::Grant { sequence, lease_ms, time } => {
                    self.log_client.state.lock().clock = LogClock::at(time);
                    self.grant(sequence, lease_ms);
                }
                LeaderToNode::Message { position, publisher, filters, message } => {
                    self.handle_message(position, publisher, &filters, frame.slice_ref(message));
                }
                LeaderToNode::QueuesChanged { queues, until } => {
                    self.log_client.mark_missed_in(&queues, until);
                }
                LeaderToNode::Checkpoint(_) | LeaderToNode::Resumed => {}
                LeaderToNode::DeliveryStarted(position, changed) => {
                    self.log_client.handle_push_start(position, changed, self.resumption.is_resumed());
                }
                LeaderToNode::Missed(position) => self.log_client.mark_missed(position),
                LeaderToNode::Members { tenant, filter, members, present } => {
                    interest.extend(log_group_notice(tenant, filter, members, present));
                    self.log_client.offline_groups.lock().set(tenant, filter, members > 0 && present == 0);
                    self.log_client.groups_changed.notify_one();
                }
            }
        }
        self.apply(&mut interest);
        for (tenant, wills) in wills {
            self.log_client.publish_wills(tenant, wills);
        }
        if has_takeover && self.is_announced {
            // Any item shows that this node is alive, so the leader waits longer for its final report.
            self.acknowledge(self.announced);
        }
        Ok(())
    }

    fn track_announcement(&mut self, item: &LeaderToNode<'_>) {
        use LeaderToNode::{Announced, HeldClaims, Interest, Members};
        if self.resumption.observe(item) {
            // The leader announces the interest of persistent sessions from scratch. Until it has finished,
            // they are assumed to want every message.
            self.log_client.mesh.begin_log_interest();
            self.log_client.webhooks.begin();
            *self.log_client.shapes.write() = FilterShapes::default();
            self.log_client.offline_groups.lock().clear();
        }
        if !self.is_announced
            && matches!(item, HeldClaims(_) | Interest { .. } | Members { .. } | Announced(_))
        {
            self.progress_at = self.last_frame_at;
        }
    }

    fn reclaim(&mut self, until: Position) {
        self.log_client.reclaim(&std::mem::take(&mut self.confirmed_claims), until);
    }

    fn handle_message(
        &mut self,
        position: Position,
        publisher: Position,
        queues: &[Position],
        message: Bytes,
    ) {
        match &mut self.unverified {
            Some(PossiblyReplacedLog { skipped: (skipped, until), .. }) => {
                skipped.extend(queues);
                *until = position;
            }
            None if message.is_empty() => self.log_client.mark_missed_in(queues, position),
            None => self.log_client.deliver(position, publisher, queues, message),
        }
    }

    fn handle_response(&mut self, number: u64, result: LogCommandResult) {
        self.log_client.handle_response(number, result);
        let verified = self.unverified.take_if(|unverified| number > unverified.last_acknowledged);
        if let Some(PossiblyReplacedLog { skipped: (queues, until), .. }) = verified {
            self.log_client.mark_missed_in(&Vec::from_iter(queues), until);
        }
    }

    /// Handles the log's report that it expects the command with this number next.
    fn resend(&mut self, from: u64) -> Result<(), Status> {
        let mut state = self.log_client.state.lock();
        if from > state.last_acknowledged() {
            state.resend(from);
            return Ok(());
        }
        drop(state);
        *self.resumption = StreamResumption::default();
        self.log_client.reset();
        Err(Status::aborted("the message log was restored or replaced"))
    }

    /// Confirms that this node knows the interest of persistent sessions up to this log index.
    fn acknowledge(&mut self, index: u64) {
        self.announced = self.announced.max(index);
        self.log_client.webhooks.commit();
        if !std::mem::replace(&mut self.is_announced, true) {
            self.log_client.mesh.complete_log_interest();
        }
        let mut state = self.log_client.state.lock();
        state.committed = state.committed.max(Position::end_of(index));
        state.send(&NodeToLeader::AckInterest(index));
    }

    fn apply(&self, interest: &mut Vec<InterestNotice>) {
        if !interest.is_empty() {
            self.log_client.mesh.apply_log_interest(interest);
            interest.clear();
        }
    }
}

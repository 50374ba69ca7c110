//! Opens, reads and reopens the stream to the leader of the message log.

use std::collections::{HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use revoq_credentials::TenantName;
use revoq_credentials::will::WillDenial;
use revoq_message::Message;
use revoq_message_log::{COMMAND_BYTES_PORTABLE, Command, Down, Items, Position, Share, Up};
use revoq_mqtt::PACKET_SIZE_MAX;
use revoq_proto::v1::MessagesFrame;
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_routing::Notice;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::{Logged, Shard};
use crate::access::Shut;
use crate::clock::{self, Now, duration_millis};
use crate::messages::Publisher;
use crate::messages::mesh::{Keeper, kept_group_notice, kept_notice};

const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Short compared with an election, because clients wait during this backoff.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// A replica that does not open the stream within this time is considered unavailable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of renewals per lease duration.
const RENEWALS: u32 = 3;
/// The maximum size in bytes of a frame to or from a replica: the largest message that MQTT permits, plus
/// metadata.
const FRAME_MAX: usize = PACKET_SIZE_MAX as usize + 1024 * 1024;

/// Creates a client for a replica's message service.
pub(super) fn client(replica: Channel) -> MessagesClient<Channel> {
    MessagesClient::new(replica).max_decoding_message_size(FRAME_MAX)
}

/// The outgoing half of a stream.
struct Outgoing {
    shard: Arc<Shard>,
    stream: u64,
}

impl Stream for Outgoing {
    type Item = MessagesFrame;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MessagesFrame>> {
        self.shard.talk.lock().poll_frame(cx, self.stream)
    }
}

/// The incoming half of a stream.
struct Listener<'a> {
    shard: &'a Arc<Shard>,
    /// The sequence number of this process's last renewal, across all streams.
    sequence: &'a mut u64,
    renewals: VecDeque<Renewal>,
    heard: Instant,
    /// Whether the interest of persistent sessions has been fully announced.
    is_announced: bool,
    /// The claims that the log has confirmed so far.
    held: HashSet<Position>,
    /// The highest index that the leader has announced.
    announced: u64,
    /// Present until a response proves that the log has not been replaced since the previous stream.
    unverified: Option<Unverified>,
}

/// An outstanding request for a lease.
struct Renewal {
    sequence: u64,
    /// The time just before it was sent.
    sent: Now,
    /// The position of the last retained message that this node had seen by then.
    retained: Position,
}

/// The state of a stream whose log may have been replaced.
///
/// In a log that was replaced, a queue number may belong to another tenant. Pushed messages are therefore
/// skipped until the log has applied a new command, which it does only if it has all earlier ones.
struct Unverified {
    /// The highest command number that was acknowledged on earlier streams.
    answered: u64,
    /// The position of the last message that was skipped.
    skipped: Option<Position>,
}

impl Shard {
    /// Keeps a stream open to the current leader, starting when the log is first needed. Never returns.
    pub(crate) async fn run(self: Arc<Shard>) {
        self.needed.notified().await;
        let (mut pause, mut sequence) = (PAUSE_MIN, 0);
        loop {
            let (address, replica) = self.leader.current();
            let mut listener = Listener::new(&self, &mut sequence);
            let status = listener.listen(replica).await;
            let served = listener.is_announced;
            self.talk.lock().end();
            if served {
                tracing::info!(
                    replica = address,
                    reason = status.message(),
                    "the stream to the message log ended"
                );
                pause = PAUSE_MIN;
            } else {
                tracing::debug!(
                    replica = address,
                    reason = status.message(),
                    "the replica did not serve the message log"
                );
            }
            self.note_failure(address, status.message());
            let named = status.metadata().get("leader").and_then(|leader| leader.to_str().ok());
            if !named.is_some_and(|leader| self.prefer(leader)) {
                self.leader.failed(address);
            }
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.5))).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Selects the replica with this address for the next attempt. Returns `false` if it is unknown.
    fn prefer(&self, leader: &str) -> bool {
        for _ in self.leader.addresses() {
            match self.leader.current() {
                (address, _) if address == leader => return true,
                (address, _) => self.leader.failed(address),
            }
        }
        false
    }

    /// Cuts the connection that made this claim, because it has lost its client id.
    pub(super) fn cut(&self, claim: Position, why: Shut) {
        let entry = self.talk.lock().claimant(claim).cloned();
        if entry.is_some_and(|entry| entry.cut(why)) {
            self.metrics.cuts.of(why).inc();
        }
    }

    /// Publishes a disconnected client's will to all subscribers that the log does not serve.
    fn publish_will(&self, tenant: &str, position: Position, will: Bytes) {
        let (Ok(tenant), Some(will)) = (tenant.parse::<TenantName>(), self.epoch.decode(will)) else {
            return tracing::error!(tenant, "the log sent a will that cannot be read");
        };
        // Until the log authorizes wills, it forwards whatever a node of an earlier release stored.
        if will.topic().is_system() && will.topic().bridge_id().is_none() {
            self.metrics.dropped_wills(WillDenial::ReservedTopic).inc();
            return self.tell(&Command::Spoken(position));
        }
        let standing = if will.retain() { position } else { Position::START };
        let space = self.router.space(&tenant);
        let groups = space.kept_groups(&will, 0);
        groups.iter().for_each(|group| self.share(&tenant, &will, *group));
        let will = Arc::new(will);
        space.show(&will, None);
        space.publish_logged((&will, standing), &groups, Publisher::default());
        self.tell(&Command::Spoken(position));
    }
}

impl Keeper for Shard {
    fn share(&self, tenant: &TenantName, message: &Message, group: u64) {
        let message = self.epoch.encode(message);
        let share = Share { tenant: tenant.as_str(), message: &message, groups: vec![group] };
        self.tell(&Command::Share(share));
    }
}

impl<'a> Listener<'a> {
    fn new(shard: &'a Arc<Shard>, sequence: &'a mut u64) -> Listener<'a> {
        let (renewals, heard) = (VecDeque::new(), Instant::now());
        let answered = shard.talk.lock().last_answered();
        let unverified = (answered > 0).then_some(Unverified { answered, skipped: None });
        let (is_announced, held, announced) = (false, HashSet::new(), 0);
        Listener { shard, sequence, renewals, heard, is_announced, held, announced, unverified }
    }

    /// Reads the stream until it ends, and returns the reason.
    async fn listen(&mut self, replica: Channel) -> Status {
        let Err(status) = self.try_listen(replica).await;
        status
    }

    async fn try_listen(&mut self, replica: Channel) -> Result<std::convert::Infallible, Status> {
        let stream = self.shard.begin();
        let mut client = client(replica);
        let opening = client.serve(Outgoing { shard: self.shard.clone(), stream });
        let opened = timeout(OPEN_TIMEOUT, opening).await;
        let opened = opened.map_err(|_| Status::unavailable("the replica did not open the stream in time"))??;
        let stated =
            opened.metadata().get("command-bytes-max").and_then(|max| max.to_str().ok()?.parse().ok());
        let mut frames = opened.into_inner();
        // The leader now announces the interest of persistent sessions from scratch. Until it has finished,
        // they are assumed to want every message.
        self.shard.mesh.begin_kept();
        self.shard.talk.lock().open(stated.unwrap_or(COMMAND_BYTES_PORTABLE));
        self.heard = Instant::now();
        let mut renew_at = self.heard;
        loop {
            tokio::select! {
                biased;
                frame = frames.message() => {
                    let frame = frame?.ok_or_else(|| Status::unavailable("the replica ended the stream"))?;
                    self.heard = Instant::now();
                    self.take(&frame.items)?;
                }
                () = sleep_until(renew_at) => {
                    let lease = self.shard.view.load().settings().lease;
                    self.check_life(lease)?;
                    self.renew();
                    renew_at = Instant::now() + lease / RENEWALS;
                }
            }
        }
    }

    /// Detects a replica that is silent or no longer the leader. Its stream stays open but renews no lease.
    fn check_life(&self, lease: Duration) -> Result<(), Status> {
        if self.heard.elapsed() > lease {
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
        let (sequence, retained) = (*self.sequence, self.shard.mesh.last_retained());
        self.renewals.push_back(Renewal { sequence, sent: clock::now(), retained });
        self.shard.talk.lock().say(&Up::Renew(*self.sequence));
    }

    fn grant(&mut self, granted: u64, lease_ms: u64) {
        while let Some(Renewal { sequence, sent, retained }) =
            self.renewals.pop_front_if(|renewal| renewal.sequence <= granted)
        {
            if sequence == granted {
                self.shard.freshness.grant(sent, lease_ms);
                self.shard.note_lease();
                // The leader has announced everything that was committed before the renewal. A later position
                // is from a log that was replaced, and reads would wait for it forever.
                if retained.index() > self.announced {
                    self.shard.mesh.rewind_retained(retained, Position::end_of(self.announced));
                }
            }
        }
    }

    fn take(&mut self, frame: &Bytes) -> Result<(), Status> {
        let (mut items, mut interest) = (Items::new(frame), Vec::new());
        while let Some(item) =
            items.take::<Down<'_>>().map_err(|error| Status::data_loss(error.to_string()))?
        {
            match item {
                Down::Answer { number, position, outcome } => {
                    self.answer(number, Logged { position, outcome });
                }
                Down::Gap(from) => self.resend(from)?,
                Down::Interest { tenant, filter, is_wanted, .. } => {
                    interest.extend(kept_notice(tenant, filter, is_wanted));
                }
                Down::Announced(index) => {
                    self.apply(&mut interest);
                    self.acknowledge(index);
                }
                Down::TakenOver(claim) => self.shard.cut(claim, Shut::TakenOver),
                Down::Held(claims) => self.held.extend(claims),
                Down::HeldAll(until) => {
                    let held = std::mem::take(&mut self.held);
                    self.shard.claim_back(&held, until);
                }
                Down::Will { tenant, position, message } => {
                    self.shard.publish_will(tenant, position, frame.slice_ref(message));
                }
                Down::Grant { sequence, lease_ms, time } => {
                    self.shard.talk.lock().set_time(time);
                    self.grant(sequence, lease_ms);
                }
                Down::Message { position, publisher, filters, message } => match &mut self.unverified {
                    Some(unverified) => unverified.skipped = Some(position),
                    None if message.is_empty() => self.shard.miss_in(&filters, position),
                    None => self.shard.deliver(position, publisher, &filters, frame.slice_ref(message)),
                },
                Down::From(position) => self.shard.feed(position),
                Down::Missed(position) => self.shard.miss(position),
                Down::Members { tenant, filter, members, present } => {
                    interest.extend(kept_group_notice(tenant, filter, members, present));
                }
            }
        }
        self.apply(&mut interest);
        Ok(())
    }

    fn answer(&mut self, number: u64, logged: Logged) {
        self.shard.answer(number, logged);
        let verified = self.unverified.take_if(|unverified| number > unverified.answered);
        if let Some(skipped) = verified.and_then(|verified| verified.skipped) {
            self.shard.miss(skipped);
        }
    }

    /// Handles the log's report that it expects the command with this number next.
    fn resend(&self, from: u64) -> Result<(), Status> {
        let mut talk = self.shard.talk.lock();
        if from > talk.last_answered() {
            talk.resend(from);
            return Ok(());
        }
        drop(talk);
        self.shard.start_over();
        Err(Status::aborted("the message log was restored or replaced"))
    }

    /// Confirms that this node knows the interest of persistent sessions up to this log index.
    fn acknowledge(&mut self, index: u64) {
        self.announced = self.announced.max(index);
        if !std::mem::replace(&mut self.is_announced, true) {
            self.shard.mesh.complete_kept();
        }
        self.shard.talk.lock().say(&Up::Known(index));
    }

    fn apply(&self, interest: &mut Vec<Notice>) {
        if !interest.is_empty() {
            self.shard.mesh.apply_kept(interest);
            interest.clear();
        }
    }
}

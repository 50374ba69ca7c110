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
use revoq_mqtt::PACKET_SIZE_MAX;
use revoq_proto::v1::MessagesFrame;
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_routing::Notice;
use revoq_shard::{Command, Down, Items, Position, Share, Up};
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
    /// Outstanding renewals, each with the time just before it was sent.
    renewals: VecDeque<(u64, Now)>,
    heard: Instant,
    /// Whether the interest of persistent sessions has been fully announced.
    is_announced: bool,
    /// The claims that the log has confirmed so far.
    held: HashSet<Position>,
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
                tracing::warn!(replica = address, reason = status.message(), "the log of messages was lost");
                pause = PAUSE_MIN;
            } else {
                tracing::debug!(
                    replica = address,
                    reason = status.message(),
                    "not served by the log of messages"
                );
            }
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
        if will.topic().is_system() {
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
        Listener { shard, sequence, renewals, heard, is_announced: false, held: HashSet::new() }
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
        let mut frames = opened.map_err(|_| Status::unavailable("no answer to Serve"))??.into_inner();
        // The leader now announces the interest of persistent sessions from scratch. Until it has finished,
        // they are assumed to want every message.
        self.shard.mesh.begin_kept();
        self.shard.talk.lock().open();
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
        let oldest = self.renewals.front().map(|(_, sent)| clock::now().boot.saturating_sub(sent.boot));
        if oldest.is_some_and(|waited| waited > duration_millis(lease)) {
            return Err(Status::unavailable("the replica grants no lease"));
        }
        Ok(())
    }

    fn renew(&mut self) {
        *self.sequence += 1;
        // The lease is measured from before the request is sent.
        self.renewals.push_back((*self.sequence, clock::now()));
        self.shard.talk.lock().say(&Up::Renew(*self.sequence));
    }

    fn grant(&mut self, granted: u64, lease_ms: u64) {
        while let Some((sequence, sent)) = self.renewals.pop_front_if(|(sequence, _)| *sequence <= granted) {
            if sequence == granted {
                self.shard.freshness.grant(sent, lease_ms);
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
                    self.shard.answer(number, Logged { position, outcome });
                }
                Down::Gap(from) => self.shard.talk.lock().resend(from),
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
                Down::Message { position, publisher, filters, message } => {
                    self.shard.deliver(position, publisher, &filters, frame.slice_ref(message));
                }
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

    /// Confirms that this node knows the interest of persistent sessions up to this log index.
    fn acknowledge(&mut self, index: u64) {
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

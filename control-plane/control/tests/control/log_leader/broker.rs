//! A fake broker node for the message log. It resends each command until the leader responds.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use revoq_message::{ClockEpoch, Message, MonotonicMillis, StreamId, SubscriptionParameters};
use revoq_message_log::{
    ClaimCommand, Client, CommandQueue, Fingerprint, FirstOrDuplicate, FrameDecoder, LeaderToNode,
    LogCommand, NodeToLeader, Outcome, Position, PublishCommand, Session, SubscribeCommand, Will,
};
use revoq_mqtt::{Publish as Packet, PublishProperties, QoS, SubscribeOptions};
use revoq_proto::client::Tls;
use revoq_proto::v1::MessagesFrame;
use revoq_proto::v1::messages_client::MessagesClient;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::support::{TENANT, TestCluster, until};

/// The timeout for any response, long enough to cover a leader failover.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a lease is requested.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

/// One process of a broker node.
pub(crate) struct FakeLogClient {
    incarnation: [u8; 16],
    replicas: Vec<Channel>,
    queue: CommandQueue,
    stream: Option<(mpsc::Sender<MessagesFrame>, Streaming<MessagesFrame>)>,
    /// The number of lease requests so far.
    renewals: u64,
    /// Whether a lease was granted on the current stream.
    pub(crate) has_lease: bool,
    responses: BTreeMap<u64, (Position, Outcome)>,
    /// The positions and payloads of messages delivered for persistent sessions.
    pub(crate) messages: Vec<(Position, String)>,
    pub(crate) wills: Vec<String>,
    /// The topic filters that persistent sessions subscribe to.
    pub(crate) interest: Vec<String>,
}

impl FakeLogClient {
    /// Creates a process of the node that the `replicas` channels authenticate as.
    pub(crate) fn new(replicas: Vec<Channel>, incarnation: u8) -> FakeLogClient {
        FakeLogClient {
            incarnation: [incarnation; 16],
            replicas,
            queue: CommandQueue::default(),
            stream: None,
            renewals: 0,
            has_lease: false,
            responses: BTreeMap::new(),
            messages: Vec::new(),
            wills: Vec::new(),
            interest: Vec::new(),
        }
    }

    /// Joins a new node and creates a channel to each replica.
    pub(crate) async fn join(replicas: &TestCluster, count: usize, name: &str) -> Result<FakeLogClient> {
        let tls = replicas.join_broker(name).await?;
        Ok(FakeLogClient::new(channels(replicas, count, &tls)?, 1))
    }

    /// Opens a stream to the leader.
    async fn open(&mut self) -> Result<()> {
        let incarnation = self.incarnation.to_vec();
        let replicas = self.replicas.clone();
        let stream = until("a replica serves the node", async || {
            let mut refusals = Vec::new();
            for channel in &replicas {
                let (sender, frames) = mpsc::channel(64);
                sender
                    .send(MessagesFrame { incarnation: incarnation.clone().into(), ..Default::default() })
                    .await?;
                let mut client = MessagesClient::new(channel.clone());
                let served = timeout(Duration::from_secs(2), client.serve(ReceiverStream::new(frames))).await;
                match served {
                    Ok(Ok(stream)) => return Ok(Some((sender, stream.into_inner()))),
                    refused => refusals.push(refused.map(|refused| refused.map(drop))),
                }
            }
            bail!("{refusals:?}")
        });
        self.stream = Some(stream.await?);
        self.interest.clear();
        self.has_lease = false;
        self.queue.open(Vec::new());
        Ok(())
    }

    /// Sends pending items and waits briefly for one frame. Reopens the stream if it has ended.
    pub(crate) async fn poll(&mut self) -> Result<()> {
        if self.stream.is_none() {
            self.open().await?;
        }
        if !self.has_lease {
            self.renewals += 1;
            self.queue.send_item(&NodeToLeader::Renew(self.renewals));
        }
        let Some((sender, frames)) = &mut self.stream else { return Ok(()) };
        while let Some(items) = self.queue.take_frame() {
            // If the stream has ended, the read below detects it.
            let _ = sender.send(MessagesFrame { items: items.into(), ..Default::default() }).await;
        }
        match timeout(RENEWAL_INTERVAL, frames.message()).await {
            Ok(Ok(Some(frame))) => self.handle_frame(&frame.items),
            Ok(Ok(None) | Err(_)) => {
                self.queue.close();
                self.stream = None;
                Ok(())
            }
            Err(_) => Ok(()),
        }
    }

    fn handle_frame(&mut self, frame: &[u8]) -> Result<()> {
        let mut items = FrameDecoder::new(frame);
        while let Some(item) = items.take::<LeaderToNode<'_>>()? {
            match item {
                LeaderToNode::Response { number, position, outcome } => {
                    if self.queue.handle_response(number) == FirstOrDuplicate::First {
                        ensure!(
                            self.responses.insert(number, (position, outcome)).is_none(),
                            "two responses"
                        );
                    }
                }
                LeaderToNode::Gap(from) => self.queue.resend(from),
                LeaderToNode::Message { position, message, .. } => {
                    self.messages.push((position, payload(message)?));
                }
                LeaderToNode::Interest { filter, is_wanted, .. } => {
                    self.interest.retain(|known| known != filter);
                    self.interest.extend(is_wanted.then(|| filter.to_owned()));
                }
                LeaderToNode::Announced(index) => self.queue.send_item(&NodeToLeader::AckInterest(index)),
                LeaderToNode::Will { message, .. } => self.wills.push(payload(message)?),
                LeaderToNode::Grant { lease_ms, .. } => self.has_lease = lease_ms > 0,
                LeaderToNode::DeliveryStarted(..)
                | LeaderToNode::Missed(_)
                | LeaderToNode::Checkpoint(_)
                | LeaderToNode::Resumed
                | LeaderToNode::Share(_)
                | LeaderToNode::QueuesChanged { .. }
                | LeaderToNode::TakenOver(_)
                | LeaderToNode::Members { .. }
                | LeaderToNode::HeldClaims(_)
                | LeaderToNode::HeldClaimsEnd(_) => {}
            }
        }
        Ok(())
    }

    /// Renews the lease on a separate stream to the first replica, and waits for the grant on the main stream.
    pub(crate) async fn renew_urgently(&mut self) -> Result<()> {
        self.renewals += 1;
        let renewal = NodeToLeader::UrgentRenew { incarnation: self.incarnation, sequence: self.renewals };
        let frame = MessagesFrame { items: renewal.to_frame().into(), ..Default::default() };
        let _open = MessagesClient::new(self.replicas[0].clone()).serve(tokio_stream::once(frame)).await?;
        let (_, frames) = self.stream.as_mut().context("no stream")?;
        loop {
            let frame = timeout(RESPONSE_TIMEOUT, frames.message()).await??.context("the stream ended")?;
            let mut items = FrameDecoder::new(&frame.items);
            while let Some(item) = items.take()? {
                if matches!(item, LeaderToNode::Grant { sequence, .. } if sequence == self.renewals) {
                    return Ok(());
                }
            }
        }
    }

    /// Polls the stream until `holds` returns `true`.
    pub(crate) async fn until(&mut self, what: &str, holds: impl Fn(&FakeLogClient) -> bool) -> Result<()> {
        let end = Instant::now() + RESPONSE_TIMEOUT;
        while !holds(self) {
            ensure!(Instant::now() < end, "timed out waiting until {what}");
            self.poll().await?;
        }
        Ok(())
    }

    /// Queues a command and returns its number.
    pub(crate) fn enqueue(&mut self, command: &LogCommand<'_>) -> Result<u64> {
        self.queue.command(command).context("the command queue is full")
    }

    /// Waits for the response to a command.
    pub(crate) async fn response(&mut self, number: u64) -> Result<(Position, Outcome)> {
        self.until("the response arrives", |broker| broker.responses.contains_key(&number)).await?;
        self.responses.get(&number).copied().context("no response")
    }

    pub(crate) async fn execute(&mut self, command: &LogCommand<'_>) -> Result<Outcome> {
        let number = self.enqueue(command)?;
        Ok(self.response(number).await?.1)
    }

    /// Connects a client and returns its session.
    pub(crate) async fn claim(&mut self, claim: ClaimCommand<'_>) -> Result<Session<'static>> {
        match self.execute(&LogCommand::Claim(claim)).await? {
            Outcome::Claimed { session, claim, .. } => Ok(Session { tenant: TENANT, number: session, claim }),
            other => bail!("the claim failed: {other:?}"),
        }
    }

    /// Subscribes the session at QoS 1 and returns the position of the queue.
    pub(crate) async fn subscribe(&mut self, session: Session<'_>, filter: &str) -> Result<Position> {
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        let mut terms = Vec::new();
        SubscriptionParameters { options, id: None, stream: StreamId(0), is_mapped: false }
            .encode(&mut terms);
        match self
            .execute(&LogCommand::Subscribe(SubscribeCommand { session, filter, terms: &terms, group: None }))
            .await?
        {
            Outcome::Subscribed { filter: Some(queue), .. } => Ok(queue),
            other => bail!("the subscription failed: {other:?}"),
        }
    }

    /// Publishes a message from a client without a session, and returns the command number.
    pub(crate) fn publish(&mut self, message: &[u8]) -> Result<u64> {
        self.enqueue(&publish_command(TENANT, message))
    }
}

pub(crate) fn publish_command<'b>(tenant: &'b str, message: &'b [u8]) -> LogCommand<'b> {
    LogCommand::Publish(PublishCommand {
        tenant,
        session: None,
        packet_id: 0,
        message,
        groups: Vec::new(),
        claimant: None,
        routed_groups: None,
        must_retain: None,
    })
}

pub(crate) fn channels(replicas: &TestCluster, count: usize, tls: &Tls) -> Result<Vec<Channel>> {
    (0..count).map(|n| replicas.channel_as(n, tls)).collect()
}

/// Returns a claim with a session expiry of one hour.
pub(crate) fn claim<'b>(
    id: &'b str,
    fingerprints: &[Fingerprint],
    will: Option<&'b [u8]>,
) -> ClaimCommand<'b> {
    ClaimCommand {
        client: Client { tenant: TENANT, device: "pump", id },
        clean_start: false,
        expiry_s: 3_600,
        fingerprints: fingerprints.to_vec(),
        revision: 0,
        will: will.map(|message| Will { message, delay_s: 0 }),
        until: None,
        denied_will: None,
        yields_after: None,
        origin: None,
        connections_max: None,
    }
}

/// Returns a QoS 1 message in wire format.
pub(crate) fn message(topic: &str, retain: bool, payload: &str) -> Vec<u8> {
    let topic = topic.parse().expect("a topic");
    let payload = Bytes::copy_from_slice(payload.as_bytes());
    let properties = PublishProperties::default();
    let packet =
        Packet { dup: false, qos: QoS::AtLeastOnce, retain, topic, packet_id: None, properties, payload };
    let mut bytes = Vec::new();
    Message::new(packet, MonotonicMillis(0)).encode(ClockEpoch(0), &mut bytes);
    bytes
}

pub(crate) fn payload(message: &[u8]) -> Result<String> {
    let message = Message::decode(&mut Bytes::copy_from_slice(message), ClockEpoch(0));
    let message = message.ok().context("cannot decode the stored message")?;
    Ok(String::from_utf8_lossy(message.payload()).into_owned())
}

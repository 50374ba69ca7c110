//! A fake broker node for the message log. It resends each command until the leader responds.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use revoq_message::{Epoch, Message, StreamId, SubscriptionTerms, Tick};
use revoq_message_log::{
    Claim, Client, Command, Down, Fingerprint, Heard, Items, Line, Outcome, Position, Publish, Session,
    Subscribe, Up, Will,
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

use crate::support::{Replicas, TENANT, until};

/// The timeout for any response, long enough to cover a leader failover.
const WITHIN: Duration = Duration::from_secs(30);
/// How often a lease is requested.
const RENEWAL: Duration = Duration::from_millis(200);

/// One process of a broker node.
pub(crate) struct Broker {
    incarnation: [u8; 16],
    replicas: Vec<Channel>,
    line: Line,
    stream: Option<(mpsc::Sender<MessagesFrame>, Streaming<MessagesFrame>)>,
    /// The number of lease requests so far.
    renewals: u64,
    /// Whether a lease was granted on the current stream.
    pub(crate) has_lease: bool,
    answers: BTreeMap<u64, (Position, Outcome)>,
    /// The positions and payloads of messages delivered for persistent sessions.
    pub(crate) messages: Vec<(Position, String)>,
    pub(crate) wills: Vec<String>,
    /// The topic filters that persistent sessions subscribe to.
    pub(crate) wanted: Vec<String>,
}

impl Broker {
    /// Creates a process of the node that the `replicas` channels authenticate as.
    pub(crate) fn new(replicas: Vec<Channel>, incarnation: u8) -> Broker {
        Broker {
            incarnation: [incarnation; 16],
            replicas,
            line: Line::default(),
            stream: None,
            renewals: 0,
            has_lease: false,
            answers: BTreeMap::new(),
            messages: Vec::new(),
            wills: Vec::new(),
            wanted: Vec::new(),
        }
    }

    /// Joins a new node and creates a channel to each replica.
    pub(crate) async fn join(replicas: &Replicas, count: usize, name: &str) -> Result<Broker> {
        let tls = replicas.join_broker(name).await?;
        Ok(Broker::new(channels(replicas, count, &tls)?, 1))
    }

    /// Opens a stream to the leader.
    async fn open(&mut self) -> Result<()> {
        let (incarnation, replicas) = (self.incarnation.to_vec(), self.replicas.clone());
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
        self.wanted.clear();
        self.has_lease = false;
        self.line.open(Vec::new());
        Ok(())
    }

    /// Sends pending items and waits briefly for one frame. Reopens the stream if it has ended.
    pub(crate) async fn go_on(&mut self) -> Result<()> {
        if self.stream.is_none() {
            self.open().await?;
        }
        if !self.has_lease {
            self.renewals += 1;
            self.line.say(&Up::Renew(self.renewals));
        }
        let Some((sender, frames)) = &mut self.stream else { return Ok(()) };
        while let Some(items) = self.line.take_frame() {
            // If the stream has ended, the read below detects it.
            let _ = sender.send(MessagesFrame { items: items.into(), ..Default::default() }).await;
        }
        match timeout(RENEWAL, frames.message()).await {
            Ok(Ok(Some(frame))) => self.hear(&frame.items),
            Ok(Ok(None) | Err(_)) => {
                self.line.close();
                self.stream = None;
                Ok(())
            }
            Err(_) => Ok(()),
        }
    }

    fn hear(&mut self, frame: &[u8]) -> Result<()> {
        let mut items = Items::new(frame);
        while let Some(item) = items.take::<Down<'_>>()? {
            match item {
                Down::Answer { number, position, outcome } => {
                    if self.line.answered(number) == Heard::First {
                        ensure!(self.answers.insert(number, (position, outcome)).is_none(), "two responses");
                    }
                }
                Down::Gap(from) => self.line.resend(from),
                Down::Message { position, message, .. } => self.messages.push((position, payload(message)?)),
                Down::Interest { filter, is_wanted, .. } => {
                    self.wanted.retain(|known| known != filter);
                    self.wanted.extend(is_wanted.then(|| filter.to_owned()));
                }
                Down::Announced(index) => self.line.say(&Up::Known(index)),
                Down::Will { message, .. } => self.wills.push(payload(message)?),
                Down::Grant { lease_ms, .. } => self.has_lease = lease_ms > 0,
                Down::From(_)
                | Down::Missed(_)
                | Down::TakenOver(_)
                | Down::Members { .. }
                | Down::Held(_)
                | Down::HeldAll(_) => {}
            }
        }
        Ok(())
    }

    /// Polls the stream until `holds` returns `true`.
    pub(crate) async fn until(&mut self, what: &str, holds: impl Fn(&Broker) -> bool) -> Result<()> {
        let end = Instant::now() + WITHIN;
        while !holds(self) {
            ensure!(Instant::now() < end, "timed out waiting until {what}");
            self.go_on().await?;
        }
        Ok(())
    }

    /// Queues a command and returns its number.
    pub(crate) fn say(&mut self, command: &Command<'_>) -> Result<u64> {
        self.line.command(command).context("the command queue is full")
    }

    /// Waits for the response to a command.
    pub(crate) async fn answer(&mut self, number: u64) -> Result<(Position, Outcome)> {
        self.until("the response arrives", |broker| broker.answers.contains_key(&number)).await?;
        self.answers.get(&number).copied().context("no response")
    }

    pub(crate) async fn ask(&mut self, command: &Command<'_>) -> Result<Outcome> {
        let number = self.say(command)?;
        Ok(self.answer(number).await?.1)
    }

    /// Connects a client and returns its session.
    pub(crate) async fn claim(&mut self, claim: Claim<'_>) -> Result<Session<'static>> {
        match self.ask(&Command::Claim(claim)).await? {
            Outcome::Claimed { session, claim, .. } => Ok(Session { tenant: TENANT, number: session, claim }),
            other => bail!("the claim failed: {other:?}"),
        }
    }

    /// Subscribes the session at QoS 1 and returns the position of the queue.
    pub(crate) async fn subscribe(&mut self, session: Session<'_>, filter: &str) -> Result<Position> {
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        let mut terms = Vec::new();
        SubscriptionTerms { options, id: None, stream: StreamId(0), is_mapped: false }.encode(&mut terms);
        match self.ask(&Command::Subscribe(Subscribe { session, filter, terms: &terms, group: None })).await?
        {
            Outcome::Subscribed { filter: Some(queue), .. } => Ok(queue),
            other => bail!("the subscription failed: {other:?}"),
        }
    }

    /// Publishes a message from a client without a session, and returns the command number.
    pub(crate) fn publish(&mut self, message: &[u8]) -> Result<u64> {
        self.say(&Command::Publish(Publish {
            tenant: TENANT,
            session: None,
            packet_id: 0,
            message,
            groups: Vec::new(),
        }))
    }
}

pub(crate) fn channels(replicas: &Replicas, count: usize, tls: &Tls) -> Result<Vec<Channel>> {
    (0..count).map(|n| replicas.channel_as(n, tls)).collect()
}

/// Returns a claim with a session expiry of one hour.
pub(crate) fn claim<'b>(id: &'b str, fingerprints: &[Fingerprint], will: Option<&'b [u8]>) -> Claim<'b> {
    Claim {
        client: Client { tenant: TENANT, device: "pump", id },
        clean_start: false,
        expiry_s: 3_600,
        fingerprints: fingerprints.to_vec(),
        revision: 0,
        will: will.map(|message| Will { message, delay_s: 0 }),
        until: None,
        denied_will: None,
    }
}

/// Returns a QoS 1 message in wire format.
pub(crate) fn message(topic: &str, retain: bool, payload: &str) -> Vec<u8> {
    let (topic, payload) = (topic.parse().expect("a topic"), Bytes::copy_from_slice(payload.as_bytes()));
    let properties = PublishProperties::default();
    let packet =
        Packet { dup: false, qos: QoS::AtLeastOnce, retain, topic, packet_id: None, properties, payload };
    let mut bytes = Vec::new();
    Message::new(packet, Tick(0)).encode(Epoch(0), &mut bytes);
    bytes
}

pub(crate) fn payload(message: &[u8]) -> Result<String> {
    let message = Message::decode(&mut Bytes::copy_from_slice(message), Epoch(0));
    let message = message.ok().context("cannot decode the stored message")?;
    Ok(String::from_utf8_lossy(message.payload()).into_owned())
}

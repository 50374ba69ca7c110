//! A simulated broker node: it follows the watch protocol like a real one, but does not apply events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Result;
use prost::Message as _;
use rand::RngExt as _;
use revoq_lease::StreamNotices;
use revoq_proto::GRPC_MESSAGE_MAX;
use revoq_proto::client::{ControlChannel, Options, Tls};
use revoq_proto::v1::broker_message::{Ack, Hello, Message as Outbound, Renew};
use revoq_proto::v1::control_message::{Grant, Message as Inbound};
use revoq_proto::v1::{self, BrokerMessage};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::transport::Channel;

use super::counters::{AtomicWatcherStatus, SharedWatcherCounters};
use super::join::JoinedNode;
use super::notices;
use crate::system::clock::now_ns;

const OUTBOUND_MAX: usize = 256;
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The lease duration that is assumed until the first grant.
const LEASE: Duration = Duration::from_secs(5);
const RENEWALS: u32 = 3;

/// A broker node that only watches.
pub(super) struct SimulatedBroker {
    member: JoinedNode,
    replicas: Arc<[String]>,
    counts: Arc<SharedWatcherCounters>,
    shared_status: Arc<AtomicWatcherStatus>,
    incarnation: [u8; 16],
    /// The revision of its view.
    revision: u64,
    lease: Duration,
    /// When its lease expires.
    fresh_until: Option<Instant>,
    /// Changes with each notice that this broker is overdue. `None` if it requests no notices.
    overdue: Option<watch::Sender<()>>,
    /// The current channel, until a lease allows the requests for notices to start on it.
    unused_channel: Option<ControlChannel>,
    receiving: Option<AbortOnDropHandle<()>>,
}

/// The state of one watch stream.
struct WatchStreamState {
    out: mpsc::Sender<BrokerMessage>,
    renewals: VecDeque<(u64, Instant)>,
    sequence: u64,
    last_received: Instant,
}

impl SimulatedBroker {
    pub(super) fn new(
        member: JoinedNode,
        replicas: Arc<[String]>,
        counts: Arc<SharedWatcherCounters>,
        shared_status: Arc<AtomicWatcherStatus>,
    ) -> SimulatedBroker {
        let incarnation = rand::random();
        SimulatedBroker {
            member,
            replicas,
            counts,
            shared_status,
            incarnation,
            revision: 0,
            lease: LEASE,
            fresh_until: None,
            overdue: None,
            unused_channel: None,
            receiving: None,
        }
    }

    /// Watches forever. Each change of `drops` drops the connection.
    pub(super) async fn run(mut self, mut drops: watch::Receiver<u64>, has_notices: bool) -> Result<()> {
        self.overdue = has_notices.then(|| watch::Sender::new(()));
        let mut lost = 0;
        let mut pause = PAUSE_MIN;
        loop {
            // Dropping the previous channel closed all its connections.
            let channel = self.channel()?;
            self.unused_channel = Some(channel.clone());
            while lost > 0 {
                let (address, _) = channel.current();
                channel.failed(address);
                lost -= 1;
            }
            loop {
                let (address, replica) = channel.current();
                let index = self.replicas.iter().position(|other| other == address).unwrap_or_default();
                self.shared_status.stream_requested(index, now_ns());
                self.counts.with(|counters| counters.streams += 1);
                let ended = tokio::select! {
                    ended = self.watch(replica) => Some(ended),
                    _ = drops.changed() => None,
                };
                let served = self.shared_status.granted_ns.load(Ordering::SeqCst) > 0;
                self.shared_status.stream_ended();
                pause = if served { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
                let Some(status) = ended else {
                    lost = 1;
                    self.receiving = None;
                    break;
                };
                self.counts
                    .with(|counters| *counters.lost.entry(status.message().to_owned()).or_default() += 1);
                channel.failed(address);
                self.wait(pause).await;
            }
            self.wait(pause).await;
        }
    }

    async fn wait(&self, pause: Duration) {
        let jitter = rand::rng().random_range(0.5..1.5);
        tokio::time::sleep(pause.mul_f64(jitter)).await;
    }

    fn channel(&self) -> Result<ControlChannel> {
        let tls = Tls::from(self.member.identity.clone());
        let channel = ControlChannel::new(&self.replicas, &tls, Options::default())?;
        Ok(channel.in_order_of(self.member.node))
    }

    /// Runs one stream and returns why it ended.
    async fn watch(&mut self, replica: Channel) -> Status {
        let (out, outbound) = mpsc::channel(OUTBOUND_MAX);
        let mut stream =
            WatchStreamState { out, renewals: VecDeque::new(), sequence: 0, last_received: Instant::now() };
        match self.serve(&mut stream, replica, outbound).await {
            Ok(()) => Status::unavailable("the replica ended the stream"),
            Err(status) => status,
        }
    }

    async fn serve(
        &mut self,
        stream: &mut WatchStreamState,
        replica: Channel,
        outbound: mpsc::Receiver<BrokerMessage>,
    ) -> Result<(), Status> {
        let hello = Hello {
            incarnation: self.incarnation.to_vec().into(),
            revision: self.revision,
            features: revoq_credentials::features::known(),
            ..Hello::default()
        };
        stream.send(Outbound::Hello(hello)).await?;
        let mut client =
            v1::node_client::NodeClient::new(replica).max_decoding_message_size(GRPC_MESSAGE_MAX);
        let opening = tokio::time::timeout(OPEN_TIMEOUT, client.watch(ReceiverStream::new(outbound)));
        let late = |_| Status::deadline_exceeded("the Watch call timed out");
        let mut inbound = opening.await.map_err(late)??.into_inner();
        stream.last_received = Instant::now();
        let mut renew_at = tokio::time::Instant::now();
        let mut overdue = self.overdue.clone().unwrap_or_default().subscribe();
        let mut notices = StreamNotices::default();
        loop {
            tokio::select! {
                biased;
                message = inbound.message() => {
                    let Some(message) = message? else { return Ok(()) };
                    stream.last_received = Instant::now();
                    self.handle_message(stream, message).await?;
                }
                Ok(()) = overdue.changed(), if self.overdue.is_some() => {
                    if notices.handle_notice(Duration::from_nanos(now_ns()), stream.last_received.elapsed()) {
                        return Err(Status::unavailable("the leader reported the broker as overdue"));
                    }
                }
                () = tokio::time::sleep_until(renew_at) => {
                    stream.check_liveness(self.lease)?;
                    stream.renew(self.revision).await?;
                    renew_at = tokio::time::Instant::now() + self.lease / RENEWALS;
                }
            }
        }
    }

    async fn handle_message(
        &mut self,
        stream: &mut WatchStreamState,
        message: v1::ControlMessage,
    ) -> Result<(), Status> {
        match message.message {
            Some(Inbound::Events(events)) => {
                let mut seen = Vec::with_capacity(events.events.len());
                for event in events.events {
                    let event = v1::Event::decode(event)
                        .map_err(|error| Status::data_loss(format!("cannot decode an event: {error}")))?;
                    seen.push((event.revision, event.revision > self.revision));
                    self.revision = self.revision.max(event.revision);
                }
                stream.send(Outbound::Ack(Ack { revision: self.revision, cuts: Vec::new() })).await?;
                self.acknowledged(&seen);
            }
            Some(Inbound::Snapshot(chunk)) => {
                if chunk.first {
                    self.shared_status.snapshot.store(true, Ordering::SeqCst);
                    self.counts.with(|counters| counters.snapshots += 1);
                }
                if chunk.last {
                    self.revision = chunk.revision;
                    stream.send(Outbound::Ack(Ack { revision: self.revision, cuts: Vec::new() })).await?;
                }
            }
            Some(Inbound::Progress(progress)) => {
                self.revision = self.revision.max(progress.revision);
                if self.overdue.is_some() {
                    stream.send(Outbound::Ack(Ack { revision: self.revision, cuts: Vec::new() })).await?;
                }
            }
            Some(Inbound::Grant(grant)) => self.grant(stream, grant),
            // The benchmark makes none of these requests.
            Some(Inbound::Sessions(_) | Inbound::Tap(_)) | None => {}
        }
        Ok(())
    }

    /// Counts acknowledged events. Each item of `seen` is a revision and whether it was new.
    fn acknowledged(&self, seen: &[(u64, bool)]) {
        let now = now_ns();
        self.counts.with(|counters| {
            for (revision, new) in seen {
                if !new {
                    counters.repeated += 1;
                    continue;
                }
                let acknowledged = counters.acknowledged.entry(*revision).or_default();
                acknowledged.brokers += 1;
                acknowledged.last_ns = acknowledged.last_ns.max(now);
            }
        });
    }

    fn grant(&mut self, stream: &mut WatchStreamState, grant: Grant) {
        let Some(sent) = stream.granted(grant.sequence) else { return };
        if let Some((channel, overdue)) = self.unused_channel.take().zip(self.overdue.clone()) {
            self.receiving = Some(AbortOnDropHandle::new(tokio::spawn(notices::receive(channel, overdue))));
        }
        self.lease = Duration::from_millis(grant.lease_ms);
        let lapsed = self.fresh_until.is_some_and(|until| until < Instant::now());
        self.fresh_until = Some(sent + self.lease);
        let first = self.shared_status.grant(now_ns());
        let resumed = first && !self.shared_status.snapshot.load(Ordering::SeqCst);
        self.counts.with(|counters| {
            counters.lapsed += u64::from(lapsed);
            counters.resumed += u64::from(resumed);
        });
    }
}

impl WatchStreamState {
    async fn send(&self, message: Outbound) -> Result<(), Status> {
        let message = BrokerMessage { message: Some(message) };
        self.out.send(message).await.map_err(|_| Status::unavailable("the stream to the replica is closed"))
    }

    async fn renew(&mut self, revision: u64) -> Result<(), Status> {
        self.sequence += 1;
        self.renewals.push_back((self.sequence, Instant::now()));
        self.send(Outbound::Renew(Renew { sequence: self.sequence, revision, ..Renew::default() })).await
    }

    /// Returns when the granted renewal was sent.
    fn granted(&mut self, sequence: u64) -> Option<Instant> {
        while let Some((waiting, sent)) = self.renewals.front().copied() {
            if waiting > sequence {
                return None;
            }
            self.renewals.pop_front();
            if waiting == sequence {
                return Some(sent);
            }
        }
        None
    }

    fn check_liveness(&self, lease: Duration) -> Result<(), Status> {
        if self.last_received.elapsed() > lease {
            return Err(Status::unavailable("no message from the replica for a lease duration"));
        }
        if self.renewals.front().is_some_and(|(_, sent)| sent.elapsed() > lease) {
            return Err(Status::unavailable("the replica did not grant the lease renewal in time"));
        }
        Ok(())
    }
}

//! A broker node that only talks to the message log.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use revoq_message_log::{
    CommandQueue, FrameDecoder, LeaderToNode, LogCommand, NodeToLeader, Outcome, Position,
};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_proto::v1::{MessagesFrame, NodeKind};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;

use crate::servers::ReleaseCluster;
use crate::servers::admin::join_token;
use crate::watch::watchers::JoinClient;

const RECONNECT_DELAY: Duration = Duration::from_millis(250);

pub(crate) struct SimulatedNode {
    pub(crate) identity: Tls,
    /// The replica that serves the node's reads.
    pub(crate) replica: Channel,
    stream: Arc<Mutex<LogStream>>,
    _reader: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct LogStream {
    queue: CommandQueue,
    frames: Option<mpsc::UnboundedSender<MessagesFrame>>,
    /// Sent with the first frame.
    incarnation: Vec<u8>,
    /// By command number.
    waiters: HashMap<u64, oneshot::Sender<(Position, Outcome)>>,
}

impl SimulatedNode {
    /// Joins the cluster, and keeps a stream to the leader open.
    pub(crate) async fn join(cluster: &ReleaseCluster, number: usize) -> Result<SimulatedNode> {
        let replicas = &cluster.bundle.endpoints;
        let token = join_token(&cluster.channel, NodeKind::Broker).await?;
        let joined = JoinClient::new(replicas, &token)?.join(format!("simulated-{number}")).await?;
        let identity = Tls::from(joined.identity);
        let channel =
            |n: usize| endpoint(&replicas[n], &identity, Options::default()).map(|to| to.connect_lazy());
        let mut channels = (0..replicas.len()).map(channel).collect::<Result<Vec<_>, _>>()?;
        let replica = channel(number % replicas.len())?;
        channels.rotate_left(cluster.message_log_leader().await?);
        let stream = Arc::new(Mutex::new(LogStream::default()));
        let shared = stream.clone();
        let incarnation = rand::random();
        let reader = tokio::spawn(async move {
            for channel in channels.into_iter().cycle() {
                let Err(error) = read_stream(channel, incarnation, &shared).await;
                eprintln!("simulated-{number} reconnects to the message log: {error:#}");
                tokio::time::sleep(RECONNECT_DELAY).await;
            }
        });
        Ok(SimulatedNode { identity, replica, stream, _reader: AbortOnDropHandle::new(reader) })
    }

    /// Sends items, and then encoded commands. Returns the responses to the commands.
    pub(crate) async fn submit(
        &self,
        items: &[NodeToLeader<'_>],
        commands: Vec<Vec<u8>>,
    ) -> Result<Vec<(Position, Outcome)>> {
        let responses = self.stream.lock().submit(items, commands);
        Ok(try_join_all(responses).await?)
    }
}

/// Opens a stream, which resends the unanswered commands, and reads it until it ends.
async fn read_stream(replica: Channel, incarnation: [u8; 16], stream: &Mutex<LogStream>) -> Result<!> {
    let outbound = stream.lock().open(incarnation);
    let mut client = MessagesClient::new(replica).max_decoding_message_size(usize::MAX);
    let mut inbound = client.serve(outbound).await?.into_inner();
    loop {
        let frame = inbound.message().await?.context("the replica ended the stream")?;
        stream.lock().handle_frame(&frame.items)?;
    }
}

impl LogStream {
    fn open(&mut self, incarnation: [u8; 16]) -> UnboundedReceiverStream<MessagesFrame> {
        let (frames, outbound) = mpsc::unbounded_channel();
        self.frames = Some(frames);
        self.incarnation = incarnation.to_vec();
        self.queue.open(Vec::new());
        self.flush();
        UnboundedReceiverStream::new(outbound)
    }

    fn submit(
        &mut self,
        items: &[NodeToLeader<'_>],
        commands: Vec<Vec<u8>>,
    ) -> Vec<oneshot::Receiver<(Position, Outcome)>> {
        items.iter().for_each(|item| self.queue.send_item(item));
        let responses = commands.into_iter().map(|command| {
            let (sender, receiver) = oneshot::channel();
            self.waiters.insert(self.queue.push(command), sender);
            receiver
        });
        let responses = responses.collect();
        self.flush();
        responses
    }

    fn handle_frame(&mut self, frame: &[u8]) -> Result<()> {
        let mut items = FrameDecoder::new(frame);
        while let Some(item) = items.take::<LeaderToNode<'_>>()? {
            match item {
                LeaderToNode::Response { number, position, outcome } => {
                    self.queue.handle_response(number);
                    _ = self.waiters.remove(&number).map(|waiter| waiter.send((position, outcome)));
                }
                LeaderToNode::Will { position, .. } => {
                    _ = self.queue.push(encode(&LogCommand::ConfirmWill(position)));
                }
                LeaderToNode::Announced(index) => self.queue.send_item(&NodeToLeader::AckInterest(index)),
                LeaderToNode::Gap(from) => self.queue.resend(from),
                _ => {}
            }
        }
        self.flush();
        Ok(())
    }

    fn flush(&mut self) {
        let Some(frames) = &self.frames else { return };
        while let Some(items) = self.queue.take_frame() {
            let incarnation = std::mem::take(&mut self.incarnation).into();
            // The reader notices the end of the stream.
            let _ = frames.send(MessagesFrame { incarnation, items: items.into() });
        }
    }
}

pub(crate) fn encode(command: &LogCommand<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    bytes
}

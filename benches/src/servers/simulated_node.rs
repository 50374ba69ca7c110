//! A broker node that only talks to the message log.

use std::collections::HashMap;
use std::sync::Arc;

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

pub(crate) struct SimulatedNode {
    pub(crate) identity: Tls,
    /// The replica that serves the node's reads.
    pub(crate) replica: Channel,
    stream: Arc<Mutex<Option<LogStream>>>,
    _reader: AbortOnDropHandle<()>,
}

struct LogStream {
    queue: CommandQueue,
    frames: mpsc::UnboundedSender<MessagesFrame>,
    /// Sent with the first frame.
    incarnation: Vec<u8>,
    /// By command number.
    waiters: HashMap<u64, oneshot::Sender<(Position, Outcome)>>,
}

impl SimulatedNode {
    /// Joins the cluster, and opens a stream to the leader.
    pub(crate) async fn join(cluster: &ReleaseCluster, number: usize) -> Result<SimulatedNode> {
        let (replicas, token) =
            (&cluster.bundle.endpoints, join_token(&cluster.channel, NodeKind::Broker).await?);
        let joined = JoinClient::new(replicas, &token)?.join(format!("simulated-{number}")).await?;
        let identity = Tls::from(joined.identity);
        let channel =
            |n: usize| endpoint(&replicas[n], &identity, Options::default()).map(|to| to.connect_lazy());
        let (leader, replica) =
            (channel(cluster.message_log_leader().await?)?, channel(number % replicas.len())?);
        let ((frames, outbound), incarnation) =
            (mpsc::unbounded_channel(), rand::random::<[u8; 16]>().to_vec());
        let mut stream =
            LogStream { queue: CommandQueue::default(), frames, incarnation, waiters: HashMap::new() };
        stream.queue.open(Vec::new());
        stream.flush();
        let mut inbound =
            MessagesClient::new(leader).serve(UnboundedReceiverStream::new(outbound)).await?.into_inner();
        let stream = Arc::new(Mutex::new(Some(stream)));
        let shared = stream.clone();
        let reader = tokio::spawn(async move {
            while let Ok(Some(frame)) = inbound.message().await {
                shared.lock().take_if(|stream| stream.handle_frame(&frame.items).is_err());
            }
            *shared.lock() = None;
        });
        Ok(SimulatedNode { identity, replica, stream, _reader: AbortOnDropHandle::new(reader) })
    }

    /// Sends items, and then encoded commands. Returns the responses to the commands.
    pub(crate) async fn submit(
        &self,
        items: &[NodeToLeader<'_>],
        commands: Vec<Vec<u8>>,
    ) -> Result<Vec<(Position, Outcome)>> {
        const ENDED: &str = "the stream to the message log ended";
        let responses = self.stream.lock().as_mut().context(ENDED)?.submit(items, commands);
        try_join_all(responses).await.context(ENDED)
    }
}

impl LogStream {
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
        while let Some(items) = self.queue.take_frame() {
            let incarnation = std::mem::take(&mut self.incarnation).into();
            // The reader notices the end of the stream.
            let _ = self.frames.send(MessagesFrame { incarnation, items: items.into() });
        }
    }
}

pub(crate) fn encode(command: &LogCommand<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes);
    bytes
}

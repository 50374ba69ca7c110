//! A minimal broker node that only has a stream to the message log.
//!
//! Its clients connect and disconnect as fast as the log allows, without sockets or handshakes.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use revoq_message_log::{
    CommandQueue, FrameDecoder, LeaderToNode, LogCommand, NodeToLeader, Outcome, Position,
};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_proto::v1::{MessagesFrame, NodeKind};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::commands;
use crate::servers::ReleaseCluster;
use crate::servers::admin::join_token;
use crate::watch::watchers::JoinClient;

/// The maximum number of frames queued for sending.
const FRAMES_MAX: usize = 16;

pub(super) struct LogClient {
    queue: CommandQueue,
    frames: mpsc::Sender<MessagesFrame>,
    inbound: Streaming<MessagesFrame>,
    /// The log position of the latest response.
    pub(super) last: Position,
}

/// The state of one call to [`LogClient::connect_and_disconnect`].
struct ConnectProgress {
    clients: Range<usize>,
    subscribes: bool,
    terms: Bytes,
    /// Clients with a pending claim, by command number.
    claims: HashMap<u64, usize>,
    left: usize,
}

impl LogClient {
    /// Joins the cluster, and opens a stream to the leader. Also returns the new node's identity.
    pub(super) async fn join(cluster: &ReleaseCluster) -> Result<(Tls, LogClient)> {
        let (replicas, token) =
            (&cluster.bundle.endpoints, join_token(&cluster.channel, NodeKind::Broker).await?);
        let tls = Tls::from(JoinClient::new(replicas, &token)?.join("gateway".to_owned()).await?.identity);
        let leader = &replicas[cluster.message_log_leader().await?];
        let replica = endpoint(leader, &tls, Options::default())?.connect().await?;
        let incarnation: [u8; 16] = rand::random();
        let (frames, outbound) = mpsc::channel(FRAMES_MAX);
        let mut queue = CommandQueue::default();
        queue.open(Vec::new());
        let greeting = MessagesFrame {
            incarnation: Bytes::copy_from_slice(&incarnation),
            items: queue.take_frame().context("the command queue has no initial frame")?.into(),
        };
        frames.send(greeting).await?;
        let inbound = MessagesClient::new(replica).serve(ReceiverStream::new(outbound)).await?.into_inner();
        Ok((tls, LogClient { queue, frames, inbound, last: Position::START }))
    }

    /// Each client claims a persistent session, subscribes to its own topic if `subscribes`, and disconnects.
    pub(super) async fn connect_and_disconnect(
        &mut self,
        clients: Range<usize>,
        subscribes: bool,
    ) -> Result<Duration> {
        let begun = Instant::now();
        let left = clients.len();
        let mut progress =
            ConnectProgress { clients, subscribes, terms: commands::terms(), claims: HashMap::new(), left };
        while progress.left > 0 {
            while self.queue.has_room()
                && let Some(client) = progress.clients.next()
            {
                let number = self.push(&commands::claim(&name(client)));
                progress.claims.insert(number, client);
            }
            while let Some(items) = self.queue.take_frame() {
                self.frames.send(MessagesFrame { items: items.into(), ..MessagesFrame::default() }).await?;
            }
            let frame = self.inbound.message().await?.context("the replica ended the stream")?;
            self.handle_frame(&frame.items, &mut progress)?;
        }
        Ok(begun.elapsed())
    }

    fn push(&mut self, command: &LogCommand<'_>) -> u64 {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        self.queue.push(bytes)
    }

    fn handle_frame(&mut self, frame: &Bytes, progress: &mut ConnectProgress) -> Result<()> {
        let mut items = FrameDecoder::new(frame);
        while let Some(item) = items.take::<LeaderToNode<'_>>()? {
            match item {
                LeaderToNode::Response { number, position, outcome } => {
                    self.queue.handle_response(number);
                    self.last = self.last.max(position);
                    self.handle_response(number, outcome, progress)?;
                }
                LeaderToNode::Announced(index) => self.queue.send_item(&NodeToLeader::AckInterest(index)),
                LeaderToNode::Gap(from) => self.queue.resend(from),
                _ => {}
            }
        }
        Ok(())
    }

    fn handle_response(
        &mut self,
        number: u64,
        outcome: Outcome,
        progress: &mut ConnectProgress,
    ) -> Result<()> {
        let Some(client) = progress.claims.remove(&number) else {
            ensure!(matches!(outcome, Outcome::Done | Outcome::Subscribed { .. }), "rejected: {outcome:?}");
            progress.left -= usize::from(outcome == Outcome::Done);
            return Ok(());
        };
        let Outcome::Claimed { session, claim, .. } = outcome else {
            bail!("the claim of client {client} was rejected: {outcome:?}")
        };
        let name = name(client);
        if progress.subscribes {
            self.push(&commands::subscribe((session, claim), &format!("devices/{client}"), &progress.terms));
        }
        self.push(&commands::detach(&name, claim));
        Ok(())
    }
}

fn name(client: usize) -> String {
    format!("client-{client}")
}

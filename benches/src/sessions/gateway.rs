//! A minimal broker node that only has a stream to the message log.
//!
//! Its clients connect and disconnect as fast as the log allows, without sockets or handshakes.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use revoq_message_log::{Command, Down, Items, Line, Outcome, Position, Up};
use revoq_proto::v1::MessagesFrame;
use revoq_proto::v1::messages_client::MessagesClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::visit;

/// The maximum number of frames queued for sending.
const FRAMES_MAX: usize = 16;

pub(super) struct Gateway {
    line: Line,
    frames: mpsc::Sender<MessagesFrame>,
    heard: Streaming<MessagesFrame>,
    /// The log position of the latest response.
    pub(super) last: Position,
}

/// The state of one call to [`LogClient::connect_and_disconnect`].
struct Visits {
    clients: Range<usize>,
    subscribes: bool,
    terms: Bytes,
    /// Clients with a pending claim, by command number.
    claims: HashMap<u64, usize>,
    left: usize,
}

impl Gateway {
    /// Opens a stream to a replica. Fails if the replica is not the leader.
    pub(super) async fn open(replica: Channel) -> Result<Gateway> {
        let incarnation: [u8; 16] = rand::random();
        let (frames, said) = mpsc::channel(FRAMES_MAX);
        let mut line = Line::default();
        line.open(Vec::new());
        let greeting = MessagesFrame {
            incarnation: Bytes::copy_from_slice(&incarnation),
            items: line.take_frame().context("the command queue has no initial frame")?.into(),
        };
        frames.send(greeting).await?;
        let heard = MessagesClient::new(replica).serve(ReceiverStream::new(said)).await?.into_inner();
        Ok(Gateway { line, frames, heard, last: Position::START })
    }

    /// Each client claims a persistent session, subscribes to its own topic if `subscribes`, and disconnects.
    pub(super) async fn visit(&mut self, clients: Range<usize>, subscribes: bool) -> Result<Duration> {
        let begun = Instant::now();
        let left = clients.len();
        let mut visits = Visits { clients, subscribes, terms: visit::terms(), claims: HashMap::new(), left };
        while visits.left > 0 {
            while self.line.has_room()
                && let Some(client) = visits.clients.next()
            {
                let number = self.push(&visit::claim(&name(client)));
                visits.claims.insert(number, client);
            }
            while let Some(items) = self.line.take_frame() {
                self.frames.send(MessagesFrame { items: items.into(), ..MessagesFrame::default() }).await?;
            }
            let frame = self.heard.message().await?.context("the replica ended the stream")?;
            self.take(&frame.items, &mut visits)?;
        }
        Ok(begun.elapsed())
    }

    fn push(&mut self, command: &Command<'_>) -> u64 {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        self.line.push(bytes)
    }

    fn take(&mut self, frame: &Bytes, visits: &mut Visits) -> Result<()> {
        let mut items = Items::new(frame);
        while let Some(item) = items.take::<Down<'_>>()? {
            match item {
                Down::Answer { number, position, outcome } => {
                    self.line.answered(number);
                    self.last = self.last.max(position);
                    self.answered(number, outcome, visits)?;
                }
                Down::Announced(index) => self.line.say(&Up::Known(index)),
                Down::Gap(from) => self.line.resend(from),
                _ => {}
            }
        }
        Ok(())
    }

    fn answered(&mut self, number: u64, outcome: Outcome, visits: &mut Visits) -> Result<()> {
        let Some(client) = visits.claims.remove(&number) else {
            ensure!(matches!(outcome, Outcome::Done | Outcome::Subscribed { .. }), "rejected: {outcome:?}");
            visits.left -= usize::from(outcome == Outcome::Done);
            return Ok(());
        };
        let Outcome::Claimed { session, claim, .. } = outcome else {
            bail!("the claim of client {client} was rejected: {outcome:?}")
        };
        let name = name(client);
        if visits.subscribes {
            self.push(&visit::subscribe((session, claim), &format!("devices/{client}"), &visits.terms));
        }
        self.push(&visit::detach(&name, claim));
        Ok(())
    }
}

fn name(client: usize) -> String {
    format!("client-{client}")
}

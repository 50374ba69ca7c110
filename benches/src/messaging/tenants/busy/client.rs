//! The MQTT clients of the busy tenant. They count refusals, and reconnect when a node ends their connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use anyhow::{Result, ensure};
use bytes::Buf as _;
use revoq_mqtt::{Connect, Disconnect, PACKET_SIZE_MAX, Packet, Peek, ReasonCode, Version, decode, peek};
use tokio::net::TcpSocket;
use tokio::sync::oneshot;

use super::{Batch, BusyTenant, Stage};
use crate::client::tls::to_localhost;
use crate::client::{BufferedStream, MqttClient, Socket, unexpected};

/// A node gives a low priority to an address whose clients it has rejected, so the quiet tenant must have another.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Limits the buffers of a client that sends large packets.
const WRITE_BYTES: usize = 32 * 1024;
/// The high four bits of a packet's first byte (MQTT 5.0, 2.1.2).
const PUBLISH_TYPE: u8 = 3;

/// A client that is not connected yet.
pub(crate) struct BusyClient {
    busy: Arc<BusyTenant>,
    node: SocketAddr,
    connect: Connect,
}

impl BusyClient {
    /// The client connects to the node with this index, modulo the number of nodes.
    pub(crate) fn new(busy: &Arc<BusyTenant>, node: usize, connect: Connect) -> BusyClient {
        BusyClient { busy: busy.clone(), node: busy.nodes[node % busy.nodes.len()], connect }
    }

    /// Sends the batches of the setup one after another, and disconnects.
    pub(crate) async fn prepare(self, batches: Vec<Batch>) -> Result<()> {
        let mut connection = self.open(Stage::Setup).await?;
        for batch in &batches {
            connection.request(batch).await?;
        }
        connection.client.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success))).await?;
        connection.client.wait_for_disconnect().await;
        Ok(())
    }

    /// Sends the batch again as soon as it is acknowledged.
    pub(crate) async fn repeat(self, batch: Batch) {
        loop {
            let Err(error) = self.repeat_until_closed(&batch).await;
            if !self.should_reconnect(&error).await {
                return;
            }
        }
    }

    /// Sends the batch once on each connection, and then only reads. Drops `joined` after the first attempt.
    pub(crate) async fn hold(self, batch: Batch, stage: Stage, mut joined: Option<oneshot::Sender<()>>) {
        loop {
            let connection = self.join(&batch, stage).await;
            drop(joined.take());
            let error = match connection {
                Ok(mut connection) => connection.read_until_closed().await,
                Err(error) => error,
            };
            if !self.should_reconnect(&error).await {
                return;
            }
        }
    }

    /// Connects the clients one after another, and then replaces each connection in turn.
    pub(crate) async fn reconnect_in_turn(clients: Vec<BusyClient>) {
        let mut connections = Vec::from_iter(clients.iter().map(|_| None));
        for (n, client) in clients.iter().enumerate().cycle() {
            let busy = &client.busy;
            if !busy.is_retrying() {
                break;
            }
            connections[n] = None;
            busy.count(Stage::Load, |outcomes| outcomes.sent += 1);
            match client.open(Stage::Load).await {
                Ok(connection) => {
                    busy.count(Stage::Load, |outcomes| outcomes.accepted += 1);
                    connections[n] = Some(connection);
                }
                Err(error) => {
                    busy.count(Stage::Load, |outcomes| outcomes.refused += 1);
                    client.should_reconnect(&error).await;
                }
            }
        }
        for connection in connections.iter_mut().flatten() {
            connection.read_until_closed().await;
        }
    }

    async fn repeat_until_closed(&self, batch: &Batch) -> Result<Infallible> {
        let mut connection = self.open(Stage::Load).await?;
        loop {
            connection.request(batch).await?;
            tokio::task::yield_now().await;
        }
    }

    async fn join(&self, batch: &Batch, stage: Stage) -> Result<Connection<'_>> {
        let _permit = self.busy.joins.acquire().await?;
        ensure!(self.busy.is_retrying(), "the workload has ended");
        let mut connection = self.open(stage).await?;
        connection.request(batch).await?;
        Ok(connection)
    }

    async fn open(&self, stage: Stage) -> Result<Connection<'_>> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((SOURCE, 0).into())?;
        let tcp = socket.connect(self.node).await?;
        tcp.set_nodelay(true)?;
        let tls = to_localhost(self.busy.tenant.tls.clone())?;
        let stream = BufferedStream::open(Socket::Tokio(tcp), Some(tls)).await?;
        let (client, _) = MqttClient::over(stream, self.connect.clone()).await?;
        Ok(Connection { busy: &self.busy, client, stage, unanswered: 0 })
    }

    async fn should_reconnect(&self, error: &anyhow::Error) -> bool {
        self.busy.counts.lock().disconnects += 1;
        self.busy.count_refusal(Stage::Load, 0, format!("{error:#}"));
        self.busy.should_retry().await
    }
}

struct Connection<'a> {
    busy: &'a BusyTenant,
    client: MqttClient,
    stage: Stage,
    /// The items of the current batch that have no reason code yet.
    unanswered: u64,
}

impl Connection<'_> {
    /// Sends a batch and counts its outcomes. If the connection ends, the unanswered items count as refused. Items that are
    /// never acknowledged count as accepted once they are written.
    async fn request(&mut self, batch: &Batch) -> Result<()> {
        self.busy.count(self.stage, |outcomes| outcomes.sent += batch.items);
        self.unanswered = batch.items;
        let result = self.exchange(batch).await;
        self.busy.count(self.stage, |outcomes| match result {
            Ok(()) => outcomes.accepted += self.unanswered,
            Err(_) => outcomes.refused += self.unanswered,
        });
        result
    }

    async fn exchange(&mut self, batch: &Batch) -> Result<()> {
        for chunk in batch.bytes.chunks(WRITE_BYTES) {
            self.client.stream.output.extend_from_slice(chunk);
            while !self.flush_or_fill().await? {
                self.handle_input()?;
            }
        }
        while batch.is_acknowledged && self.unanswered > 0 {
            self.read().await?;
        }
        Ok(())
    }

    /// Returns `true` once the output is written, and `false` if input arrives first. A node may stop reading until its
    /// responses are read.
    async fn flush_or_fill(&mut self) -> Result<bool> {
        let stream = &mut self.client.stream;
        poll_fn(|context| {
            if pin!(stream.flush()).poll(context)?.is_ready() {
                return Poll::Ready(Ok(true));
            }
            pin!(stream.fill()).poll(context)?.map(|count| match count {
                0 => Err(unexpected(None)),
                _ => Ok(false),
            })
        })
        .await
    }

    async fn read_until_closed(&mut self) -> anyhow::Error {
        loop {
            if let Err(error) = self.read().await {
                return error;
            }
        }
    }

    async fn read(&mut self) -> Result<()> {
        ensure!(self.client.stream.fill().await? > 0, unexpected(None));
        self.handle_input()
    }

    /// Counts messages without decoding them. They need no acknowledgement, because clients subscribe at QoS 0.
    fn handle_input(&mut self) -> Result<()> {
        let mut deliveries = 0;
        while let Peek::Frame(size) = peek(&self.client.stream.input, PACKET_SIZE_MAX)? {
            let input = &mut self.client.stream.input;
            if input[0] >> 4 == PUBLISH_TYPE {
                input.advance(size);
                deliveries += 1;
                continue;
            }
            match decode(input.split_to(size).freeze(), Version::V5)? {
                Packet::SubAck(ack) => self.count_reasons(&ack.reasons),
                Packet::PubAck(ack) => self.count_reasons(&[ack.reason]),
                other => return Err(unexpected(Some(other))),
            }
        }
        self.busy.counts.lock().deliveries += deliveries;
        Ok(())
    }

    fn count_reasons(&mut self, reasons: &[ReasonCode]) {
        let errors = || reasons.iter().filter(|reason| reason.is_error());
        let refused = errors().count() as u64;
        self.unanswered = self.unanswered.saturating_sub(reasons.len() as u64);
        self.busy.count(self.stage, |outcomes| outcomes.accepted += reasons.len() as u64 - refused);
        if let Some(reason) = errors().next() {
            self.busy.count_refusal(self.stage, refused, reason.name().to_owned());
        }
    }
}

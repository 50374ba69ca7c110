//! A client that sends literal bytes and compares responses byte for byte. Errors include a wire transcript.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use revoq_mqtt::{
    Ack, ConnAck, Connect, Packet, PacketId, PacketType, Peek, Publish, QoS, ReasonCode, SubAck, Subscribe,
    SubscribeOptions, Subscription, SubscriptionId, Version, decode, encode, peek,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::transports::TransportStream;

/// Long enough for a busy machine. Anything slower is considered hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
const PACKET_MAX: u32 = 2 * 1024 * 1024;
/// The maximum number of bytes shown per packet in an error.
const BYTES_SHOWN: usize = 96;
/// The maximum number of packets shown in an error.
const PACKETS_SHOWN: usize = 40;

/// A byte-level connection.
pub struct RawMqttClient {
    stream: TransportStream,
    version: Version,
    received: BytesMut,
    /// Packets that arrived ahead of an awaited one.
    ahead: VecDeque<Bytes>,
    transcript: Vec<String>,
    /// The next identifier for the helper methods, from the upper half of the range, so that it does not
    /// collide with a test's own identifiers.
    next_id: PacketId,
    settle: Option<SettleHook>,
}

/// Waits until messages in flight between nodes have reached the client's node.
type SettleHook = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

impl RawMqttClient {
    /// Wraps an unused stream. `version` determines how the helper methods encode and decode packets.
    pub fn new(stream: TransportStream, version: Version) -> RawMqttClient {
        let next_id = PacketId::new(0x8000).expect("not zero");
        let received = BytesMut::new();
        let ahead = VecDeque::new();
        let transcript = Vec::new();
        RawMqttClient { stream, version, received, ahead, transcript, next_id, settle: None }
    }

    /// Makes [`Self::expect_quiet`] wait for `settle` first, for tests with publishers on other nodes.
    pub fn settling(
        self,
        settle: impl Fn() -> BoxFuture<'static, Result<()>> + Send + Sync + 'static,
    ) -> RawMqttClient {
        RawMqttClient { settle: Some(Box::new(settle)), ..self }
    }

    /// The connection's MQTT version.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Sends these bytes.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        let bytes = bytes.as_ref();
        self.transcript.push(format!("sent     {}", show(bytes)));
        let sent = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let result = timeout(RESPONSE_TIMEOUT, sent).await.map_err(anyhow::Error::from);
        result
            .and_then(|sent| sent.map_err(anyhow::Error::from))
            .map_err(|error| self.failed(&format!("{error:#}")))
    }

    /// Encodes and sends a packet.
    pub async fn send_packet(&mut self, packet: &Packet) -> Result<()> {
        let mut out = BytesMut::new();
        encode(packet, self.version, &mut out)?;
        self.send(out).await
    }

    /// Sends CONNECT and returns the CONNACK, which may reject the client.
    pub async fn connect(&mut self, connect: Connect) -> Result<ConnAck> {
        self.send_packet(&Packet::Connect(Box::new(connect))).await?;
        match self.packet().await? {
            Packet::ConnAck(ack) => Ok(ack),
            _ => Err(self.failed("CONNACK was expected")),
        }
    }

    /// Like [`Self::connect`], but expects the broker to accept the client.
    pub async fn connect_accepted(&mut self, connect: Connect) -> Result<ConnAck> {
        let ack = self.connect(connect).await?;
        ensure!(!ack.reason.is_error(), self.failed("CONNACK with success was expected"));
        Ok(ack)
    }

    /// Closes the connection without DISCONNECT, and waits until the broker has noticed.
    pub async fn drop_connection(mut self) {
        let mut scrap = vec![0; 4096];
        let gone = async {
            self.stream.shutdown().await?;
            // The broker closes its side last.
            while self.stream.read(&mut scrap).await? > 0 {}
            Ok::<_, std::io::Error>(())
        };
        let _ = timeout(RESPONSE_TIMEOUT, gone).await;
    }

    /// The next packet as bytes; `None` when the connection has ended.
    pub async fn frame(&mut self) -> Result<Option<Bytes>> {
        match self.ahead.pop_front() {
            Some(frame) => Ok(Some(frame)),
            None => self.frame_from_the_wire().await,
        }
    }

    async fn frame_from_the_wire(&mut self) -> Result<Option<Bytes>> {
        let read = timeout(RESPONSE_TIMEOUT, self.read()).await;
        match read {
            Ok(Ok(Some(frame))) => {
                self.transcript.push(format!("received {}", show(&frame)));
                Ok(Some(frame))
            }
            Ok(Ok(None)) => {
                self.transcript.push("received end of stream".to_owned());
                Ok(None)
            }
            Ok(Err(error)) => Err(self.failed(&format!("{error:#}"))),
            Err(_) => Err(self.failed("timed out waiting for a packet or end of stream")),
        }
    }

    async fn read(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Peek::Frame(size) = peek(&self.received, PACKET_MAX)? {
                return Ok(Some(self.received.split_to(size).freeze()));
            }
            // A reset also counts as end of stream, because the broker may close with unread data.
            match self.stream.read_buf(&mut self.received).await {
                Ok(1..) => {}
                Ok(0) | Err(_) if self.received.is_empty() => return Ok(None),
                Ok(_) | Err(_) => bail!("the stream ended within a packet: {}", show(&self.received)),
            }
        }
    }

    /// Receives the next packet, which must be well-formed.
    pub async fn packet(&mut self) -> Result<Packet> {
        let frame = self.frame().await?.ok_or_else(|| self.failed("a packet was expected"))?;
        decode(frame, self.version).map_err(|error| self.failed(&format!("not a packet: {error}")))
    }

    /// Expects the next packet to equal `bytes`.
    pub async fn expect(&mut self, bytes: impl AsRef<[u8]>) -> Result<()> {
        let frame = self.frame().await?;
        let expected = bytes.as_ref();
        match frame {
            Some(frame) if frame == expected => Ok(()),
            _ => Err(self.failed(&format!("expected {}", show(expected)))),
        }
    }

    /// Expects these packets next, in any order, because responses to different requests are unordered.
    pub async fn expect_all(&mut self, all: &[Vec<u8>]) -> Result<()> {
        let mut left: Vec<&[u8]> = all.iter().map(Vec::as_slice).collect();
        while !left.is_empty() {
            let frame = self.frame().await?;
            let found = left.iter().position(|expected| frame.as_deref() == Some(*expected));
            let Some(found) = found else {
                let expected: Vec<String> = left.iter().map(|bytes| show(bytes)).collect();
                return Err(self.failed(&format!("expected one of {}", expected.join("; "))));
            };
            left.remove(found);
        }
        Ok(())
    }

    /// Expects the next packet to equal the encoding of `packet`.
    pub async fn expect_packet(&mut self, packet: &Packet) -> Result<()> {
        let mut out = BytesMut::new();
        encode(packet, self.version, &mut out)?;
        self.expect(out).await
    }

    /// Expects the connection to close without another packet.
    pub async fn ended(mut self) -> Result<()> {
        match self.frame().await? {
            None => Ok(()),
            Some(_) => Err(self.failed("end of stream was expected")),
        }
    }

    /// Expects the broker to close the connection, after a DISCONNECT with `reason` in MQTT 5.0.
    pub async fn disconnected(mut self, reason: ReasonCode) -> Result<()> {
        if self.version.is_v5() {
            match self.packet().await? {
                Packet::Disconnect(packet) if packet.reason == reason => {
                    // [MQTT-3.14.2-2]
                    ensure!(packet.session_expiry_s.is_none(), self.failed("unexpected session expiry"));
                }
                _ => return Err(self.failed(&format!("DISCONNECT {:#04x} was expected", reason.code()))),
            }
        }
        self.ended().await
    }

    /// Expects a CONNACK that rejects the client, followed by end of stream.
    pub async fn refused(mut self) -> Result<ConnAck> {
        match self.packet().await? {
            Packet::ConnAck(ack) if ack.reason.is_error() && !ack.session_present => {
                self.ended().await?;
                Ok(ack)
            }
            _ => Err(self.failed("a refusal was expected")),
        }
    }

    /// Waits until everything published earlier, on any node, has reached this connection's broker.
    pub async fn settled(&mut self) -> Result<()> {
        match &self.settle {
            Some(settle) => settle().await,
            None => Ok(()),
        }
    }

    /// Checks that the broker has nothing more to deliver: PINGRESP must be the next packet after a PINGREQ.
    pub async fn expect_quiet(&mut self) -> Result<()> {
        self.settled().await?;
        self.send([0xC0, 0]).await?;
        self.expect([0xD0, 0]).await
    }

    /// Allocates a packet identifier from the range of the helper methods.
    pub fn next_id(&mut self) -> PacketId {
        let id = self.next_id;
        self.next_id = PacketId::new(id.get().wrapping_add(1).max(0x8000)).expect("not zero");
        id
    }

    /// Subscribes, and expects the requested QoS to be granted.
    pub async fn subscribe(&mut self, filter: &str, options: SubscribeOptions) -> Result<()> {
        self.subscribe_as(None, filter, options).await
    }

    /// Subscribes at `qos`, and expects it to be granted.
    pub async fn subscribe_at(&mut self, filter: &str, qos: QoS) -> Result<()> {
        self.subscribe(filter, SubscribeOptions { qos, ..SubscribeOptions::default() }).await
    }

    /// Subscribes with a subscription identifier, and expects the requested QoS to be granted.
    pub async fn subscribe_as(
        &mut self,
        subscription_id: Option<SubscriptionId>,
        filter: &str,
        options: SubscribeOptions,
    ) -> Result<()> {
        let packet_id = self.next_id();
        let subscriptions = vec![Subscription { filter: filter.parse()?, options }];
        let user_properties = Default::default();
        let subscribe = Subscribe { packet_id, subscription_id, user_properties, subscriptions };
        self.send_packet(&Packet::Subscribe(subscribe)).await?;
        let reasons = vec![ReasonCode::try_from(options.qos as u8)?];
        let ack = Packet::SubAck(SubAck { packet_id, reasons, properties: Default::default() });
        if self.settle.is_none() {
            return self.expect_packet(&ack).await;
        }
        // SUBACK waits for other nodes, so messages published meanwhile may precede it (section 3.8.4).
        let mut expected = BytesMut::new();
        encode(&ack, self.version, &mut expected)?;
        self.read_up_to(&expected).await
    }

    /// Publishes and completes the exchange. No other packet may arrive meanwhile.
    ///
    /// On return the message has reached the router, even at QoS 0.
    pub async fn publish(&mut self, mut publish: Publish) -> Result<()> {
        let qos = publish.qos;
        if qos == QoS::AtMostOnce {
            self.send_packet(&Packet::Publish(publish)).await?;
            return self.expect_quiet().await;
        }
        let id = self.next_id();
        publish.packet_id = Some(id);
        self.send_packet(&Packet::Publish(publish)).await?;
        let ((Packet::PubAck(ack), QoS::AtLeastOnce) | (Packet::PubRec(ack), QoS::ExactlyOnce)) =
            (self.packet().await?, qos)
        else {
            return Err(self.failed("PUBACK or PUBREC was expected"));
        };
        ensure!(ack.packet_id == id && !ack.reason.is_error(), self.failed("negative or mismatched ack"));
        if qos == QoS::AtLeastOnce {
            return Ok(());
        }
        self.send_packet(&Packet::PubRel(Ack::new(id, ReasonCode::Success))).await?;
        self.expect_packet(&Packet::PubComp(Ack::new(id, ReasonCode::Success))).await
    }

    /// The next packet, which must be a PUBLISH. It is not acknowledged.
    pub async fn delivery(&mut self) -> Result<Publish> {
        match self.packet().await? {
            Packet::Publish(publish) => Ok(publish),
            _ => Err(self.failed("PUBLISH was expected")),
        }
    }

    /// Acknowledges a message and completes the exchange. Packets that precede PUBREL are buffered.
    pub async fn acknowledge(&mut self, publish: &Publish) -> Result<()> {
        let Some(id) = publish.packet_id else { return Ok(()) };
        let ack = Ack::new(id, ReasonCode::Success);
        if publish.qos == QoS::AtLeastOnce {
            return self.send_packet(&Packet::PubAck(ack)).await;
        }
        self.send_packet(&Packet::PubRec(ack.clone())).await?;
        let pubrel = [0x62, 2, id.get().to_be_bytes()[0], id.get().to_be_bytes()[1]];
        self.read_up_to(&pubrel).await?;
        self.send_packet(&Packet::PubComp(ack)).await
    }

    /// Reads until `expected` arrives, and buffers earlier packets.
    async fn read_up_to(&mut self, expected: &[u8]) -> Result<()> {
        loop {
            let frame = self.frame_from_the_wire().await?;
            let frame = frame.ok_or_else(|| self.failed(&format!("expected {}", show(expected))))?;
            if frame == expected {
                return Ok(());
            }
            self.ahead.push_back(frame);
        }
    }

    /// Expects a PUBLISH with `payload`, and acknowledges it.
    pub async fn take(&mut self, payload: &str) -> Result<Publish> {
        let publish = self.delivery().await?;
        ensure!(publish.payload == payload.as_bytes(), self.failed(&format!("{payload:?} was expected")));
        self.acknowledge(&publish).await?;
        Ok(publish)
    }

    /// Builds an error that includes the wire transcript.
    pub fn failed(&self, what: &str) -> anyhow::Error {
        let mut text = format!("MQTT {}: {what}", self.version);
        let skipped = self.transcript.len().saturating_sub(PACKETS_SHOWN);
        if skipped > 0 {
            let _ = write!(text, "\n    ... {skipped} more");
        }
        for line in &self.transcript[skipped..] {
            let _ = write!(text, "\n    {line}");
        }
        anyhow!(text)
    }
}

/// The packet's name and its bytes.
fn show(bytes: &[u8]) -> String {
    let name = match bytes.first().map(|first| PacketType::of(*first)) {
        None => "nothing".to_owned(),
        Some(None) => "reserved".to_owned(),
        Some(Some(kind)) => format!("{kind:?}"),
    };
    let mut text = format!("{name:<11}");
    for byte in &bytes[..bytes.len().min(BYTES_SHOWN)] {
        let _ = write!(text, " {byte:02x}");
    }
    if bytes.len() > BYTES_SHOWN {
        let _ = write!(text, " ... {} bytes", bytes.len());
    }
    text
}

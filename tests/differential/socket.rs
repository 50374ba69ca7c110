//! A TCP connection that sends queued packets in one write.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use bytes::BytesMut;
use revoq_mqtt::{PACKET_SIZE_MAX, Packet, Peek, Version, decode, encode, peek};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) struct MqttSocket {
    stream: TcpStream,
    version: Version,
    input: BytesMut,
    output: BytesMut,
}

impl MqttSocket {
    pub(crate) async fn open(address: SocketAddr, version: Version) -> Result<MqttSocket> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("connecting to {address}"))?;
        stream.set_nodelay(true)?;
        Ok(MqttSocket { stream, version, input: BytesMut::with_capacity(4096), output: BytesMut::new() })
    }

    pub(crate) fn queue(&mut self, packet: &Packet) -> Result<()> {
        Ok(encode(packet, self.version, &mut self.output)?)
    }

    pub(crate) async fn flush(&mut self) -> Result<()> {
        self.stream.write_all_buf(&mut self.output).await.context("the broker closed the connection")
    }

    /// Returns the next packet, or `None` when the connection has ended. Flushes before it blocks.
    pub(crate) async fn receive(&mut self) -> Result<Option<Packet>> {
        loop {
            if let Peek::Frame(size) = peek(&self.input, PACKET_SIZE_MAX)? {
                return Ok(Some(decode(self.input.split_to(size).freeze(), self.version)?));
            }
            self.flush().await?;
            if !matches!(self.stream.read_buf(&mut self.input).await, Ok(1..)) {
                return Ok(None);
            }
        }
    }

    /// Closes the sending side only. A full close with unread input would send a reset, which can discard
    /// packets that the broker has not read yet.
    pub(crate) async fn shutdown(&mut self) -> Result<()> {
        self.flush().await?;
        // This fails if the broker has already reset the connection.
        let _ = self.stream.shutdown().await;
        Ok(())
    }

    /// Discards packets until the broker closes the connection.
    pub(crate) async fn drain(mut self) -> Result<()> {
        while self.receive().await?.is_some() {}
        Ok(())
    }
}

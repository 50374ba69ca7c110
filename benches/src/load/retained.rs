//! Clients that publish and receive many retained messages at QoS 1, on a blocking connection.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, Bytes};
use revoq_mqtt::{Packet, PacketId, PacketType, Publish};

use super::ServerTarget;
use super::connection::{blocking, connect, disconnect};
use super::wire::{ParsedPacket, frame, put_ack};
use crate::client::MqttClient;
use crate::client::message;

/// The number of messages that are published before their acknowledgements are awaited.
const BATCH: usize = 500;

/// Publishes `count` retained messages, each on its own topic.
pub(crate) fn publish(target: &ServerTarget, count: usize, payload: usize) -> Result<()> {
    let mut link = connect(target, None, None, "retained-publisher")?;
    let payload = Bytes::from(vec![b'x'; payload]);
    let mut packet_id = PacketId::FIRST;
    for first in (0..count).step_by(BATCH) {
        let batch = first..count.min(first + BATCH);
        for n in batch.clone() {
            packet_id = packet_id.next();
            let message = message(format!("retained/{}/{n}", n % 100).parse()?, payload.clone());
            link.queue(&Packet::Publish(Publish { retain: true, packet_id: Some(packet_id), ..message }))?;
        }
        exchange(&mut link, batch.len())?;
    }
    disconnect(link);
    Ok(())
}

/// Subscribes to the messages of [`publish`], and returns the time until `count` of them have arrived.
pub(crate) fn receive(target: &ServerTarget, client_id: &str, count: usize) -> Result<Duration> {
    let mut link = connect(target, None, None, client_id)?;
    let start = Instant::now();
    blocking(link.subscribe("retained/#"))?;
    exchange(&mut link, count)?;
    let time = start.elapsed();
    disconnect(link);
    Ok(time)
}

/// Writes the pending output and reads `count` packets. Acknowledges each PUBLISH.
fn exchange(link: &mut MqttClient, count: usize) -> Result<()> {
    let link = &mut link.stream;
    let mut received = 0;
    loop {
        let input = &link.input[..];
        let mut taken = 0;
        while let Some((packet, size)) = frame(&input[taken..])? {
            if let ParsedPacket::Publish { packet_id, .. } = packet {
                put_ack(PacketType::PubAck, packet_id, &mut link.output);
            }
            taken += size;
            received += 1;
        }
        link.input.advance(taken);
        blocking(link.flush())?;
        if received >= count {
            return Ok(());
        }
        let read = blocking(link.fill()).with_context(|| format!("after {received} of {count} packets"))?;
        ensure!(read > 0, "the server closed the connection");
    }
}

//! Clients that publish and receive many retained messages at QoS 1, on a blocking connection.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use revoq_mqtt::{Packet, PacketId, PacketType, Publish, PublishProperties, QoS};

use super::ServerTarget;
use super::connection::LoadConnection;
use super::wire::{ParsedPacket, frame, put, put_ack};

/// The number of messages that are published before their acknowledgements are awaited.
const BATCH: usize = 500;
const READ_BYTES: usize = 64 * 1024;

/// Publishes `count` retained messages, each on its own topic.
pub(crate) fn publish(target: &ServerTarget, count: usize, payload: usize) -> Result<()> {
    let mut link = LoadConnection::open(target, None, None, "retained-publisher")?;
    let (payload, mut packet_id) = (Bytes::from(vec![b'x'; payload]), PacketId::FIRST);
    for first in (0..count).step_by(BATCH) {
        let batch = first..count.min(first + BATCH);
        for n in batch.clone() {
            packet_id = packet_id.next();
            let publish = Publish {
                dup: false,
                qos: QoS::AtLeastOnce,
                retain: true,
                topic: format!("retained/{}/{n}", n % 100).parse()?,
                packet_id: Some(packet_id),
                properties: PublishProperties::default(),
                payload: payload.clone(),
            };
            put(&Packet::Publish(publish), link.output())?;
        }
        exchange(&mut link, batch.len())?;
    }
    link.close();
    Ok(())
}

/// Subscribes to the messages of [`publish`], and returns the time until `count` of them have arrived.
pub(crate) fn receive(target: &ServerTarget, client_id: &str, count: usize) -> Result<Duration> {
    let mut link = LoadConnection::open(target, None, None, client_id)?;
    let start = Instant::now();
    link.subscribe("retained/#", QoS::AtLeastOnce)?;
    exchange(&mut link, count)?;
    let time = start.elapsed();
    link.close();
    Ok(time)
}

/// Writes the pending output and reads `count` packets. Acknowledges each PUBLISH.
fn exchange(link: &mut LoadConnection, count: usize) -> Result<()> {
    let (mut scratch, mut received) = (vec![0; READ_BYTES], 0);
    loop {
        let (input, mut taken) = (link.take_input(), 0);
        while let Some((packet, size)) = frame(&input[taken..])? {
            if let ParsedPacket::Publish { packet_id, .. } = packet {
                put_ack(PacketType::PubAck, packet_id, link.output());
            }
            (taken, received) = (taken + size, received + 1);
        }
        link.put_back(input, taken);
        link.flush()?;
        if received >= count {
            return Ok(());
        }
        ensure!(link.read_once(&mut scratch)? > 0, "timed out after {received} of {count} packets");
    }
}

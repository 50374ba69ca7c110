//! A publisher and its subscriber.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use revoq_mqtt::{Ack, Packet, PacketId, Publish, ReasonCode, Topic};
use tokio::time::{Instant, sleep_until, timeout};

use super::brokers::RESPONSE_TIMEOUT;
use super::ledger::Ledger;
use super::results::Interval;
use super::state::RunState;
use super::tenant::Device;
use crate::client::{MqttClient, message};

/// Limits a publisher's unacknowledged payloads, and so its memory when the broker stalls.
const IN_FLIGHT_BYTES_MAX: u32 = 4 * 1024 * 1024;

pub(super) struct Pair {
    state: Arc<RunState>,
    publisher: MqttClient,
    subscriber: MqttClient,
    topic: Topic,
    ledger: Ledger,
    /// The numbers of the unacknowledged messages.
    in_flight: HashMap<PacketId, u64>,
    in_flight_max: usize,
    packet_id: PacketId,
}

impl Pair {
    pub(super) async fn connect(state: Arc<RunState>, number: u32, devices: [Device; 2]) -> Result<Pair> {
        let topic = format!("revoq-bench/{number}");
        // Every combination of two brokers is equally frequent, as behind a load balancer.
        let from = number as usize;
        let to = from + from / state.brokers.count();
        let publisher = state.connect(from, &devices[0]).await?;
        let mut subscriber = state.connect(to, &devices[1]).await?;
        timeout(RESPONSE_TIMEOUT, subscriber.subscribe(&topic)).await.context("no SUBACK")??;
        let in_flight_max =
            (IN_FLIGHT_BYTES_MAX / state.workload.payload).clamp(1, publisher.receive_max.into());
        Ok(Pair {
            publisher,
            subscriber,
            topic: topic.parse()?,
            ledger: Ledger::new(state.workload, number),
            in_flight: HashMap::new(),
            in_flight_max: in_flight_max as usize,
            packet_id: PacketId::FIRST,
            state,
        })
    }

    /// Runs the schedule and records the outcome. Returns the connections, because closing them would disturb
    /// the pairs that have not finished.
    pub(super) async fn run(mut self) -> Vec<MqttClient> {
        let result = self.exchange().await;
        let mut measurements = self.state.measurements.lock();
        measurements.messages.merge(self.ledger.counts(result.is_ok()));
        if let Err(error) = result {
            measurements.record_error(&error);
        }
        vec![self.publisher, self.subscriber]
    }

    async fn exchange(&mut self) -> Result<()> {
        let start = tokio::select! {
            start = self.state.start.wait() => *start,
            error = self.publisher.closed() => return Err(error.context("publisher")),
            error = self.subscriber.closed() => return Err(error.context("subscriber")),
        };
        let length = self.state.workload.length();
        let drain = Duration::from_secs(self.state.workload.drain_seconds);
        loop {
            let end = if self.ledger.is_complete() { length } else { length + drain };
            let now = Instant::now();
            if now >= start + end {
                return Ok(());
            }
            while self.next_due().is_some_and(|due| start + due <= now) {
                self.publish(now - start)?;
            }
            let wake = start + self.next_due().unwrap_or(end);
            tokio::select! {
                () = sleep_until(wake) => {}
                packet = self.publisher.next() => self.handle_ack(&packet.context("publisher")?, start.elapsed())?,
                packet = self.subscriber.next() => {
                    self.handle_delivery(&packet.context("subscriber")?, start.elapsed())?;
                }
            }
        }
    }

    /// When the next message is due, unless flow control holds it back.
    fn next_due(&self) -> Option<Duration> {
        let has_room =
            self.in_flight.len() < self.in_flight_max && !self.in_flight.contains_key(&self.packet_id);
        self.ledger.next_due().filter(|_| has_room)
    }

    fn publish(&mut self, now: Duration) -> Result<()> {
        let sequence = self.ledger.send();
        // Random bytes, so that the replicas' compression does not flatter the result.
        let mut payload = vec![0; self.state.workload.payload as usize];
        rand::fill(payload.as_mut_slice());
        payload[..size_of::<u64>()].copy_from_slice(&sequence.to_be_bytes());
        let message = Publish { packet_id: Some(self.packet_id), ..message(self.topic.clone(), payload) };
        self.publisher.queue(&Packet::Publish(message))?;
        self.in_flight.insert(self.packet_id, sequence);
        self.packet_id = self.packet_id.next();
        self.record(Interval::SendLag, sequence, now);
        Ok(())
    }

    fn handle_ack(&mut self, packet: &Packet, now: Duration) -> Result<()> {
        let Packet::PubAck(ack) = packet else { bail!("a publisher received a packet other than PUBACK") };
        let sequence = self.in_flight.remove(&ack.packet_id).context("a PUBACK matches no message")?;
        self.ledger.acknowledge(sequence, !ack.reason.is_error());
        if ack.reason.is_error() {
            self.state.measurements.lock().record_error(&anyhow::anyhow!("PUBACK: {}", ack.reason.name()));
        } else {
            self.record(Interval::Acknowledgement, sequence, now);
        }
        Ok(())
    }

    fn handle_delivery(&mut self, packet: &Packet, now: Duration) -> Result<()> {
        let Packet::Publish(Publish { packet_id: Some(packet_id), payload, .. }) = packet else {
            bail!("a subscriber received a packet other than a QoS 1 PUBLISH")
        };
        let sequence = u64::from_be_bytes(*payload.first_chunk().context("a payload is truncated")?);
        if self.ledger.deliver(sequence) {
            self.record(Interval::Delivery, sequence, now);
        }
        self.subscriber.queue(&Packet::PubAck(Ack::new(*packet_id, ReasonCode::Success)))
    }

    /// The timeline includes the warm-up, but the histograms do not.
    fn record(&self, interval: Interval, sequence: u64, now: Duration) {
        let due = self.ledger.due(sequence);
        let latency = now.saturating_sub(due);
        let mut measurements = self.state.measurements.lock();
        match interval {
            Interval::SendLag => measurements.second(now).sent += 1,
            Interval::Delivery => measurements.second(now).record_delivery(latency),
            _ => {}
        }
        if due >= self.state.workload.warm_up() {
            measurements.record(interval, latency);
        }
    }
}

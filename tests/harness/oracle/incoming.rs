//! A client's handling of incoming packets.

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Ack, Packet, Publish, QoS, ReasonCode, Version};

use super::client::{InFlightPublish, OracleClient};
use super::ledger::MessageKey;

impl OracleClient {
    pub(super) async fn handle(&mut self, packet: Packet) -> Result<()> {
        match packet {
            Packet::Publish(publish) => self.handle_publish(publish).await,
            Packet::PubRel(ack) => self.handle_pubrel(&ack).await,
            Packet::PubRec(ack) => self.handle_pubrec(&ack).await,
            Packet::PubAck(ack) => self.end_flight(&ack, QoS::AtLeastOnce),
            Packet::PubComp(ack) => self.end_flight(&ack, QoS::ExactlyOnce),
            Packet::SubAck(ack) => {
                ensure!(ack.reasons.iter().all(|reason| !reason.is_error()), "{ack:?}");
                self.responses += 1;
                Ok(())
            }
            Packet::UnsubAck(_) | Packet::PingResp => {
                self.responses += 1;
                Ok(())
            }
            Packet::Disconnect(said) if blames_client(said.reason) => {
                self.ledger.lock().fault(self.number, format_args!("disconnected with {said:?}"));
                bail!("the broker sent {said:?} to {}", self.client_id)
            }
            other => bail!("the broker sent {other:?} to {}", self.client_id),
        }
    }

    async fn handle_publish(&mut self, mut publish: Publish) -> Result<()> {
        self.resolve_topic_alias(&mut publish)?;
        let Some(key) = self.ledger.lock().identify(self.number, &publish.topic, &publish.payload) else {
            return Ok(());
        };
        let Some(packet_id) = publish.packet_id else {
            self.receives(key, &publish);
            return Ok(());
        };
        self.open.insert(packet_id);
        if self.plan.version == Version::V5 && self.open.len() > usize::from(self.plan.receive_max) {
            self.ledger.lock().fault(self.number, "more PUBLISH packets than Receive Maximum");
        }
        let before = match publish.qos {
            QoS::ExactlyOnce => self.awaiting_pubrel.get(&packet_id).map(|(key, _)| *key),
            _ => self.withheld.get(&packet_id).copied(),
        };
        if before.is_some_and(|before| before != key || !publish.dup) {
            self.ledger
                .lock()
                .fault(self.number, format_args!("packet identifier {packet_id} was reused for {key}"));
        }
        let ack = Ack::new(packet_id, ReasonCode::Success);
        if publish.qos == QoS::ExactlyOnce {
            if before.is_none() {
                let receipt = self.receives(key, &publish);
                self.awaiting_pubrel.insert(packet_id, (key, receipt));
            }
            return if self.acknowledges { self.send(&[Packet::PubRec(ack)]).await } else { Ok(()) };
        }
        let receipt = self.receives(key, &publish);
        if !self.acknowledges {
            self.withheld.insert(packet_id, key);
            return Ok(());
        }
        self.withheld.remove(&packet_id);
        self.open.remove(&packet_id);
        self.complete(receipt);
        self.send(&[Packet::PubAck(ack)]).await
    }

    /// Records a receipt, except for retained messages sent on subscribe, which are checked at the end.
    fn receives(&self, key: MessageKey, publish: &Publish) -> Option<usize> {
        (!publish.retain).then(|| self.ledger.lock().receives(self.number, key, publish))
    }

    fn complete(&self, receipt: Option<usize>) {
        if let Some(receipt) = receipt {
            self.ledger.lock().records[self.number].receipts[receipt].is_complete = true;
        }
    }

    fn resolve_topic_alias(&mut self, publish: &mut Publish) -> Result<()> {
        let Some(alias) = publish.properties.topic_alias else { return Ok(()) };
        ensure!(
            alias.get() <= self.plan.topic_alias_max,
            "topic alias {} exceeds the maximum of {}",
            alias.get(),
            self.client_id
        );
        if publish.topic.is_empty() {
            publish.topic = self.aliases.get(&alias.get()).context("unknown topic alias")?.clone();
        } else {
            self.aliases.insert(alias.get(), publish.topic.clone());
        }
        Ok(())
    }

    async fn handle_pubrel(&mut self, ack: &Ack) -> Result<()> {
        if !self.acknowledges {
            return Ok(());
        }
        if let Some((_, receipt)) = self.awaiting_pubrel.remove(&ack.packet_id) {
            self.complete(receipt);
        }
        self.open.remove(&ack.packet_id);
        self.send(&[Packet::PubComp(Ack::new(ack.packet_id, ReasonCode::Success))]).await
    }

    async fn handle_pubrec(&mut self, ack: &Ack) -> Result<()> {
        let mine = |flight: &&mut InFlightPublish| {
            flight.packet_id == ack.packet_id && flight.publish.qos == QoS::ExactlyOnce
        };
        let Some(flight) = self.in_flight.iter_mut().find(mine).filter(|_| !ack.reason.is_error()) else {
            self.ledger.lock().fault(self.number, format_args!("unexpected or negative {ack:?}"));
            return Ok(());
        };
        flight.is_received = true;
        self.ledger.lock().acknowledged(flight.key);
        if !self.acknowledges {
            return Ok(());
        }
        self.send(&[Packet::PubRel(Ack::new(ack.packet_id, ReasonCode::Success))]).await
    }

    /// Handles PUBACK or PUBCOMP.
    fn end_flight(&mut self, ack: &Ack, qos: QoS) -> Result<()> {
        let mine = |flight: &InFlightPublish| {
            let in_turn = qos == QoS::AtLeastOnce || flight.is_received;
            flight.packet_id == ack.packet_id && flight.publish.qos == qos && in_turn
        };
        let mut ledger = self.ledger.lock();
        // The response to a resent PUBREL may report that the exchange is already complete.
        let is_success = !ack.reason.is_error()
            || (qos == QoS::ExactlyOnce && ack.reason == ReasonCode::PacketIdentifierNotFound);
        match self.in_flight.iter().position(mine).filter(|_| is_success) {
            Some(at) => ledger.acknowledged(self.in_flight.remove(at).key),
            None => ledger.fault(self.number, format_args!("unexpected or negative {ack:?}")),
        }
        Ok(())
    }
}

/// Whether the reason code blames the client. No node failure excuses such a code.
fn blames_client(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::MalformedPacket
            | ReasonCode::ProtocolError
            | ReasonCode::TopicFilterInvalid
            | ReasonCode::TopicNameInvalid
            | ReasonCode::ReceiveMaximumExceeded
            | ReasonCode::TopicAliasInvalid
            | ReasonCode::PacketTooLarge
            | ReasonCode::MessageRateTooHigh
            | ReasonCode::QuotaExceeded
    )
}

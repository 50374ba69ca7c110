//! PUBLISH from the client, and its acknowledgement.

use std::sync::Arc;

use revoq_mqtt::{PayloadFormat, Publish, QoS, ReasonCode, Topic};

use super::SessionCore;
use super::connected::ConnectedState;
use crate::acks::AckKind;
use crate::maps::map_inbound;
use crate::{Config, Error, Message, PublishAckToken, SessionOutput};

impl ConnectedState {
    pub(super) fn handle_publish(
        &mut self,
        core: &mut SessionCore,
        mut publish: Publish,
    ) -> Result<(), Error> {
        self.check_publish(&publish, &core.config)?;
        self.aliases.resolve(&mut publish, core.config.topic_alias_max)?;
        check_depth(&publish.topic, &core.config)?;
        if !map_inbound(&core.outbound.topic_maps, &mut publish) {
            return self.refuse(core, &publish, ReasonCode::NotAuthorized);
        }
        if core.config.payload_format_checked && !matches_payload_format(&publish) {
            return self.refuse_payload(core, &publish);
        }
        let token = match (publish.qos, publish.packet_id) {
            (QoS::AtLeastOnce, Some(packet_id)) => Some(self.acks.register(AckKind::PubAck, packet_id)),
            (QoS::ExactlyOnce, Some(packet_id)) if self.acks.is_received(packet_id) => {
                self.acks.register_duplicate(packet_id);
                return self.acknowledge(core);
            }
            (QoS::ExactlyOnce, Some(packet_id)) => Some(self.acks.register(AckKind::PubRec, packet_id)),
            _ => None,
        };
        let message = Arc::new(Message::new(publish, core.now));
        core.outputs.push_back(SessionOutput::Publish { message, token });
        Ok(())
    }

    /// Rejects a payload that does not match its Payload Format Indicator (section 3.3.2.3.2).
    fn refuse_payload(&mut self, core: &mut SessionCore, publish: &Publish) -> Result<(), Error> {
        if publish.qos == QoS::AtMostOnce {
            return Err(Error::PayloadFormat);
        }
        self.refuse(core, publish, ReasonCode::PayloadFormatInvalid)
    }

    /// Rejects a message without routing it. At QoS 0, the client is not notified.
    fn refuse(&mut self, core: &mut SessionCore, publish: &Publish, reason: ReasonCode) -> Result<(), Error> {
        let kind = match publish.qos {
            QoS::AtMostOnce => return Ok(()),
            QoS::AtLeastOnce => AckKind::PubAck,
            QoS::ExactlyOnce => AckKind::PubRec,
        };
        let token = self.acks.register(kind, publish.packet_id.expect("QoS 1 and 2 have an identifier"));
        self.published(core, token, reason)
    }

    /// Records the result of one PUBLISH, and sends the acknowledgements that are now ready, in order.
    pub(super) fn published(
        &mut self,
        core: &mut SessionCore,
        token: PublishAckToken,
        reason: ReasonCode,
    ) -> Result<(), Error> {
        self.acks.set_result(token, reason);
        self.acknowledge(core)
    }

    fn acknowledge(&mut self, core: &mut SessionCore) -> Result<(), Error> {
        while let Some(ack) = self.acks.next() {
            core.outbound.write_response(&ack)?;
        }
        Ok(())
    }

    fn check_publish(&self, publish: &Publish, config: &Config) -> Result<(), Error> {
        if publish.qos > config.qos_max {
            return Err(Error::QosNotSupported { maximum: config.qos_max });
        }
        if !self.version.is_v5() {
            return Ok(());
        }
        if publish.retain && !config.retain_available {
            return Err(Error::RetainNotSupported);
        }
        if !publish.properties.subscription_ids.is_empty() {
            return Err(Error::SubscriptionIdFromClient);
        }
        let again = publish.packet_id.is_some_and(|packet_id| self.acks.is_received(packet_id));
        let counts = publish.qos != QoS::AtMostOnce && !again;
        if counts && self.acks.unfinished() >= usize::from(config.receive_max) {
            return Err(Error::ReceiveMaximumExceeded(config.receive_max));
        }
        Ok(())
    }
}

fn matches_payload_format(publish: &Publish) -> bool {
    publish.properties.forwarded.payload_format() == PayloadFormat::Bytes
        || std::str::from_utf8(&publish.payload).is_ok()
}

fn check_depth(topic: &Topic, config: &Config) -> Result<(), Error> {
    let levels = topic.as_bytes().iter().filter(|&&byte| byte == b'/').count() + 1;
    if levels > config.topic_levels_max { Err(Error::TopicTooDeep(config.topic_levels_max)) } else { Ok(()) }
}

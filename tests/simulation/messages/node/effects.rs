//! Carries out a client's PUBLISH, SUBSCRIBE and UNSUBSCRIBE packets through the real [`EffectQueue`].

use std::collections::VecDeque;

use revoq_lease::LeaseState;
use revoq_message_log::{LogCommand, Outcome, Position, PublishCommand, SubscribeCommand};
use revoq_ordering::{EffectKind, EffectQueue, RequestId, RetainedSource, Subscription};

use super::SimulatedBroker;
use super::deliveries::{filter, terms};
use super::responses::PendingCommand;
use crate::messages::engine::SimulationEngine;
use crate::messages::fault::InjectedFault;
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::MqttPacket;
use crate::messages::test_message::TOPICS;

pub(super) type Effects = EffectQueue<MqttPacket, StartedEffect>;

/// An effect that has started. `command` is the number of the command whose response it still needs.
#[derive(Clone, Copy, Debug)]
pub(super) enum StartedEffect {
    Publish(PendingPublish),
    Subscribe { packet_id: u16, topic: u8, is_new: bool, request: RequestId, command: Option<u64> },
    Unsubscribe { packet_id: u16, command: Option<u64> },
}

/// A message that has not been acknowledged yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingPublish {
    pub(super) link: u64,
    packet_id: u16,
    message_id: u64,
    qos: u8,
    stage: PublishStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PublishStage {
    /// It is acknowledged when it is routed.
    WithoutLog,
    /// It is acknowledged when the log responds.
    RouteFirst,
    /// It is routed and acknowledged after the response to this command.
    LogFirst(u64),
}

impl PendingPublish {
    pub(super) fn acknowledge(&self, engine: &mut SimulationEngine) {
        let packet = if self.qos == 2 { MqttPacket::Pubrec } else { MqttPacket::Puback };
        SimulatedBroker::send_packet(engine, self.link, packet(self.packet_id));
    }
}

/// Returns the messages that have started but were not routed when the connection ended.
pub(super) fn unrouted(effects: Effects) -> VecDeque<PendingPublish> {
    let publish = |effect| if let StartedEffect::Publish(publish) = effect { Some(publish) } else { None };
    effects.into_started().filter_map(publish).collect()
}

impl SimulatedBroker {
    pub(super) fn submit(&mut self, engine: &mut SimulationEngine, link: u64, packet: MqttPacket) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let is_publish =
            matches!(packet, MqttPacket::Publish { .. }) || engine.has_fault(InjectedFault::EffectsUnordered);
        let kind = if is_publish { EffectKind::Publish } else { EffectKind::Subscription };
        if let Some(packet) = known.effects.admit(kind, 0, packet) {
            self.start_effect(engine, link, packet);
        }
    }

    /// Completes and starts a connection's effects, delivers its messages, and ends it if its client has.
    pub(super) fn advance(&mut self, engine: &mut SimulationEngine, link: u64) {
        loop {
            self.deliver_stored(engine, link);
            if self.complete_oldest(engine, link) {
                continue;
            }
            let Some(known) = self.links.get_mut(&link) else { return };
            if let Some(packet) = known.effects.next_to_start() {
                self.start_effect(engine, link, packet);
            } else if let Some(is_clean) = known.is_clean_end.filter(|_| !known.effects.has_waiting()) {
                engine.close(link, 1);
                return self.end(engine, link, is_clean);
            } else {
                return;
            }
        }
    }

    fn start_effect(&mut self, engine: &mut SimulationEngine, link: u64, packet: MqttPacket) {
        let effect = match packet {
            MqttPacket::Publish { packet_id, message_id, qos } => {
                let publish =
                    PendingPublish { link, packet_id, message_id, qos, stage: PublishStage::RouteFirst };
                StartedEffect::Publish(PendingPublish {
                    stage: self.start_publish(engine, &publish),
                    ..publish
                })
            }
            MqttPacket::Subscribe { packet_id, topic } => self.start_subscribe(link, packet_id, topic),
            MqttPacket::Unsubscribe { packet_id, topic } => {
                StartedEffect::Unsubscribe { packet_id, command: self.start_unsubscribe(engine, link, topic) }
            }
            other => unreachable!("{other:?} has no effect"),
        };
        self.links.entry(link).and_modify(|known| known.effects.track(0, effect));
    }

    /// Submits a message to the log, unless it is not retained and no persistent session is known to need it.
    fn start_publish(&mut self, engine: &mut SimulationEngine, publish: &PendingPublish) -> PublishStage {
        let known = &self.links[&publish.link];
        let message_id = publish.message_id;
        let client = known.client;
        let message = engine.message(message_id);
        let tenant = identities::name(client).tenant;
        let topic = TOPICS[usize::from(message.topic)];
        let (_, claim) = known.session.expect("the client waits for CONNACK");
        engine.observe(ObservedMessagingEvent::PublishReceived { message_id, client, claim });
        if message.retain || (publish.qos == 2 && known.is_persistent()) {
            return PublishStage::LogFirst(self.store(engine, publish, PendingCommand::Effect(publish.link)));
        }
        let trusts = self.lease_state(engine) == LeaseState::Fresh
            || engine.has_fault(InjectedFault::TableWithoutLease);
        if trusts && !self.table.has_subscriber(tenant, topic) {
            engine.observe(ObservedMessagingEvent::AcknowledgedWithoutLog { node: self.slot, tenant, topic });
            return PublishStage::WithoutLog;
        }
        self.store(engine, publish, PendingCommand::Publish(*publish));
        if engine.has_fault(InjectedFault::AcknowledgedBeforeCommit) && publish.qos == 1 {
            publish.acknowledge(engine);
        }
        PublishStage::RouteFirst
    }

    /// Submits a message to the log, and returns the number of the command.
    pub(super) fn store(
        &mut self,
        engine: &SimulationEngine,
        publish: &PendingPublish,
        pending: PendingCommand,
    ) -> u64 {
        let known = &self.links[&publish.link];
        let session = self.session(publish.link);
        let is_mixed_up = session.is_none() && engine.has_fault(InjectedFault::TenantsMixedUp);
        let message = engine.message(publish.message_id);
        let is_fenced =
            session.is_none() && message.retain && !engine.has_fault(InjectedFault::RetainedUnfenced);
        let command = PublishCommand {
            tenant: identities::name(if is_mixed_up { known.client ^ 1 } else { known.client }).tenant,
            session,
            packet_id: if publish.qos == 2 && session.is_some() { publish.packet_id } else { 0 },
            message: &message.encode(publish.message_id, self.clock.wall(engine.now).0),
            groups: Vec::new(),
            claimant: known
                .session
                .filter(|_| is_fenced)
                .map(|(_, claim)| (identities::name(known.client), claim)),
            routed_groups: None,
            must_retain: None,
        };
        self.command(&LogCommand::Publish(command), pending)
    }

    /// Routes a message, unless it must still wait for the log.
    pub(super) fn try_route(&mut self, engine: &mut SimulationEngine, publish: &PendingPublish) -> bool {
        let mut position = None;
        if let PublishStage::LogFirst(command) = publish.stage {
            match self.results.remove(&command) {
                None => return false,
                Some((at, Outcome::Published(_))) => {
                    position = engine.message(publish.message_id).retain.then_some(at);
                }
                Some(_) => return true,
            }
        }
        self.route(engine, publish.message_id, position);
        if publish.stage != PublishStage::RouteFirst {
            publish.acknowledge(engine);
        }
        true
    }

    fn start_subscribe(&mut self, link: u64, packet_id: u16, topic: u8) -> StartedEffect {
        let command = self.session(link).map(|session| {
            let mut encoded = Vec::new();
            terms(topic).encode(&mut encoded);
            let subscribe = SubscribeCommand {
                session,
                filter: TOPICS[usize::from(topic)],
                terms: &encoded,
                group: None,
            };
            self.command(&LogCommand::Subscribe(subscribe), PendingCommand::Subscribe { link, topic })
        });
        let known = self.links.get_mut(&link).expect("the connection is open");
        let filter = filter(topic);
        known.window.subscribing.extend(command.map(|_| topic));
        let request = known.merger.begin_request();
        let is_new = known.subscriptions.iter().all(|old| old.filter != filter);
        if is_new {
            known.subscriptions.push(Subscription::new(filter.clone(), terms(topic), Some(request)));
        } else {
            known.merger.restart([&filter]);
        }
        known.merger.add(RetainedSource::Log, filter, terms(topic));
        StartedEffect::Subscribe { packet_id, topic, is_new, request, command }
    }

    fn start_unsubscribe(&mut self, engine: &mut SimulationEngine, link: u64, topic: u8) -> Option<u64> {
        let command = self.session(link).map(|session| {
            let client = self.links[&link].client;
            let claim = session.claim;
            engine.observe(ObservedMessagingEvent::Unsubscribed {
                session: session.number,
                claim,
                client,
                topic,
            });
            let pending = PendingCommand::Unsubscribe {
                link,
                topic,
                client,
                session,
                in_flight: self.keep_in_flight(engine, link, topic),
            };
            self.command(&LogCommand::Unsubscribe { session, filter: TOPICS[usize::from(topic)] }, pending)
        });
        let known = self.links.get_mut(&link)?;
        let filter = filter(topic);
        known.subscriptions.remove(&filter);
        known.merger.remove([&filter]);
        command
    }

    /// Returns whether there was an effect to complete.
    fn complete_oldest(&mut self, engine: &mut SimulationEngine, link: u64) -> bool {
        let oldest = self.links.get_mut(&link).and_then(|known| known.effects.oldest().copied());
        let is_complete = match oldest {
            None => false,
            Some(StartedEffect::Publish(publish)) => self.try_route(engine, &publish),
            Some(StartedEffect::Subscribe { .. }) => self.try_subscribe(engine, link).is_some(),
            Some(StartedEffect::Unsubscribe { packet_id, command }) => {
                let is_stored = command.is_none_or(|command| self.results.remove(&command).is_some());
                if is_stored {
                    SimulatedBroker::send_packet(engine, link, MqttPacket::Unsuback(packet_id));
                }
                is_stored
            }
        };
        is_complete && self.links.get_mut(&link).and_then(|known| known.effects.complete()).is_some()
    }

    /// Sends SUBACK once the log has the subscription and its retained messages are determined.
    fn try_subscribe(&mut self, engine: &mut SimulationEngine, link: u64) -> Option<()> {
        let known = self.links.get_mut(&link)?;
        let StartedEffect::Subscribe { packet_id, topic, is_new, request, command } =
            known.effects.oldest()?
        else {
            return None;
        };
        let packet_id = *packet_id;
        let topic = *topic;
        let is_new = *is_new;
        let request = *request;
        if let Some(number) = *command {
            let (position, outcome): (Position, _) = self.results.remove(&number)?;
            let Outcome::Subscribed { since, .. } = outcome else { unreachable!("no quota is reached") };
            *command = None;
            known.merger.set_queue_start(request, &filter(topic), if is_new { since } else { position });
        }
        known.merger.begin_reading(request);
        if !known.merger.acknowledge(request) {
            self.read_retained(engine, link);
            return None;
        }
        if let Some((session, claim)) = known.session.filter(|_| known.is_persistent()) {
            engine.observe(ObservedMessagingEvent::Subscribed {
                session,
                claim,
                client: known.client,
                topic,
            });
        }
        SimulatedBroker::send_packet(engine, link, MqttPacket::Suback { packet_id, topic, is_new });
        Some(())
    }
}

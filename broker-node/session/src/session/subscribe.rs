//! SUBSCRIBE and UNSUBSCRIBE: the session's own checks, and requests that await the driver.

use std::collections::VecDeque;

use revoq_mqtt::{
    AckProperties, Meant, Packet, PacketId, ReasonCode, SubAck, Subscribe, Subscription, TopicFilter,
    UnsubAck, Unsubscribe,
};

use super::SessionCore;
use super::connected::ConnectedState;
use crate::{Config, Error, SessionOutput, StreamId, SubscriptionParameters};

/// Requests that await the driver's response, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct PendingSubscriptionRequests {
    waiting: VecDeque<PendingSubscriptionRequest>,
}

#[derive(Debug)]
struct PendingSubscriptionRequest {
    stream: StreamId,
    packet_id: PacketId,
    kind: SubscriptionRequestKind,
}

#[derive(Debug)]
enum SubscriptionRequestKind {
    Subscribe(Vec<SubscribeFilterOutcome>),
    /// The number of filters.
    Unsubscribe(usize),
}

/// The outcome for one filter of a SUBSCRIBE.
#[derive(Debug)]
enum SubscribeFilterOutcome {
    /// The session rejects the filter.
    Refused(ReasonCode),
    /// The driver decides. `fresh` is the filter if the client was not subscribed to it before.
    Delegated { fresh: Option<TopicFilter> },
}

impl PendingSubscriptionRequests {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Discards the pending requests of a closed stream.
    pub(super) fn discard_stream(&mut self, stream: StreamId) {
        self.waiting.retain(|request| request.stream != stream);
    }

    /// Removes the oldest request with this identifier. A client may reuse an identifier only after the
    /// response, so there should be only one.
    fn take(
        &mut self,
        stream: StreamId,
        packet_id: PacketId,
        of_kind: impl Fn(&SubscriptionRequestKind) -> bool,
    ) -> Option<SubscriptionRequestKind> {
        let found = |request: &PendingSubscriptionRequest| {
            request.stream == stream && request.packet_id == packet_id && of_kind(&request.kind)
        };
        let index = self.waiting.iter().position(found)?;
        self.waiting.remove(index).map(|request| request.kind)
    }
}

impl ConnectedState {
    pub(super) fn handle_subscribe(
        &mut self,
        core: &mut SessionCore,
        subscribe: Subscribe,
    ) -> Result<(), Error> {
        let Subscribe { packet_id, subscription_id, subscriptions, .. } = subscribe;
        let stream = core.outbound.stream();
        let mut outcomes = Vec::with_capacity(subscriptions.len());
        let mut filters = Vec::with_capacity(subscriptions.len());
        for Subscription { filter, mut options } in subscriptions {
            if let Some(reason) = rejection_reason(&filter, subscription_id.is_some(), &core.config) {
                if reason == ReasonCode::TopicFilterInvalid {
                    core.outbound.count_refused_filter();
                }
                outcomes.push(SubscribeFilterOutcome::Refused(reason));
                continue;
            }
            let (filter, is_mapped) = match core.outbound.topic_maps.meant_filter(&filter) {
                Meant::Same => (filter.detached(), false),
                Meant::Other(ours) => (ours, true),
                Meant::Nothing => {
                    outcomes.push(SubscribeFilterOutcome::Refused(ReasonCode::NotAuthorized));
                    continue;
                }
            };
            let Some(is_new) = self.subscriptions.try_insert(&filter, &core.config) else {
                core.outbound.count_refused_filter();
                outcomes.push(SubscribeFilterOutcome::Refused(ReasonCode::QuotaExceeded));
                continue;
            };
            outcomes.push(SubscribeFilterOutcome::Delegated { fresh: is_new.then(|| filter.clone()) });
            options.qos = options.qos.min(core.config.qos_max);
            options.retain_as_published |= self.is_bridge;
            // No Local is undefined for shared subscriptions ([MQTT-3.8.3-4]).
            options.no_local |= self.is_bridge && !filter.is_shared();
            filters
                .push((filter, SubscriptionParameters { options, id: subscription_id, stream, is_mapped }));
        }
        if filters.is_empty() {
            return self.send_suback(core, packet_id, outcomes, Vec::new());
        }
        self.requests.waiting.push_back(PendingSubscriptionRequest {
            stream,
            packet_id,
            kind: SubscriptionRequestKind::Subscribe(outcomes),
        });
        core.outputs.push_back(SessionOutput::Subscribe { stream, packet_id, filters });
        Ok(())
    }

    pub(super) fn handle_unsubscribe(
        &mut self,
        core: &mut SessionCore,
        unsubscribe: Unsubscribe,
    ) -> Result<(), Error> {
        let Unsubscribe { packet_id, mut filters, .. } = unsubscribe;
        for filter in &mut filters {
            if let Meant::Other(ours) = core.outbound.topic_maps.meant_filter(filter) {
                *filter = ours;
            }
            self.subscriptions.remove(filter);
        }
        let stream = core.outbound.stream();
        let kind = SubscriptionRequestKind::Unsubscribe(filters.len());
        self.requests.waiting.push_back(PendingSubscriptionRequest { stream, packet_id, kind });
        core.outputs.push_back(SessionOutput::Unsubscribe { stream, packet_id, filters });
        Ok(())
    }

    /// Handles the driver's response to [`SessionOutput::Subscribe`].
    pub(super) fn subscribed(
        &mut self,
        core: &mut SessionCore,
        packet_id: PacketId,
        reasons: Vec<ReasonCode>,
    ) -> Result<(), Error> {
        match self.requests.take(core.outbound.stream(), packet_id, |kind| {
            matches!(kind, SubscriptionRequestKind::Subscribe(_))
        }) {
            Some(SubscriptionRequestKind::Subscribe(outcomes)) => {
                self.send_suback(core, packet_id, outcomes, reasons)
            }
            _ => Ok(()),
        }
    }

    /// Handles the driver's response to [`SessionOutput::Unsubscribe`].
    pub(super) fn unsubscribed(
        &mut self,
        core: &mut SessionCore,
        packet_id: PacketId,
        reasons: Vec<ReasonCode>,
    ) -> Result<(), Error> {
        match self.requests.take(core.outbound.stream(), packet_id, |kind| {
            matches!(kind, SubscriptionRequestKind::Unsubscribe(_))
        }) {
            Some(SubscriptionRequestKind::Unsubscribe(filters)) if filters == reasons.len() => {
                let properties = AckProperties::default();
                core.outbound.write_response(&Packet::UnsubAck(UnsubAck { packet_id, reasons, properties }))
            }
            Some(_) => Err(Error::Driver("returned the wrong number of reason codes")),
            None => Ok(()),
        }
    }

    /// Merges the session's own rejections and the driver's results into one SUBACK.
    fn send_suback(
        &mut self,
        core: &mut SessionCore,
        packet_id: PacketId,
        outcomes: Vec<SubscribeFilterOutcome>,
        results: Vec<ReasonCode>,
    ) -> Result<(), Error> {
        let mut results = results.into_iter();
        let mut reasons = Vec::with_capacity(outcomes.len());
        for outcome in outcomes {
            reasons.push(match outcome {
                SubscribeFilterOutcome::Refused(reason) => reason,
                SubscribeFilterOutcome::Delegated { fresh } => {
                    let wrong = Error::Driver("returned too few reason codes");
                    let reason = results.next().ok_or(wrong)?;
                    if let Some(filter) = fresh.filter(|_| reason.is_error()) {
                        self.subscriptions.remove(&filter);
                    }
                    reason
                }
            });
        }
        let properties = AckProperties::default();
        core.outbound.write_response(&Packet::SubAck(SubAck { packet_id, reasons, properties }))
    }
}

/// Returns the reason to reject a filter without consulting the driver, if any.
fn rejection_reason(filter: &TopicFilter, has_id: bool, config: &Config) -> Option<ReasonCode> {
    if has_id && !config.subscription_id_available {
        return Some(ReasonCode::SubscriptionIdentifiersNotSupported);
    }
    if filter.has_wildcard() && !config.wildcard_subscription_available {
        return Some(ReasonCode::WildcardSubscriptionsNotSupported);
    }
    if filter.is_shared() && !config.shared_subscription_available {
        return Some(ReasonCode::SharedSubscriptionsNotSupported);
    }
    (filter.levels().count() > config.topic_levels_max).then_some(ReasonCode::TopicFilterInvalid)
}

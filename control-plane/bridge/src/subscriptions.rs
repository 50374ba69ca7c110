//! Keeps the subscriptions of the bridge's session at the peer in step with the inbound rules.

use revoq_message_log::bridge::{LossCause, digest};
use revoq_mqtt::{
    Level, Packet, PacketId, QoS, ReasonCode, RetainHandling, Subscribe, SubscribeOptions, Subscription,
    TopicFilter, Unsubscribe, UserProperties,
};

use crate::connection::{Connection, describe_reason};
use crate::mapping::Route;
use crate::progress::ProgressTracker;

const RETRY_MS: u64 = 2_000;
const RESPONSE_TIMEOUT_MS: u64 = 10_000;
/// A peer may discard the queued messages of a filter with its subscription. UNSUBSCRIBE therefore waits for a
/// pause of this length in the inbound messages, but not beyond [`DRAIN_TIMEOUT_MS`].
const DRAIN_PAUSE_MS: u64 = 250;
const DRAIN_TIMEOUT_MS: u64 = 10_000;

/// Each has its own packet, because peers limit the size of a packet and the number of its filters.
struct Request {
    filter: TopicFilter,
    /// `None` unsubscribes.
    qos: Option<QoS>,
    /// Identifies the request in the stored progress.
    id: u64,
    state: RequestState,
    problem: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestState {
    DueAt(u64),
    Sent(PacketId, u64),
    Confirmed,
}

/// The bridge's session at the peer, as of CONNACK.
#[derive(Clone, Copy)]
pub(crate) struct PeerSession {
    pub(crate) is_present: bool,
    pub(crate) is_clean: bool,
    pub(crate) is_v5: bool,
}

pub(crate) struct Subscriptions(Vec<Request>);

impl Subscriptions {
    /// Omits a filter that another one covers, because a peer may send a copy for each matching subscription.
    pub(crate) fn new(routes: &[Route], epoch: u64) -> Subscriptions {
        let mut requests: Vec<Request> = Vec::new();
        for route in routes {
            if requests.iter().any(|request| request.filter == route.filter) {
                continue;
            }
            let is_covered = routes
                .iter()
                .filter(|other| !other.is_removed && other.filter != route.filter)
                .any(|other| other.qos >= route.qos && covers(&other.filter, &route.filter));
            let qos = (!route.is_removed && !is_covered).then_some(route.qos);
            let parts = [route.id, epoch, qos.map_or(u64::MAX, |qos| qos as u64)];
            let id = digest(parts.into_iter().flat_map(u64::to_be_bytes));
            let state = RequestState::DueAt(0);
            requests.push(Request { filter: route.filter.clone(), qos, id, state, problem: None });
        }
        Subscriptions(requests)
    }

    /// MQTT 3.1.1 cannot repeat a subscription without receiving its retained messages, which may be outdated.
    pub(crate) fn start(
        &mut self,
        now: u64,
        PeerSession { is_present, is_clean, is_v5 }: PeerSession,
        progress: &mut ProgressTracker,
    ) {
        let confirmed = &mut progress.bridge.subscribed;
        confirmed.retain(|id| self.0.iter().any(|request| request.id == *id));
        let was_subscribed = !confirmed.is_empty();
        confirmed.retain(|_| is_present);
        if was_subscribed && (is_present || is_clean) {
            progress.record_possible_loss(now, LossCause::Outage);
        } else if was_subscribed {
            progress.record_possible_loss(now, LossCause::SessionLost);
            progress.set_error(
                now,
                "the peer has lost the bridge's session, and any messages that it had queued",
            );
        }
        for request in &mut self.0 {
            if request.qos.is_none() && !is_present {
                progress.bridge.subscribed.insert(request.id);
            }
            let is_done =
                progress.bridge.subscribed.contains(&request.id) && (request.qos.is_none() || !is_v5);
            request.state = if is_done { RequestState::Confirmed } else { RequestState::DueAt(now) };
        }
    }

    /// `busy_at` is the time of the last inbound message.
    pub(crate) fn advance(
        &mut self,
        now: u64,
        busy_at: u64,
        peer: &mut Connection,
        progress: &ProgressTracker,
    ) {
        // A filter stays until its replacement is in force.
        let is_subscribed =
            self.0.iter().all(|request| request.qos.is_none() || request.state == RequestState::Confirmed);
        for request in &mut self.0 {
            match (request.state, request.qos) {
                (RequestState::DueAt(at), Some(qos)) if now >= at => {
                    let is_known = progress.bridge.subscribed.contains(&request.id);
                    request.state = RequestState::Sent(subscribe(peer, &request.filter, qos, is_known), now);
                }
                (RequestState::DueAt(at), None)
                    if is_subscribed && now >= busy_at.clamp(at, at + DRAIN_TIMEOUT_MS) + DRAIN_PAUSE_MS =>
                {
                    request.state = RequestState::Sent(unsubscribe(peer, &request.filter), now);
                }
                (RequestState::Sent(_, at), _) if now >= at.max(busy_at) + RESPONSE_TIMEOUT_MS => {
                    request.problem =
                        Some(format!("the peer has not confirmed the filter {}", request.filter));
                    request.state = RequestState::DueAt(now);
                }
                _ => {}
            }
        }
    }

    /// Handles SUBACK and UNSUBACK.
    pub(crate) fn handle_ack(
        &mut self,
        now: u64,
        id: PacketId,
        reasons: &[ReasonCode],
        progress: &mut ProgressTracker,
    ) {
        let is_answered =
            |request: &&mut Request| matches!(request.state, RequestState::Sent(sent, _) if sent == id);
        let Some(request) = self.0.iter_mut().find(is_answered) else { return };
        let reason = reasons.first().copied().unwrap_or(ReasonCode::Success);
        let filter = &request.filter;
        if reason.is_error() {
            let action = if request.qos.is_some() { "the subscription to" } else { "to unsubscribe from" };
            let reason = describe_reason(reason, None);
            request.problem = Some(format!("the peer refused {action} {filter}: {reason}"));
            request.state = RequestState::DueAt(now + RETRY_MS);
            return;
        }
        if reason == ReasonCode::Success && request.qos == Some(QoS::AtLeastOnce) {
            progress.record_possible_loss(now, LossCause::Downgraded);
            progress.set_error(
                now,
                &format!("the peer granted only QoS 0 for {filter}, so messages can be lost"),
            );
        }
        request.state = RequestState::Confirmed;
        request.problem = None;
        progress.bridge.subscribed.insert(request.id);
    }

    pub(crate) fn unsubscribe_all(&self, peer: &mut Connection) {
        for request in &self.0 {
            unsubscribe(peer, &request.filter);
        }
    }

    /// Whether a subscription is due that returns the peer's retained messages.
    pub(crate) fn has_new(&self, progress: &ProgressTracker) -> bool {
        self.0
            .iter()
            .any(|request| request.qos.is_some() && !progress.bridge.subscribed.contains(&request.id))
    }

    pub(crate) fn are_confirmed(&self) -> bool {
        self.0.iter().all(|request| request.state == RequestState::Confirmed)
    }

    pub(crate) fn problem(&self) -> Option<&str> {
        self.0.iter().find_map(|request| request.problem.as_deref())
    }
}

fn subscribe(peer: &mut Connection, filter: &TopicFilter, qos: QoS, is_known: bool) -> PacketId {
    let packet_id = peer.next_id();
    let is_v5 = peer.version.is_v5();
    let retain_handling = if is_known { RetainHandling::SendIfNew } else { RetainHandling::Send };
    let options = SubscribeOptions { qos, no_local: is_v5, retain_as_published: is_v5, retain_handling };
    peer.send(&Packet::Subscribe(Subscribe {
        packet_id,
        subscription_id: None,
        user_properties: UserProperties::default(),
        subscriptions: vec![Subscription { filter: filter.clone(), options }],
    }));
    packet_id
}

fn unsubscribe(peer: &mut Connection, filter: &TopicFilter) -> PacketId {
    let packet_id = peer.next_id();
    let user_properties = UserProperties::default();
    peer.send(&Packet::Unsubscribe(Unsubscribe {
        packet_id,
        user_properties,
        filters: vec![filter.clone()],
    }));
    packet_id
}

/// Whether `wide` matches every topic that `narrow` matches.
fn covers(wide: &TopicFilter, narrow: &TopicFilter) -> bool {
    if wide.as_bytes().starts_with(b"$") != narrow.as_bytes().starts_with(b"$") {
        return false;
    }
    let mut others = narrow.levels();
    for level in wide.levels() {
        match (level, others.next()) {
            (Level::Multi, _) => return true,
            (Level::Single, Some(Level::Name(_))) => {}
            (level, other) if other == Some(level) => {}
            _ => return false,
        }
    }
    others.next().is_none()
}

//! The handshake from CONNECT to CONNACK.

use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;

use bytes::Bytes;
use revoq_mqtt::{
    Authentication, ClientId, ConnAck, ConnAckProperties, Connect, DecodeError, Fault, Packet, PacketType,
    Publish, QoS, ReasonCode, Text, Version, Will, decode,
};

use super::authenticate::{AuthExchange, EnhancedAuthState};
use super::connected::ConnectedState;
use super::{ConnectionState, SessionCore};
use crate::{
    AcceptOptions, CloseCause, Config, ConnectRequest, Error, Message, MonotonicMillis, SessionOutput,
    SessionState, map_will,
};

/// A client that has sent a well-formed CONNECT and awaits the driver's decision.
#[derive(Debug)]
pub(super) struct AdmissionCandidate {
    version: Version,
    is_bridge: bool,
    client_id: ClientId,
    keepalive_s: u16,
    session_expiry: SessionExpiry,
    receive_max: u16,
    topic_alias_max: u16,
    packet_size_max: u32,
    pub(super) problem_information: bool,
    response_information: bool,
    /// The enhanced authentication method, and the final data to send in CONNACK.
    pub(super) authentication: Option<Authentication>,
    will: Option<Arc<Message>>,
    will_delay_s: u32,
}

/// The Session Expiry Interval in seconds. Before MQTT 5.0, it is derived from Clean Session.
#[derive(Clone, Copy, Debug)]
struct SessionExpiry {
    requested_s: u32,
    granted_s: u32,
}

impl SessionExpiry {
    fn of(connect: &Connect, config: &Config) -> SessionExpiry {
        let requested_s = match connect.version {
            Version::V5 => connect.properties.session_expiry_s.unwrap_or(0),
            _ if connect.clean_start => 0,
            _ => u32::MAX,
        };
        SessionExpiry { requested_s, granted_s: requested_s.min(config.session_expiry_s_max) }
    }
}

/// Handles the first packet, whose type is CONNECT. Any authentication exchange must finish by `deadline`.
pub(super) fn receive(
    core: &mut SessionCore,
    frame: Bytes,
    deadline: MonotonicMillis,
) -> Result<ConnectionState, CloseCause> {
    let version = Version::of_connect(&frame);
    let is_bridge = Connect::is_bridge(&frame);
    let connect = match decode(frame, Version::V311) {
        Ok(Packet::Connect(connect)) => connect,
        Ok(_) => return Err(CloseCause::Failed(Error::ConnectExpected)),
        Err(error) => return Err(refuse_malformed(core, version, error)),
    };
    if let Some(reason) = rejection_reason(&connect, &core.config) {
        core.outbound.open(connect.version, packet_size_max(&connect));
        return Err(refuse(core, reason, None));
    }
    let authentication = connect.properties.authentication.clone();
    let (candidate, request) = accept(*connect, is_bridge, core);
    let request = Box::new(request);
    if let Some(first) = authentication {
        let exchange = AuthExchange::begin(core, candidate, request, &first, deadline);
        return Ok(ConnectionState::Authenticating(Box::new(exchange)));
    }
    core.outputs.push_back(SessionOutput::Connect(request));
    Ok(ConnectionState::AwaitingAdmission(Box::new(candidate)))
}

/// Returns the reason to reject a CONNECT without consulting the driver, if any.
fn rejection_reason(connect: &Connect, config: &Config) -> Option<ReasonCode> {
    let v5 = connect.version.is_v5();
    let is_id_empty = connect.client_id.is_empty();
    // [MQTT-3.1.3-8] of 3.1.1. MQTT 3.1 always requires a client identifier.
    let is_id_missing = match connect.version {
        Version::V31 => is_id_empty,
        Version::V311 => is_id_empty && !connect.clean_start,
        Version::V5 => false,
    };
    if is_id_missing || connect.client_id.len() > config.client_id_bytes_max {
        return Some(ReasonCode::ClientIdentifierNotValid);
    }
    let is_supported =
        |first: &Authentication| config.authentication_methods.contains(&first.method.as_str());
    if !connect.properties.authentication.as_ref().is_none_or(is_supported) {
        return Some(ReasonCode::BadAuthenticationMethod);
    }
    let will = connect.will.as_ref()?;
    if will.topic.levels().nth(config.topic_levels_max).is_some() {
        return Some(ReasonCode::TopicNameInvalid);
    }
    if !v5 {
        return None;
    }
    if will.qos > config.qos_max {
        return Some(ReasonCode::QosNotSupported);
    }
    (will.retain && !config.retain_available).then_some(ReasonCode::RetainNotSupported)
}

/// Copies the fields that outlive the frame, so that an idle session does not keep a read buffer alive.
fn accept(connect: Connect, is_bridge: bool, core: &SessionCore) -> (AdmissionCandidate, ConnectRequest) {
    let properties = &connect.properties;
    let will = connect.will.as_ref().map(|will| Arc::new(will_message(will, core.config.qos_max, core.now)));
    let client_id = connect.client_id.detached();
    let candidate = AdmissionCandidate {
        version: connect.version,
        is_bridge,
        client_id: client_id.clone(),
        keepalive_s: connect.keepalive_s,
        session_expiry: SessionExpiry::of(&connect, &core.config),
        receive_max: properties.receive_max.map_or(u16::MAX, NonZeroU16::get),
        topic_alias_max: properties.topic_alias_max,
        packet_size_max: packet_size_max(&connect),
        problem_information: properties.request_problem_information,
        response_information: properties.request_response_information,
        authentication: None,
        will: will.clone(),
        will_delay_s: connect.will.as_ref().map_or(0, |will| will.delay_s),
    };
    let request = ConnectRequest {
        client_id: (!client_id.is_empty()).then_some(client_id),
        version: connect.version,
        clean_start: connect.clean_start,
        session_expiry_s: candidate.session_expiry.granted_s,
        username: connect.username,
        password: connect.password,
        keepalive_s: connect.keepalive_s,
        will,
        will_delay_s: candidate.will_delay_s,
    };
    (candidate, request)
}

fn packet_size_max(connect: &Connect) -> u32 {
    connect.properties.packet_size_max.map_or(u32::MAX, NonZeroU32::get)
}

fn will_message(will: &Will, qos_max: QoS, now: MonotonicMillis) -> Message {
    let publish = Publish {
        dup: false,
        qos: will.qos.min(qos_max),
        retain: will.retain,
        topic: will.topic.clone(),
        packet_id: None,
        properties: will.properties.clone(),
        payload: will.payload.clone(),
    };
    Message::new(publish, now).detached()
}

/// Rejects a malformed CONNECT. Clients before MQTT 5.0 get a CONNACK only for an unsupported version
/// ([MQTT-3.1.2-2] of 3.1.1). A client with another protocol name gets no CONNACK ([MQTT-3.1.4-1] of 3.1.1).
fn refuse_malformed(core: &mut SessionCore, version: Option<Version>, error: DecodeError) -> CloseCause {
    let unsupported = matches!(error.fault, Fault::ProtocolVersion { .. });
    if unsupported || version == Some(Version::V5) {
        core.outbound.open(version.unwrap_or(Version::V311), u32::MAX);
        // Ignore a failure to send: the connection closes either way.
        let _ = core.outbound.write_response(&Packet::ConnAck(ConnAck::new(connack_code(error.reason))));
    }
    CloseCause::Failed(error.into())
}

/// Rejects the client, with a CONNACK unless the configuration withholds the reason.
pub(super) fn refuse(core: &mut SessionCore, reason: ReasonCode, text: Option<Text>) -> CloseCause {
    let reason = connack_code(reason);
    if core.config.withholds(reason, core.outbound.version) {
        return CloseCause::Refused(reason);
    }
    let mut connack = ConnAck::new(reason);
    connack.properties.reason_string = text;
    connack.properties.server_reference = core.config.reference(reason);
    if core.outbound.write_response(&Packet::ConnAck(connack)).is_err() {
        // Retry without the reason string. If it still does not fit, close without a response.
        let _ = core.outbound.write_response(&Packet::ConnAck(ConnAck::new(reason)));
    }
    CloseCause::Refused(reason)
}

/// Returns the closest error code that is valid in CONNACK.
fn connack_code(reason: ReasonCode) -> ReasonCode {
    match reason {
        ReasonCode::AdministrativeAction => ReasonCode::NotAuthorized,
        ReasonCode::ServerShuttingDown => ReasonCode::ServerUnavailable,
        reason if reason.is_error() && reason.belongs_to(PacketType::ConnAck) => reason,
        _ => ReasonCode::UnspecifiedError,
    }
}

impl AdmissionCandidate {
    pub(super) fn version(&self) -> Version {
        self.version
    }

    /// Sends a successful CONNACK. On failure, returns the session that was to be resumed along with the
    /// error.
    pub(super) fn admit(
        self,
        core: &mut SessionCore,
        mut accept: AcceptOptions,
    ) -> Result<ConnectedState, (CloseCause, Option<Box<SessionState>>)> {
        let session = accept.session.take();
        let is_logged = accept.is_logged;
        let keepalive_s = self.server_keepalive(&accept, &core.config);
        let assigned = accept.client_id.filter(|_| self.client_id.is_empty());
        match self.send_connack(core, assigned.clone(), keepalive_s, session.is_some()) {
            Ok(()) => {
                let connected = self.connected(core, assigned, keepalive_s, session);
                if is_logged {
                    core.outbound.begin_log();
                }
                Ok(connected)
            }
            Err(error) => Err((CloseCause::Failed(error), session)),
        }
    }

    /// Sends a successful CONNACK before the client is accepted. Assigns `client_id` if the client sent none.
    pub(super) fn send_early_connack(
        &mut self,
        core: &mut SessionCore,
        client_id: Option<ClientId>,
    ) -> Result<(), Error> {
        let keepalive_s = self.server_keepalive(&AcceptOptions::default(), &core.config);
        let assigned = client_id.filter(|_| self.client_id.is_empty());
        self.send_connack(core, assigned.clone(), keepalive_s, false)?;
        self.keepalive_s = keepalive_s.unwrap_or(self.keepalive_s);
        if let Some(assigned) = assigned {
            self.client_id = assigned;
        }
        Ok(())
    }

    fn send_connack(
        &self,
        core: &mut SessionCore,
        assigned: Option<ClientId>,
        keepalive_s: Option<u16>,
        session_present: bool,
    ) -> Result<(), Error> {
        if self.client_id.is_empty() && assigned.is_none() {
            self.refuse(core, ReasonCode::ImplementationSpecificError, None);
            return Err(Error::Driver("assigned no client identifier"));
        }
        let properties = Box::new(self.properties(assigned, keepalive_s, &core.config));
        self.open(core);
        core.outbound.write_response(&Packet::ConnAck(ConnAck {
            session_present,
            reason: ReasonCode::Success,
            properties,
        }))
    }

    pub(super) fn connected(
        self,
        core: &mut SessionCore,
        assigned: Option<ClientId>,
        keepalive_s: Option<u16>,
        session: Option<Box<SessionState>>,
    ) -> ConnectedState {
        let window = self.receive_max.min(core.config.inflight_max);
        let aliases = self.topic_alias_max.min(core.config.outbound_topic_alias_max);
        let state = session.map_or_else(SessionState::default, |state| *state);
        let is_persistent = self.session_expiry.granted_s > 0;
        core.outbound.admit(state.in_flight, state.queue, window, aliases, is_persistent, &core.config);
        let keepalive_s = keepalive_s.unwrap_or(self.keepalive_s);
        core.outbound.pace(keepalive_s);
        ConnectedState {
            keepalive_ms: u64::from(keepalive_s) * 1500,
            is_bridge: self.is_bridge,
            problem_information: self.problem_information,
            session_expiry_s: self.session_expiry.granted_s,
            is_expiry_requested: self.session_expiry.requested_s > 0,
            authenticated: self.authentication.map(|by| Box::new(EnhancedAuthState::new(by.method))),
            will: self.will.and_then(|will| map_will(&core.outbound.topic_maps, will)),
            will_delay_s: self.will_delay_s,
            acks: state.acks,
            subscriptions: state.subscriptions.into(),
            streams_opened: state.streams_opened,
            ..ConnectedState::new(self.version, assigned.unwrap_or(self.client_id), core.now)
        }
    }

    /// Applies this client's protocol version and Maximum Packet Size to all further output.
    pub(super) fn open(&self, core: &mut SessionCore) {
        core.outbound.open(self.version, self.packet_size_max);
    }

    /// Rejects a client that was awaiting the driver's decision.
    pub(super) fn refuse(
        &self,
        core: &mut SessionCore,
        reason: ReasonCode,
        text: Option<&str>,
    ) -> CloseCause {
        self.open(core);
        let text = text.filter(|_| self.problem_information).and_then(|text| text.parse().ok());
        refuse(core, reason, text)
    }

    /// Returns the keep-alive that overrides the client's, if any. Older clients cannot be notified, so they
    /// keep the keep-alive that they requested.
    fn server_keepalive(&self, accept: &AcceptOptions, config: &Config) -> Option<u16> {
        if !self.version.is_v5() {
            return None;
        }
        let wanted = accept.keepalive_s.unwrap_or(self.keepalive_s);
        let granted = match config.keepalive_s_max {
            Some(maximum) if wanted == 0 || wanted > maximum => maximum,
            _ => wanted,
        };
        (granted != self.keepalive_s).then_some(granted)
    }

    fn properties(
        &self,
        assigned_client_id: Option<ClientId>,
        server_keepalive_s: Option<u16>,
        config: &Config,
    ) -> ConnAckProperties {
        let expiry = self.session_expiry;
        ConnAckProperties {
            // Omitting the property means that the requested interval is granted.
            session_expiry_s: (expiry.granted_s != expiry.requested_s).then_some(expiry.granted_s),
            receive_max: NonZeroU16::new(config.receive_max),
            qos_max: config.qos_max,
            retain_available: config.retain_available,
            packet_size_max: NonZeroU32::new(config.packet_size_max),
            assigned_client_id,
            topic_alias_max: config.topic_alias_max,
            shared_subscription_available: config.shared_subscription_available,
            wildcard_subscription_available: config.wildcard_subscription_available,
            subscription_id_available: config.subscription_id_available,
            server_keepalive_s,
            // [MQTT-3.1.2-28].
            response_information: config.response_information.clone().filter(|_| self.response_information),
            authentication: self.authentication.clone(),
            ..ConnAckProperties::default()
        }
    }
}

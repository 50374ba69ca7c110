//! Requests from a session to its driver, and the driver's responses.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use revoq_mqtt::{ClientId, PacketId, ReasonCode, Text, TopicFilter, Version};

use crate::{
    Delivery, Error, Message, PublishAckToken, SessionState, StreamId, SubscriptionParameters, TopicMaps,
};

/// An action for the driver. Outputs must be carried out in order.
#[derive(Debug)]
pub enum SessionOutput {
    /// Evaluate a step of enhanced authentication, and call
    /// [`Session::handle_authentication`](crate::Session::handle_authentication). If the client has not been
    /// accepted yet, nothing more is read from it until then.
    Authenticate(Box<AuthenticationRequest>),
    /// Accept or reject a client by calling [`Session::handle_admission`](crate::Session::handle_admission).
    /// Nothing more is read from the client until then.
    Connect(Box<ConnectRequest>),
    /// Follows [`AdmissionDecision::EarlyConnAck`], with the topic of the client's first PUBLISH or the first
    /// filter of its first SUBSCRIBE. Use it to accept or reject the client, and call
    /// [`Session::handle_admission`](crate::Session::handle_admission) again.
    FirstTopic(String),
    /// Route a message. If there is a token (QoS 1 and 2), call
    /// [`Session::handle_published`](crate::Session::handle_published) once the router has accepted or
    /// rejected the message.
    Publish {
        /// The message, ready to be shared.
        message: Arc<Message>,
        /// Present if the client expects an acknowledgement.
        token: Option<PublishAckToken>,
    },
    /// Add subscriptions, and call [`Session::handle_subscribed`](crate::Session::handle_subscribed) with a
    /// reason code for each filter: the granted QoS or an error. Filters that the session rejects itself are
    /// omitted. If it rejects all of them, there is no output.
    Subscribe {
        /// The stream on which the request arrived.
        stream: StreamId,
        /// The packet identifier. Together with `stream`, it identifies the request in the response.
        packet_id: PacketId,
        /// The filters, in the order of the SUBSCRIBE. Each replaces any existing subscription to that
        /// filter.
        filters: Vec<(TopicFilter, SubscriptionParameters)>,
    },
    /// Remove subscriptions and call [`Session::handle_unsubscribed`](crate::Session::handle_unsubscribed)
    /// with a reason code for each filter.
    Unsubscribe {
        /// The stream on which the request arrived.
        stream: StreamId,
        /// The packet identifier. Together with `stream`, it identifies the request in the response.
        packet_id: PacketId,
        /// The filters, in the order of the UNSUBSCRIBE.
        filters: Vec<TopicFilter>,
    },
    /// Record in the log the packet identifiers assigned to the messages at these positions, then call
    /// [`Session::handle_sending`](crate::Session::handle_sending) for each. An identifier that is already in
    /// the log refers to the new message from then on.
    Sending(Vec<(PacketId, u64)>),
    /// Record in the log that the client has received the messages with these packet identifiers, then call
    /// [`Session::handle_received`](crate::Session::handle_received) for each. These messages must never be
    /// sent again.
    Received(Vec<PacketId>),
    /// Remove from the log these packet identifiers of incoming QoS 2 messages, then call
    /// [`Session::handle_released`](crate::Session::handle_released) for each. The identifiers may then be
    /// reused for other messages.
    Released(Vec<PacketId>),
    /// The last output. Flush [`Session::write_buffer`](crate::Session::write_buffer), close the connection,
    /// remove the session from the router and publish the will.
    Closed(CloseReason),
}

/// A client's request to connect.
#[derive(Clone)]
pub struct ConnectRequest {
    /// The client identifier, or `None` if the server must assign one in its response.
    pub client_id: Option<ClientId>,
    /// The protocol version of the client.
    pub version: Version,
    /// Clean Start, or Clean Session in MQTT 3.1 and 3.1.1.
    pub clean_start: bool,
    /// The session expiry interval in seconds, limited by
    /// [`Config::session_expiry_s_max`](crate::Config::session_expiry_s_max). `u32::MAX` means never, which
    /// is what an MQTT 3.1 or 3.1.1 client requests by clearing Clean Session.
    pub session_expiry_s: u32,
    /// User Name.
    pub username: Option<Text>,
    /// Password; in MQTT 5.0 it may come without a user name.
    pub password: Option<Bytes>,
    /// The requested keep-alive in seconds, or 0 for none.
    pub keepalive_s: u16,
    /// The will. [`CloseReason`] returns it if it must be published.
    pub will: Option<Arc<Message>>,
    /// The Will Delay Interval in seconds.
    pub will_delay_s: u32,
}

impl fmt::Debug for ConnectRequest {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectRequest")
            .field("client_id", &self.client_id)
            .field("version", &self.version)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// A client's step in enhanced authentication (section 4.12).
#[derive(Clone, PartialEq, Eq)]
pub struct AuthenticationRequest {
    /// The client identifier, or `None` if the server must assign one.
    pub client_id: Option<ClientId>,
    /// The method from CONNECT, which is one of
    /// [`Config::authentication_methods`](crate::Config::authentication_methods).
    pub method: Text,
    /// The Authentication Data, or empty if there is none.
    pub data: Bytes,
    /// Whether this step starts an exchange, either in CONNECT or as a re-authentication.
    pub begins: bool,
}

impl fmt::Debug for AuthenticationRequest {
    /// Omits the data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthenticationRequest")
            .field("method", &self.method)
            .field("begins", &self.begins)
            .finish_non_exhaustive()
    }
}

/// The driver's response to an [`AuthenticationRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthenticationResponse {
    /// The exchange continues, and this challenge is sent to the client.
    Continue(Bytes),
    /// The client is authenticated. The data is sent in CONNACK, or in the AUTH that ends the exchange. If
    /// CONNACK has not been sent yet, [`SessionOutput::Connect`] follows.
    Success(Option<Bytes>),
    /// Authentication failed. The reason is sent in CONNACK or DISCONNECT.
    Failure(ReasonCode),
}

/// The driver's decision on a [`ConnectRequest`].
#[derive(Debug)]
pub enum AdmissionDecision {
    /// Accept the client.
    Accept(AcceptOptions),
    /// Send a successful CONNACK, and wait for the topic that identifies the client
    /// ([`SessionOutput::FirstTopic`]). Until then, the client has no session and no will. CONNACK reports
    /// that no session is present, so the driver must end any earlier session.
    EarlyConnAck {
        /// See [`AcceptOptions::client_id`].
        client_id: Option<ClientId>,
    },
    /// Reject the client and close the connection.
    Refuse {
        /// Mapped to a return code for MQTT 3.1 and 3.1.1.
        reason: ReasonCode,
        /// A human-readable reason, sent to MQTT 5.0 clients that request problem information.
        text: Option<String>,
    },
    /// Reject the client as not authorized, and close the connection without a packet.
    Close,
}

/// The settings for an accepted client.
#[derive(Debug, Default)]
pub struct AcceptOptions {
    /// The generated identifier; required when [`ConnectRequest::client_id`] was `None`, else ignored.
    pub client_id: Option<ClientId>,
    /// A keep-alive in seconds that overrides the client's. It is sent to MQTT 5.0 clients, and has no effect
    /// on older ones, which cannot be notified.
    pub keepalive_s: Option<u16>,
    /// The session to resume, from [`CloseReason::session`] of an earlier connection. CONNACK then sets
    /// Session Present. Must be `None` with [`ConnectRequest::clean_start`] ([MQTT-3.1.2-4]).
    pub session: Option<Box<SessionState>>,
    /// The client's topic maps. All outputs of the session use the broker's topic names.
    pub topic_maps: TopicMaps,
    /// Whether a log stores the session. If so, the driver must call
    /// [`Session::take_progress`](crate::Session::take_progress).
    pub is_logged: bool,
}

/// How a connection ended.
#[derive(Debug)]
pub struct CloseReason {
    /// The side that ended the connection, and the reason.
    pub cause: CloseCause,
    /// The will, if it must be published. Its age counts from the end of the connection. After
    /// [`CloseCause::Cut`], the driver decides whether to publish it.
    pub will: Option<Arc<Message>>,
    /// The delay in seconds before the will is due. Resuming the session first cancels the will
    /// ([MQTT-3.1.3-9]), and ending the session first makes the will due at once (section 3.1.3.2.2). The
    /// delay never exceeds the session expiry interval.
    pub will_delay_s: u32,
    /// The session state to persist, or `None` if the session ends with the connection. The driver must also
    /// pass this state any deliveries that are still pending for the client.
    pub session: Option<Box<SessionState>>,
    /// If the session ends, the messages of shared subscriptions to pass to other members.
    pub transferable: Vec<Delivery>,
}

/// The side that ended a session, and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseCause {
    /// The client sent DISCONNECT with this reason.
    Disconnected(ReasonCode),
    /// The connection ended without a DISCONNECT.
    ConnectionLost,
    /// The client was rejected in CONNACK with this reason.
    Refused(ReasonCode),
    /// The driver called [`Session::handle_cut`](crate::Session::handle_cut).
    Cut(ReasonCode),
    /// An error occurred, almost always caused by the client.
    Failed(Error),
}

impl CloseCause {
    /// Describes the error for an operator. The text contains none of the client's strings.
    #[must_use]
    pub fn detail(&self) -> Option<String> {
        match self {
            CloseCause::Failed(Error::Decode(error)) => Some(error.fault.to_string()),
            CloseCause::Failed(error) => Some(error.to_string()),
            CloseCause::Disconnected(reason) if reason.is_error() => Some(reason.to_string()),
            _ => None,
        }
    }
}

//! Errors that end a session, and the reason codes that are sent to the client.

use revoq_mqtt::{DecodeError, EncodeError, PacketType, QoS, ReasonCode};

/// An error that ends a session. [`Error::reason_code`] is the only mapping from errors to MQTT reason codes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The client sent bytes that are not a valid packet in its protocol version.
    #[error("malformed packet")]
    Decode(#[from] DecodeError),
    /// AUTH had no authentication method, or a different one from CONNECT.
    #[error("AUTH must use the same authentication method as CONNECT")]
    AuthenticationMethod,
    /// A connected client failed to re-authenticate.
    #[error("re-authentication failed")]
    NotAuthenticated(ReasonCode),
    /// The client did not authenticate in time.
    #[error("not authenticated within {0} ms")]
    AuthenticationTimeout(u64),
    /// The client's first packet was not CONNECT.
    #[error("the first packet is not CONNECT")]
    ConnectExpected,
    /// The client did not send a complete CONNECT in time.
    #[error("no CONNECT within {0} ms")]
    ConnectTimeout(u64),
    /// The client received an early CONNACK, but did not send a topic that identifies it in time.
    #[error("no PUBLISH or SUBSCRIBE identified the client within {0} ms")]
    NotIntroduced(u64),
    /// The client sent nothing for one and a half times its keep-alive.
    #[error("nothing received for {0} ms")]
    KeepAliveTimeout(u64),
    /// The client sent a packet that only servers send, or that is out of sequence.
    #[error("unexpected {0:?}")]
    Unexpected(PacketType),
    /// The client sent a packet on a data stream that is allowed only on the control stream.
    #[error("{0:?} is not allowed on a data stream")]
    NotOnDataStream(PacketType),
    /// The client sent more PUBLISH packets of QoS 1 and 2 than Receive Maximum allows.
    #[error("more than {0} unacknowledged PUBLISH packets")]
    ReceiveMaximumExceeded(u16),
    /// The client used a topic alias above Topic Alias Maximum.
    #[error("topic alias {alias} exceeds the maximum of {maximum}")]
    TopicAliasInvalid {
        /// The alias in the PUBLISH.
        alias: u16,
        /// The maximum advertised in CONNACK.
        maximum: u16,
    },
    /// The client used a topic alias that it has not set.
    #[error("topic alias {0} is not set")]
    TopicAliasUnknown(u16),
    /// The client published with a QoS above Maximum QoS.
    #[error("QoS above {} is not supported", *maximum as u8)]
    QosNotSupported {
        /// The maximum advertised in CONNACK.
        maximum: QoS,
    },
    /// The client published with RETAIN, although CONNACK advertised it as unavailable.
    #[error("retained messages are not supported")]
    RetainNotSupported,
    /// The client published to a topic with too many levels.
    #[error("more than {0} topic levels")]
    TopicTooDeep(usize),
    /// The client sent a SUBSCRIBE or UNSUBSCRIBE with far more filters than a session can have.
    #[error("more than {0} topic filters in one packet; send them in several packets")]
    TooManyFilters(usize),
    /// The client published a QoS 0 payload that is declared as UTF-8 but is not valid UTF-8.
    #[error("the payload is not UTF-8")]
    PayloadFormat,
    /// The client's PUBLISH carried a Subscription Identifier ([MQTT-3.3.4-6]).
    #[error("PUBLISH from a client must not have a subscription identifier")]
    SubscriptionIdFromClient,
    /// The client's DISCONNECT set a session expiry interval, although its CONNECT had none.
    #[error("DISCONNECT sets a session expiry interval and CONNECT had none")]
    SessionExpirySet,
    /// The client reads more slowly than messages for it arrive.
    #[error("more than {messages} messages or {bytes} bytes are queued")]
    QueueFull {
        /// The limit in messages.
        messages: usize,
        /// The limit in bytes.
        bytes: usize,
    },
    /// A mandatory response exceeds the client's Maximum Packet Size.
    #[error("a response of {size} bytes exceeds the client's Maximum Packet Size of {maximum}")]
    ClientPacketSize {
        /// The size of the response in bytes.
        size: usize,
        /// The Maximum Packet Size from CONNECT.
        maximum: u32,
    },
    /// The driver broke the contract of [`Session`](crate::Session).
    #[error("the driver {0}")]
    Driver(&'static str),
    /// An outgoing packet cannot be encoded.
    #[error("cannot encode a packet")]
    Encode(#[from] EncodeError),
}

impl Error {
    /// Returns the reason code for an MQTT 5.0 client. It is sent in DISCONNECT, or in CONNACK if that has
    /// not been sent yet.
    #[must_use]
    pub fn reason_code(&self) -> ReasonCode {
        match self {
            Error::Decode(error) => error.reason,
            Error::NotAuthenticated(reason) => *reason,
            Error::AuthenticationTimeout(_) => ReasonCode::NotAuthorized,
            Error::ConnectExpected
            | Error::AuthenticationMethod
            | Error::Unexpected(_)
            | Error::NotOnDataStream(_)
            | Error::TopicAliasUnknown(_)
            | Error::SubscriptionIdFromClient
            | Error::SessionExpirySet => ReasonCode::ProtocolError,
            Error::ConnectTimeout(_) | Error::NotIntroduced(_) => ReasonCode::MaximumConnectTime,
            Error::KeepAliveTimeout(_) => ReasonCode::KeepAliveTimeout,
            Error::ReceiveMaximumExceeded(_) => ReasonCode::ReceiveMaximumExceeded,
            Error::TopicAliasInvalid { .. } => ReasonCode::TopicAliasInvalid,
            Error::QosNotSupported { .. } => ReasonCode::QosNotSupported,
            Error::RetainNotSupported => ReasonCode::RetainNotSupported,
            Error::TopicTooDeep(_) => ReasonCode::TopicNameInvalid,
            Error::PayloadFormat => ReasonCode::PayloadFormatInvalid,
            Error::QueueFull { .. } | Error::TooManyFilters(_) => ReasonCode::QuotaExceeded,
            Error::ClientPacketSize { .. } => ReasonCode::PacketTooLarge,
            Error::Driver(_) | Error::Encode(_) => ReasonCode::ImplementationSpecificError,
        }
    }
}

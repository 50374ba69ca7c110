/// A protocol rule that a received packet violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// Packet type 0, or AUTH before MQTT 5.0 (2.1.2).
    #[error("reserved packet type")]
    PacketType,
    /// Invalid reserved flags in the fixed header ([MQTT-2.1.3-1]).
    #[error("invalid flags in the fixed header")]
    FixedHeaderFlags,
    /// A Variable Byte Integer of more than four bytes, or longer than needed ([MQTT-1.5.5-1]).
    #[error("a variable byte integer that is too long")]
    VariableByteInteger,
    /// The packet exceeds the receiver's maximum packet size ([MQTT-3.2.2-15], [MQTT-3.1.2-24]).
    #[error("the packet exceeds the maximum packet size")]
    PacketTooLarge,
    /// A field extends past the end of the packet (1.2, Malformed Packet).
    #[error("a field extends past the end of the packet")]
    Truncated,
    /// Extra bytes follow the last field (1.2, Malformed Packet).
    #[error("extra bytes after the last field")]
    TrailingBytes,
    /// A string that is not well-formed UTF-8 ([MQTT-1.5.4-1]).
    #[error("a string that is not UTF-8")]
    Utf8,
    /// A string that contains U+0000 ([MQTT-1.5.4-2]).
    #[error("a string that contains U+0000")]
    NullCharacter,
    /// A string that is too long for its two-byte length prefix (1.5.4).
    #[error("a string longer than 65,535 bytes")]
    StringTooLong,
    /// Packet Identifier zero ([MQTT-2.2.1-3]).
    #[error("packet identifier zero")]
    PacketId,
    /// A property that is unknown or not allowed in this packet (2.2.2.2).
    #[error("a property that this packet may not carry")]
    Property,
    /// A duplicate of a property that may appear only once (see each property in 3.x.2.x).
    #[error("a property given more than once")]
    PropertyRepeated,
    /// A property value that is out of range (see each property in 3.x.2.x).
    #[error("a property with a value out of range")]
    PropertyValue,
    /// Authentication Data without Authentication Method (3.1.2.11.10), or AUTH without Authentication Method
    /// (3.15.2.2.2).
    #[error("the authentication method is missing")]
    AuthenticationMethod,
    /// A protocol name other than `MQTT` and `MQIsdp` ([MQTT-3.1.2-1]).
    #[error("unknown protocol name")]
    ProtocolName,
    /// A protocol level that is not supported ([MQTT-3.1.2-2]).
    #[error("protocol level {level} is not supported")]
    ProtocolVersion {
        /// The protocol level that the client sent.
        level: u8,
    },
    /// The reserved bit of the Connect Flags is set ([MQTT-3.1.2-3]).
    #[error("the reserved connect flag is set")]
    ConnectFlags,
    /// Will QoS or Will Retain without a will, or Will QoS 3 ([MQTT-3.1.2-11], [MQTT-3.1.2-12], [MQTT-3.1.2-13]).
    #[error("invalid will flags")]
    WillFlags,
    /// Password without User Name before MQTT 5.0 (MQTT 3.1.1 [MQTT-3.1.2-22]).
    #[error("a password without a user name")]
    PasswordWithoutUserName,
    /// A reserved bit of the Connect Acknowledge Flags is set ([MQTT-3.2.2-1]).
    #[error("a reserved CONNACK flag is set")]
    ConnAckFlags,
    /// Session Present is set in a CONNACK that rejects the connection ([MQTT-3.2.2-6]).
    #[error("Session Present in a CONNACK that rejects the connection")]
    SessionPresent,
    /// A reason code that is unknown or not allowed in this packet (2.4).
    #[error("a reason code that this packet may not carry")]
    ReasonCode,
    /// QoS 3 ([MQTT-3.3.1-4]).
    #[error("QoS 3")]
    Qos,
    /// DUP with QoS 0 ([MQTT-3.3.1-2]).
    #[error("DUP with QoS 0")]
    Dup,
    /// An empty topic name ([MQTT-4.7.3-1]) without a Topic Alias (3.3.2.1).
    #[error("an empty topic name")]
    TopicEmpty,
    /// A wildcard in a topic name ([MQTT-3.3.2-2], [MQTT-3.3.2-14], [MQTT-4.7.1-1]).
    #[error("a wildcard in a topic name")]
    TopicWildcard,
    /// Topic Alias zero ([MQTT-3.3.2-8]).
    #[error("topic alias zero")]
    TopicAlias,
    /// An empty topic filter ([MQTT-4.7.3-1]).
    #[error("an empty topic filter")]
    FilterEmpty,
    /// A wildcard that does not occupy a whole level, or a `#` that is not last ([MQTT-4.7.1-1],
    /// [MQTT-4.7.1-2]).
    #[error("a misplaced wildcard in a topic filter")]
    FilterWildcard,
    /// A `$share/` filter whose share name is empty, contains a wildcard, or is not followed by a filter
    /// ([MQTT-4.8.2-1], [MQTT-4.8.2-2]).
    #[error("a malformed shared subscription")]
    Share,
    /// A reserved bit of the Subscription Options is set ([MQTT-3.8.3-5]).
    #[error("a reserved subscription option bit is set")]
    SubscriptionOptions,
    /// Retain Handling 3 (3.8.3.1).
    #[error("invalid Retain Handling value 3")]
    RetainHandling,
    /// No Local on a shared subscription ([MQTT-3.8.3-4]).
    #[error("No Local on a shared subscription")]
    NoLocalShared,
    /// An empty list of topic filters or reason codes ([MQTT-3.8.3-2], [MQTT-3.10.3-2]).
    #[error("an empty list of topic filters or reason codes")]
    Empty,
}

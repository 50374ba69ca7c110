//! Publisher identity: user properties that name the sender of a message.
//!
//! Only a [`PublisherStamp`] adds properties with the reserved names, and the wire format flags such a message.
//! Every other message loses them when it is created or decoded. That includes the messages that an earlier
//! release accepted.

use bytes::BufMut as _;
use revoq_mqtt::{Forwarded, ForwardedProperty};

use super::Message;

const DEVICE: &str = "revoq-device";
const CLIENT_ID: &str = "revoq-client-id";
const CREDENTIAL: &str = "revoq-credential";
const OPERATOR: &str = "revoq-operator";
const RECEIVED: &str = "revoq-received";

/// Property identifiers (MQTT 2.2.2.2).
const PAYLOAD_FORMAT: u8 = 0x01;
const USER_PROPERTY: u8 = 0x26;
/// The number of decimal digits of `u64::MAX`.
const DIGITS_MAX: usize = 20;

/// The recorded sender of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publisher {
    /// `None` for an anonymous client or an operator.
    pub device: Option<String>,
    /// `None` for an operator.
    pub client_id: Option<String>,
    /// The fingerprints of the presented credentials, in hexadecimal. A certificate comes first.
    pub credentials: Vec<String>,
    /// When the message was received, in Unix milliseconds.
    pub received_ms: u64,
}

impl Publisher {
    /// Returns the publisher of a message, if one was recorded.
    #[must_use]
    pub fn of(message: &Message) -> Option<Publisher> {
        let mut publisher = message.has_publisher.then(Publisher::default)?;
        for property in message.properties().forwarded.iter() {
            let ForwardedProperty::User(name, value) = property else { continue };
            match name.as_str() {
                DEVICE => publisher.device = Some(value.to_string()),
                CLIENT_ID => publisher.client_id = Some(value.to_string()),
                CREDENTIAL => publisher.credentials.push(value.to_string()),
                RECEIVED => publisher.received_ms = value.as_str().parse().ok()?,
                _ => {}
            }
        }
        Some(publisher)
    }

    /// Whether the name of a user property is reserved. Case is ignored, as in HTTP headers.
    #[must_use]
    pub fn is_reserved(name: &[u8]) -> bool {
        let names = [DEVICE, CLIENT_ID, CREDENTIAL, OPERATOR, RECEIVED];
        names.iter().any(|reserved| name.eq_ignore_ascii_case(reserved.as_bytes()))
    }
}

/// Adds one publisher's identity to messages. The message log's `apply` uses it for wills, so its output can
/// change only with a feature.
#[derive(Debug)]
pub struct PublisherStamp {
    /// The identity, followed by the time of the last message. Messages of one millisecond share it.
    properties: Forwarded,
    /// The length of the identity in `properties`, in bytes.
    identity_len: usize,
    received_ms: Option<u64>,
}

impl PublisherStamp {
    /// Creates the stamp of a client. Returns `None` if an argument is not a valid MQTT string.
    pub fn of_client(
        device: Option<&str>,
        client_id: &str,
        credentials: impl Iterator<Item = impl ToString>,
    ) -> Option<PublisherStamp> {
        let names = device.map(|device| (DEVICE, device)).into_iter().chain([(CLIENT_ID, client_id)]);
        let names = names.map(|(name, value)| (name, value.to_owned()));
        PublisherStamp::new(names.chain(credentials.map(|of| (CREDENTIAL, of.to_string()))))
    }

    /// Creates the stamp for messages that an operator publishes through the control plane.
    #[must_use]
    pub fn of_operator() -> PublisherStamp {
        PublisherStamp::new([(OPERATOR, "true".to_owned())].into_iter()).expect("the strings are valid")
    }

    fn new(pairs: impl Iterator<Item = (&'static str, String)>) -> Option<PublisherStamp> {
        let pairs =
            pairs.map(|(name, value)| Some(ForwardedProperty::User(name.parse().ok()?, value.parse().ok()?)));
        let properties = Forwarded::new(pairs.collect::<Option<Vec<_>>>()?).ok()?;
        Some(PublisherStamp { identity_len: properties.bytes().len(), properties, received_ms: None })
    }

    /// Appends the identity and the time to the properties of a new message, which has not been encoded or queued.
    pub fn apply(&mut self, message: &mut Message, received_ms: u64) {
        if self.received_ms != Some(received_ms) {
            self.set_time(received_ms);
        }
        let own = &mut message.publish.properties.forwarded;
        *own = match own.is_empty() {
            true => self.properties.clone(),
            false => validated([&own.bytes()[..], &self.properties.bytes()[..]].concat()),
        };
        message.has_publisher = true;
    }

    fn set_time(&mut self, received_ms: u64) {
        let mut bytes = Vec::with_capacity(self.identity_len + 5 + RECEIVED.len() + DIGITS_MAX);
        bytes.put_slice(&self.properties.bytes()[..self.identity_len]);
        bytes.put_u8(USER_PROPERTY);
        for text in [RECEIVED, received_ms.to_string().as_str()] {
            bytes.put_uint(text.len() as u64, 2);
            bytes.put_slice(text.as_bytes());
        }
        self.properties = validated(bytes);
        self.received_ms = Some(received_ms);
    }
}

/// Removes the user properties with reserved names.
#[inline]
pub(crate) fn remove_reserved(forwarded: &mut Forwarded) {
    if !forwarded.is_empty() && split(forwarded).any(|(_, is_reserved)| is_reserved) {
        let kept = split(forwarded).filter(|(_, is_reserved)| !is_reserved);
        *forwarded = validated(kept.flat_map(|(property, _)| property).copied().collect());
    }
}

/// Returns the bytes of each property, and whether it is reserved. [`Forwarded::iter`] would validate every string
/// again.
fn split(forwarded: &Forwarded) -> impl Iterator<Item = (&[u8], bool)> {
    let mut rest = &forwarded.bytes()[..];
    std::iter::from_fn(move || {
        let string_end = |at: usize| at + 2 + usize::from(u16::from_be_bytes([rest[at], rest[at + 1]]));
        let (len, is_reserved) = match *rest.first()? {
            PAYLOAD_FORMAT => (2, false),
            USER_PROPERTY => (string_end(string_end(1)), Publisher::is_reserved(&rest[3..string_end(1)])),
            _ => (string_end(1), false),
        };
        Some((rest.split_off(..len)?, is_reserved))
    })
}

fn validated(properties: Vec<u8>) -> Forwarded {
    Forwarded::parse(properties.into()).expect("adding or removing user properties keeps a list valid")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_mqtt::{PayloadFormat, Publish, PublishProperties, QoS};

    use super::*;
    use crate::{ClockEpoch, MonotonicMillis};

    fn user(name: &str, value: &str) -> ForwardedProperty {
        ForwardedProperty::User(name.parse().expect("a string"), value.parse().expect("a string"))
    }

    fn message(properties: &[ForwardedProperty]) -> Message {
        let forwarded = Forwarded::new(properties.iter().cloned()).expect("valid properties");
        let properties = PublishProperties { forwarded, ..PublishProperties::default() };
        let topic = "t".parse().expect("a topic");
        let qos = QoS::AtMostOnce;
        let payload = Bytes::new();
        let publish = Publish { dup: false, qos, retain: false, topic, packet_id: None, properties, payload };
        Message::new(publish, MonotonicMillis(0))
    }

    fn encoded(message: &Message) -> Bytes {
        let mut bytes = Vec::new();
        message.encode(ClockEpoch(0), &mut bytes);
        bytes.into()
    }

    #[test]
    fn only_reserved_names_are_removed_at_any_position() {
        let own = [
            ForwardedProperty::PayloadFormat(PayloadFormat::Utf8),
            user("", ""),
            ForwardedProperty::ContentType(DEVICE.parse().expect("a string")),
            user("revoq-devices", DEVICE),
            ForwardedProperty::CorrelationData(vec![USER_PROPERTY; 65_535].into()),
            ForwardedProperty::ResponseTopic("r".parse().expect("a topic")),
        ];
        for name in [DEVICE, CLIENT_ID, CREDENTIAL, OPERATOR, RECEIVED, "Revoq-DEVICE"] {
            for at in 0..=own.len() {
                let forged = [&own[..at], &[user(name, "1"), user(name, "2")], &own[at..]].concat();
                assert!(message(&forged).properties().forwarded.iter().eq(own.clone()), "{name} at {at}");
            }
        }
    }

    #[test]
    fn the_publisher_survives_copies_and_encoding() {
        let id = "c".repeat(65_535);
        let credentials = vec!["aa".to_owned(), "bb".to_owned()];
        let mut stamp = PublisherStamp::of_client(Some("pümp"), &id, credentials.iter()).expect("a stamp");
        let expected =
            Publisher { device: Some("pümp".into()), client_id: Some(id), credentials, received_ms: 0 };
        for (own, received_ms) in [(vec![], 0), (vec![user("a", "b")], 0), (vec![], u64::MAX), (vec![], 7)] {
            let mut stamped = message(&own);
            stamp.apply(&mut stamped, received_ms);
            let copy = stamped.with_topic(stamped.topic().clone(), stamped.properties().forwarded.clone());
            let mut bytes = encoded(&copy.detached().received_at(MonotonicMillis(0)));
            let decoded = Message::decode(&mut bytes, ClockEpoch(0)).expect("a message");
            assert_eq!(Publisher::of(&decoded), Some(Publisher { received_ms, ..expected.clone() }));
            assert_eq!(decoded.without_publisher(), Some(message(&own)));
        }
    }

    #[test]
    fn properties_that_an_earlier_release_accepted_are_not_trusted() {
        let mut forged = message(&[]);
        PublisherStamp::of_operator().apply(&mut forged, 1);
        forged.has_publisher = false;
        let decoded = Message::decode(&mut encoded(&forged), ClockEpoch(0)).expect("a message");
        assert_eq!((Publisher::of(&decoded), decoded), (None, message(&[])));
        let verbatim = Message::decode_verbatim(&mut encoded(&forged), ClockEpoch(0)).expect("a message");
        assert_eq!(encoded(&verbatim.received_at(MonotonicMillis(0))), encoded(&forged));
    }
}

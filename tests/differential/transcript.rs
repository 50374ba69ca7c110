//! The observations of all clients during one run of a script.

use std::collections::BTreeMap;
use std::fmt;

use revoq_mqtt::QoS;

#[derive(Debug, Default)]
pub(crate) struct ScriptRunTranscript {
    pub(crate) phases: Vec<PhaseObservations>,
    /// The reason why the run ended early, during its last phase.
    pub(crate) error: Option<String>,
}

/// The observations between two `sync` or `elapse` steps, by client name.
pub(crate) type PhaseObservations = BTreeMap<String, ClientObservations>;

#[derive(Debug, Default)]
pub(crate) struct ClientObservations {
    pub(crate) responses: Vec<String>,
    pub(crate) deliveries: Vec<ObservedDelivery>,
}

/// A received message, with the context that determines its ordering guarantees.
#[derive(Debug)]
pub(crate) struct ObservedDelivery {
    pub(crate) content: PublishContent,
    pub(crate) origin: DeliveryOrigin,
    /// The filter of the matching subscription.
    pub(crate) filter: Option<String>,
    /// Whether the receiving session is, or was, persistent.
    pub(crate) is_persistent: bool,
}

/// The parts of a PUBLISH that must be equal for both brokers.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PublishContent {
    pub(crate) topic: String,
    /// `PUBLISHER:PAYLOAD`, or empty.
    pub(crate) payload: String,
    pub(crate) qos: QoS,
    /// Flags and properties.
    pub(crate) details: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum DeliveryOrigin {
    Live,
    /// Sent from the retained store in response to SUBSCRIBE.
    Retained,
    /// RETAIN is set, but the message may be a live one with Retain As Published.
    Unknown,
}

impl ObservedDelivery {
    pub(crate) fn publisher(&self) -> Option<&str> {
        self.content.payload.split_once(':').map(|(publisher, _)| publisher)
    }
}

impl ScriptRunTranscript {
    /// All messages that a client received, in order.
    pub(crate) fn received(&self, client: &str) -> Vec<String> {
        let observations = self.phases.iter().filter_map(|phase| phase.get(client));
        observations.flat_map(|seen| &seen.deliveries).map(|delivery| delivery.content.to_string()).collect()
    }
}

impl fmt::Display for PublishContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let payload = if self.payload.is_empty() { "-" } else { &self.payload };
        write!(f, "{} {payload} qos={}", self.topic, self.qos as u8)?;
        self.details.iter().try_for_each(|detail| write!(f, " {detail}"))
    }
}

//! Renewal over MQTT. Neither the request nor the response is routed or stored.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use revoq_credentials::limits::CSR_BYTES_MAX;
use revoq_credentials::pem;
use revoq_mqtt::{Forwarded, ForwardedProperty, Publish, PublishProperties, QoS, ReasonCode, Topic};
use revoq_session::{Delivery, Message, PublishAckToken, SubscriptionParameters};

use super::{RenewalError, RenewalResult};
use crate::clock::{self, ClockReading};
use crate::connection::responses::ResultForSession;
use crate::connection::{MqttConnection, MqttServer};
use crate::registry::ConnectionEntry;

pub(in crate::connection) const REQUEST_TOPIC: &[u8] = b"$revoq/certificate/renew";
const ACCEPTED_TOPIC: &[u8] = b"$revoq/certificate/renew/accepted";
const REJECTED_TOPIC: &[u8] = b"$revoq/certificate/renew/rejected";

impl MqttConnection {
    /// Handles a PUBLISH to [`REQUEST_TOPIC`]. It is acknowledged at once, because acknowledgements are sent
    /// in order and those of later messages must not wait for the control plane.
    #[cold]
    pub(in crate::connection) fn start_renewal(
        &mut self,
        now: ClockReading,
        request: &Message,
        token: Option<PublishAckToken>,
    ) {
        if let Some(token) = token {
            self.session.handle_published(clock::tick(now), token, ReasonCode::Success);
        }
        let Some(client) = &self.accepted else { return };
        let server = self.server.clone();
        let entry = client.registered.entry().clone();
        let is_correlation = |one: &ForwardedProperty| matches!(one, ForwardedProperty::CorrelationData(_));
        let correlation = request.properties().forwarded.iter().find(is_correlation);
        let forwarded = Forwarded::new(correlation).unwrap_or_default();
        let refusal = if request.payload().len() > CSR_BYTES_MAX {
            Some(RenewalError::TooLarge)
        } else {
            self.is_renewing.then_some(RenewalError::Unavailable("the previous request is still in progress"))
        };
        if let Some(refusal) = refusal {
            let response = respond(&server, &entry, forwarded, &Err(refusal));
            return self.session.handle_delivery(clock::tick(now), &response);
        }
        // A slice would keep the whole read buffer alive.
        let csr = Bytes::copy_from_slice(request.payload());
        let renewal = async move {
            let result = server.renewals.renew(&entry.principal(), "", csr).await;
            Some(ResultForSession::Renewed(respond(&server, &entry, forwarded, &result)))
        };
        self.is_renewing = true;
        self.responses.push(renewal.boxed());
    }
}

/// Records the result and builds the response. It has QoS 0, so that it never becomes part of a persistent
/// session, which another connection could resume.
fn respond(
    server: &MqttServer,
    entry: &ConnectionEntry,
    forwarded: Forwarded,
    result: &RenewalResult,
) -> Delivery {
    server.record_renewal(entry.address, Some(entry.shown_id()), Some(&entry.principal()), result);
    let (topic, payload) = match result {
        Ok(chain) => (ACCEPTED_TOPIC, pem::encode_certificates(chain)),
        Err(error) => (REJECTED_TOPIC, error.to_string()),
    };
    let publish = Publish {
        dup: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic: Topic::try_from(Bytes::from_static(topic)).expect("both topics are valid"),
        packet_id: None,
        properties: PublishProperties { forwarded, ..PublishProperties::default() },
        payload: payload.into(),
    };
    let message = Arc::new(Message::new(publish, clock::tick(clock::now())));
    Delivery::new(&message, &SubscriptionParameters::default(), false).expect("No Local is not set")
}

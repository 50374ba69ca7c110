//! Fuzzes the wire format between broker nodes. Decoding must not panic or produce more data than its input
//! holds, and each value must have exactly one encoding.

use std::mem::discriminant;

use bytes::{Bytes, BytesMut};
use revoq_message::{
    ClockEpoch, Delivery, InFlightStage, Message, SessionSnapshot, SubscriptionParameters, WireError,
};

use super::input::{EventPairCoverage, FuzzInputReader};

const EPOCH: ClockEpoch = ClockEpoch(1 << 40);

/// The first byte selects the type to decode the rest as.
pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut input = FuzzInputReader::new(data);
    let mut outcome = EventPairCoverage::default();
    let kind = input.below(4).unwrap_or(0);
    outcome.note(kind);
    let bytes = Bytes::copy_from_slice(input.rest());
    let result = match kind {
        0 => message(&bytes, &mut outcome),
        1 => delivery(&bytes, &mut outcome),
        2 => terms(&bytes, &mut outcome),
        _ => session(&bytes, &mut outcome),
    };
    if let Err(error) = result {
        outcome.note(error.to_string());
        if let WireError::Field(fault) = error {
            outcome.note(fault.to_string());
        }
    }
    outcome
}

fn message(bytes: &Bytes, outcome: &mut EventPairCoverage) -> Result<(), WireError> {
    let mut rest = bytes.clone();
    let message = Message::decode_verbatim(&mut rest, EPOCH)?;
    note(&message, outcome);
    assert_eq!(message.encoded_len(), bytes.len() - rest.len());
    check_form(bytes, &rest, |out| message.encode(EPOCH, out));
    Ok(())
}

fn delivery(bytes: &Bytes, outcome: &mut EventPairCoverage) -> Result<(), WireError> {
    let mut rest = bytes.clone();
    let delivery = Delivery::decode(&mut rest, EPOCH)?;
    note(delivery.message(), outcome);
    outcome.note((delivery.qos() as u8, delivery.group(), delivery.subscription_ids().len()));
    check_form(bytes, &rest, |out| delivery.encode(EPOCH, out));
    Ok(())
}

fn terms(bytes: &Bytes, outcome: &mut EventPairCoverage) -> Result<(), WireError> {
    let mut rest = bytes.clone();
    let terms = SubscriptionParameters::decode(&mut rest)?;
    outcome.note((terms.options, terms.id.is_some()));
    check_form(bytes, &rest, |out| terms.encode(out));
    Ok(())
}

fn session(bytes: &Bytes, outcome: &mut EventPairCoverage) -> Result<(), WireError> {
    let mut rest = bytes.clone();
    let session = SessionSnapshot::decode(&mut rest, EPOCH)?;
    outcome.note((session.subscriptions.len(), session.received.len(), session.queued.len()));
    for exchange in &session.in_flight {
        outcome.note(discriminant(&exchange.stage));
        if let InFlightStage::Published(delivery) = &exchange.stage {
            note(delivery.message(), outcome);
        }
    }
    check_form(bytes, &rest, |out| session.encode(EPOCH, out));
    // A broker node that receives the session resumes it.
    let state = revoq_session::SessionState::from(session.clone());
    assert_eq!(state.queued().0, session.queued.len());
    let mut again = SessionSnapshot::from(state);
    // The router holds the subscription terms, so they do not survive this round trip.
    for (filter, terms) in &mut again.subscriptions {
        *terms = session.subscriptions[filter];
    }
    assert_eq!(again, session, "the round trip changed the session");
    Ok(())
}

fn note(message: &Message, outcome: &mut EventPairCoverage) {
    let properties = message.properties();
    outcome.note((message.qos() as u8, message.retain(), properties.expiry_s.is_some()));
    outcome.note(properties.forwarded.iter().count());
}

/// Checks that a decoded value encodes to exactly the bytes that were consumed.
fn check_form(bytes: &Bytes, rest: &Bytes, encode: impl FnOnce(&mut BytesMut)) {
    let mut out = BytesMut::new();
    encode(&mut out);
    assert_eq!(out, bytes[..bytes.len() - rest.len()], "the value has two encodings");
}

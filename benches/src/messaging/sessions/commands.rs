//! Message log commands for a client that connects, subscribes and disconnects.

use bytes::Bytes;
use revoq_message::SubscriptionParameters;
use revoq_message_log::{
    ClaimCommand, Client, DetachCommand, LogCommand, Position, Session, SubscribeCommand,
};
use revoq_mqtt::{QoS, SubscribeOptions};

use crate::servers::admin::TENANT;

/// Longer than any run.
pub(crate) const EXPIRY_S: u32 = 24 * 3_600;

fn client(id: &str) -> Client<'_> {
    Client { tenant: TENANT, device: "", id }
}

/// Claims a persistent session.
pub(super) fn claim(id: &str) -> LogCommand<'_> {
    LogCommand::Claim(ClaimCommand {
        client: client(id),
        clean_start: false,
        expiry_s: EXPIRY_S,
        fingerprints: Vec::new(),
        revision: 0,
        will: None,
        until: None,
        denied_will: None,
        yields_after: None,
        origin: None,
        connections_max: None,
    })
}

/// Subscribes to `filter`. The log identifies a session by the positions at which it was created and claimed.
pub(super) fn subscribe<'a>(
    number: Position,
    claim: Position,
    filter: &'a str,
    terms: &'a Bytes,
) -> LogCommand<'a> {
    let session = Session { tenant: TENANT, number, claim };
    LogCommand::Subscribe(SubscribeCommand { session, filter, terms, group: None })
}

/// Encodes the terms of a QoS 1 subscription as the log stores them.
pub(crate) fn terms() -> Bytes {
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
    let mut terms = Vec::new();
    SubscriptionParameters { options, ..SubscriptionParameters::default() }.encode(&mut terms);
    terms.into()
}

/// Detaches the client from its session.
pub(super) fn detach(id: &str, claim: Position) -> LogCommand<'_> {
    let client = client(id);
    let expiry_s = EXPIRY_S;
    LogCommand::Detach(DetachCommand {
        client,
        claim,
        expiry_s,
        is_will_void: true,
        streams_opened: 0,
        will_check: None,
        reason: None,
        detail: None,
        cause: None,
    })
}

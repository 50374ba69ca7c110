//! Client identifiers that the server assigns.

use bytes::Bytes;
use revoq_mqtt::{ClientId, ReasonCode};

use super::rejection::ConnectRejection;

/// Generates an ID for a client that lets the server assign one (MQTT 5.0 section 3.1.3.1).
pub(super) fn new_client_id() -> Result<ClientId, ConnectRejection> {
    let id = format!("revoq-{:032x}", rand::random::<u128>());
    ClientId::try_from(Bytes::from(id))
        .map_err(|_| ConnectRejection::new(ReasonCode::UnspecifiedError, "cannot generate a client ID"))
}

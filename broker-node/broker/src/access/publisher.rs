//! The identity that a client's messages carry.

use revoq_credentials::settings::table;
use revoq_credentials::{DeviceName, Principal, View};
use revoq_message::PublisherStamp;
use revoq_mqtt::ClientId;

/// Returns the client's stamp, if its tenant has `publisher_identity` on.
pub(crate) fn publisher_stamp(
    view: &View,
    principal: &Principal,
    client_id: &ClientId,
) -> Option<Box<PublisherStamp>> {
    if !view.is_on(&table::PUBLISHER_IDENTITY, &principal.tenant) {
        return None;
    }
    let device = principal.device.as_ref().map(DeviceName::as_str);
    let credentials = principal.presented_fingerprints().chain(principal.jwt().map(|jwt| jwt.id_fingerprint));
    PublisherStamp::of_client(device, client_id.as_str(), credentials).map(Box::new)
}

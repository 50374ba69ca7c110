//! The rules of webhooks: their requests, retries and status. The leader of the message log sends the requests.

pub mod delivery;
pub mod request;
mod secret;
mod status;
#[cfg(test)]
mod tests;

use std::time::Duration;

use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_credentials::{State, TenantName};
use revoq_rows::Reader;
use revoq_state::query;

use crate::error::Error;
use crate::outbound::HttpClient;
pub use request::{message_id, publisher_to_wire};
pub use secret::WebhookSecret;
pub(crate) use status::NOT_CONFIRMED;
pub use status::{NOT_SUBSCRIBED, WebhookState, WebhookStatus, pause_reason, subscription_id};

/// The time after which a request is retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30); // limit: webhooks
/// A longer response body closes the connection.
const RESPONSE_BYTES_MAX: usize = 64 * 1024; // limit: webhooks

/// Returns a client that also trusts the tenant's active external authorities.
pub fn http_client(credentials: &dyn Reader, tenant: &TenantName) -> Result<HttpClient, Error> {
    let allowed = query::setting(credentials, &OUTBOUND_ALLOW, None)?.parse().map_err(Error::Precondition)?;
    let mut authorities = query::list_authorities(credentials, tenant)?;
    authorities.retain(|authority| authority.sealed_key.is_none() && authority.status.state == State::Active);
    let roots = authorities.into_iter().map(|authority| authority.der).collect();
    Ok(HttpClient { allowed, roots, body_bytes_max: RESPONSE_BYTES_MAX, timeout: REQUEST_TIMEOUT })
}

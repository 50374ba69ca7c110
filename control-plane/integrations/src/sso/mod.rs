//! The relying party of OIDC: discovery, the authorization code flow with PKCE, and ID tokens.
//!
//! Nothing is cached. Each sign-in fetches the provider's keys, so a withdrawn key is never used.

mod claims;
mod discovery;
mod flow;
mod requests;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use revoq_credentials::login::jwt::JwtKey;
use revoq_credentials::pem;
use revoq_credentials::settings::table::OUTBOUND_ALLOW;
use revoq_pki::jwks::parse_published;
use revoq_rows::Reader;
use revoq_state::query;
use revoq_state::sso::SsoProvider;

use crate::error::Error;
use crate::outbound::HttpClient;
pub use claims::check_text;
pub use discovery::console_origin;
pub use flow::{AuthenticatedPerson, SignInAttempt};
pub use requests::describe_error;

/// The maximum size of a response of the provider. A larger one fails the sign-in.
const RESPONSE_BYTES_MAX: usize = 256 * 1_024; // limit: sso
/// The time limit for a request to the provider.
const TIMEOUT: Duration = Duration::from_secs(10); // limit: sso

/// Talks to the identity provider, within the outbound allow list.
pub struct RelyingParty {
    pub provider: SsoProvider,
    http: HttpClient,
}

impl RelyingParty {
    pub fn new(reader: &dyn Reader, provider: SsoProvider) -> Result<RelyingParty, Error> {
        let allowed = query::setting(reader, &OUTBOUND_ALLOW, None)?.parse().map_err(Error::Precondition)?;
        let roots =
            provider.ca_certificates.as_ref().map(|text| pem::decode_all("ca", pem::CERTIFICATE, text));
        let roots = roots
            .transpose()
            .map_err(|error| Error::invalid("ca", "PEM", error.to_string()))?
            .unwrap_or_default();
        let http = HttpClient { allowed, roots, body_bytes_max: RESPONSE_BYTES_MAX, timeout: TIMEOUT };
        Ok(RelyingParty { provider, http })
    }

    async fn keys(&self) -> Result<Vec<JwtKey>, Error> {
        let body = self.http.get(&self.provider.endpoints.jwks).await.map_err(unusable("JWKS"))?;
        let keys = parse_published(&body, false).map_err(unusable("JWKS"))?.keys;
        if keys.is_empty() { Err(unusable("JWKS")("it has no supported signing key")) } else { Ok(keys) }
    }
}

fn unusable<E: Display>(part: &'static str) -> impl Fn(E) -> Error {
    move |cause| Error::Precondition(format!("cannot use the identity provider's {part}: {cause}"))
}

//! The two steps of signing in through the identity provider. Neither has an authenticated caller.

use std::net::IpAddr;

use async_trait::async_trait;
use revoq_credentials::{Role, TenantName};
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::error::ApiError;

/// The time that a person has to sign in at the provider, in seconds.
pub const SSO_ATTEMPT_TTL_S: u64 = 600; // limit: sso
/// Selects a person's cluster-wide role instead of a tenant. No tenant can have this name.
pub const SSO_WHOLE_CLUSTER: &str = "_all";

/// The parameters with which the provider returns the browser.
#[derive(Default, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "RFC 6749 section 4.1.2 and RFC 9207 define them")]
pub struct SsoCallback {
    pub state: String,
    pub code: String,
    pub error: Option<String>,
    pub error_description: Option<String>,
    pub iss: Option<String>,
}

/// The result of a successful authentication.
pub enum SsoOutcome {
    /// The cookie of the new session.
    SignedIn(Zeroizing<String>),
    /// The person has several roles or lacks the chosen one, and must start again with one of these tenants.
    Choice(Vec<(Option<TenantName>, Role)>),
}

/// Single sign-on for the console.
#[async_trait]
pub trait SsoBackend {
    /// The origin at which a sign-in must start, if this replica knows of a provider.
    fn sso_console_url(&self) -> Option<String>;

    /// Returns the provider's URL for a new attempt, and the cookie that ties the attempt to the browser. Stores
    /// nothing. `tenant` is a name, [`SSO_WHOLE_CLUSTER`] or empty.
    async fn start_sso(&self, tenant: &str) -> Result<(String, Zeroizing<String>), ApiError>;

    /// Completes the attempt with this cookie. `source` is the peer of the connection.
    async fn finish_sso(
        &self,
        cookie: &str,
        callback: SsoCallback,
        source: IpAddr,
    ) -> Result<SsoOutcome, ApiError>;
}

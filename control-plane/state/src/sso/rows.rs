//! Stored rows for single sign-on.

use minicbor::{Decode, Encode};
use revoq_credentials::records::IDLE_TIMEOUT_MS;
use revoq_credentials::{Fingerprint, Millis, Role, TenantName};

/// The cluster's OIDC provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct SsoProvider {
    /// The claim `iss` of its ID tokens.
    #[n(0)]
    pub issuer: String,
    /// The console's client ID, which is the audience of the ID tokens.
    #[n(1)]
    pub client_id: String,
    /// The client secret, sealed with the key-encryption key.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sealed_secret: Vec<u8>,
    /// The origin at which browsers reach the console.
    #[n(3)]
    pub console_url: String,
    /// The scopes to request.
    #[n(4)]
    pub scopes: Vec<String>,
    /// The claim, or JSON pointer, with a person's groups.
    #[n(5)]
    pub groups_claim: String,
    /// The claim, or JSON pointer, with a person's name.
    #[n(6)]
    pub name_claim: String,
    /// Additional CA certificates for HTTPS, in PEM.
    #[n(7)]
    pub ca_certificates: Option<String>,
    /// The result of discovery. It is stored, so that the secret goes only where it went when it was supplied.
    #[n(8)]
    pub endpoints: SsoEndpoints,
}

/// The URLs of a provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct SsoEndpoints {
    /// The authorization endpoint.
    #[n(0)]
    pub authorization: String,
    /// The token endpoint.
    #[n(1)]
    pub token: String,
    /// The JWK Set.
    #[n(2)]
    pub jwks: String,
    /// The endpoint for claims that an ID token lacks.
    #[n(3)]
    pub userinfo: Option<String>,
    /// Whether the token endpoint takes the secret only in the request body.
    #[n(4)]
    pub posts_secret: bool,
}

impl SsoProvider {
    /// Identifies the settings that decide who gets a role. Changing one of them ends every session.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&revoq_rows::encode(&(&self.issuer, &self.client_id, &self.groups_claim)))
    }

    /// The URL to which the provider returns the browser.
    pub fn redirect_url(&self) -> String {
        format!("{}/sso/callback", self.console_url)
    }
}

/// The role of a group's members.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SsoMapping {
    /// The tenant in which the role applies; `None` for the whole cluster.
    #[n(0)]
    pub tenant: Option<TenantName>,
    /// The group, exactly as the provider spells it.
    #[n(1)]
    pub group: String,
    /// The role.
    #[n(2)]
    pub role: Role,
}

/// A person whom the provider has authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SsoPerson {
    /// The claim `sub`, which is unique and permanent.
    #[n(0)]
    pub subject: String,
    /// The name for the audit log.
    #[n(1)]
    pub name: String,
}

impl SsoPerson {
    /// The name for the audit log of a person whose own name may be shared or self-chosen.
    pub fn qualified_name(subject: &str, name: &str) -> String {
        format!("subject {subject} ({name})")
    }

    /// Whether `text` is the subject, or the name with or without the subject.
    pub fn is_called(&self, text: &str) -> bool {
        self.subject == text
            || self.name.eq_ignore_ascii_case(text)
            || self.name.eq_ignore_ascii_case(&SsoPerson::qualified_name(&self.subject, text))
    }
}

/// A browser that is signed in through the provider.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SsoSession {
    /// The fingerprint of the cookie.
    #[n(0)]
    pub cookie: Fingerprint,
    /// The person.
    #[n(1)]
    pub person: SsoPerson,
    /// The source of the session's role and tenant.
    #[n(2)]
    pub mapping: SsoMapping,
    /// When the session was last used.
    #[n(3)]
    pub used: Millis,
    /// When the session expires, regardless of activity.
    #[n(4)]
    pub not_after: Millis,
}

impl SsoSession {
    /// Whether the session has expired.
    pub fn has_ended(&self, now: Millis) -> bool {
        now > self.not_after.min(self.used.plus(IDLE_TIMEOUT_MS))
    }
}

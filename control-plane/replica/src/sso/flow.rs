//! The authorization code flow with PKCE (RFC 6749 section 4.1, RFC 7636).

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use oauth2::basic::BasicClient;
use oauth2::{AuthUrl, ClientId, CsrfToken, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope};
use revoq_credentials::Millis;
use revoq_credentials::login::jwt::UnverifiedJwt;
use revoq_pki::{Keyring, Seal as _};
use revoq_state::sso::{SsoPerson, SsoProvider};
use serde_json::Value;

use super::{RelyingParty, claims, unusable};
use crate::error::Error;

/// A person whom the provider has authenticated.
pub struct AuthenticatedPerson {
    pub person: SsoPerson,
    pub groups: BTreeSet<String>,
    /// Why `groups` is empty, if it is.
    pub why_no_groups: Option<String>,
}

/// The values that tie a sign-in to one browser. They are keyed hashes of its cookie, so no replica stores them
/// and every replica can complete the sign-in.
pub struct SignInAttempt {
    state: String,
    nonce: String,
    verifier: PkceCodeVerifier,
}

impl SignInAttempt {
    pub fn of(cookie: &str, provider: &SsoProvider, keyring: &Keyring) -> SignInAttempt {
        let derive = |name: &str| {
            let message = format!("{name} {} {cookie}", provider.fingerprint());
            BASE64_URL_SAFE_NO_PAD.encode(keyring.keyed_hash(b"revoq: single sign-on", message.as_bytes()))
        };
        SignInAttempt {
            state: derive("state"),
            nonce: derive("nonce"),
            verifier: PkceCodeVerifier::new(derive("verifier")),
        }
    }

    pub fn has_state(&self, state: &str) -> bool {
        verify_slices_are_equal(self.state.as_bytes(), state.as_bytes()).is_ok()
    }
}

impl RelyingParty {
    /// The URL at which the browser signs in.
    pub fn authorization_url(&self, attempt: SignInAttempt) -> Result<String, Error> {
        let endpoint = AuthUrl::new(self.provider.endpoints.authorization.clone());
        let redirect = RedirectUrl::new(self.provider.redirect_url()).map_err(unusable("redirect URL"))?;
        let client = BasicClient::new(ClientId::new(self.provider.client_id.clone()))
            .set_redirect_uri(redirect)
            .set_auth_uri(endpoint.map_err(unusable("authorization endpoint"))?);
        let request = client
            .authorize_url(|| CsrfToken::new(attempt.state))
            .add_scopes(self.provider.scopes.iter().cloned().map(Scope::new))
            .add_extra_param("nonce", attempt.nonce)
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&attempt.verifier));
        Ok(request.url().0.into())
    }

    /// Redeems an authorization code, and returns the authenticated person with their groups.
    #[boxed]
    pub async fn authenticate(
        &self,
        code: String,
        attempt: SignInAttempt,
        keyring: &Keyring,
        now: Millis,
    ) -> Result<AuthenticatedPerson, Error> {
        let provider = &self.provider;
        let secret = String::from_utf8_lossy(&keyring.open(&provider.sealed_secret)?).into_owned();
        let tokens = self.redeem(&code, attempt.verifier.secret(), &secret).await?;
        let token = UnverifiedJwt::parse(tokens.id_token.as_bytes()).map_err(unusable("ID token"))?;
        let token = token.signed_claims(&self.keys().await?).map_err(unusable("ID token"))?;
        claims::check(&token, provider, &attempt.nonce, now)?;
        let is_complete = claims::is_complete(&token, provider);
        let userinfo = match provider.endpoints.userinfo.as_ref().zip(tokens.access_token) {
            Some((url, access_token)) if !is_complete => self.userinfo(url, &access_token).await?,
            _ => Ok(Value::Null),
        };
        let (person, groups) = claims::person(&token, userinfo.as_ref().unwrap_or(&Value::Null), provider)?;
        let refusal = userinfo.err();
        if let Some(refusal) = &refusal {
            tracing::info!(person = %person.name, %refusal, "the userinfo endpoint refused; using only the ID token");
        }
        let why_no_groups =
            groups.is_empty().then(|| claims::explain_missing_groups(&token, provider, refusal.as_deref()));
        Ok(AuthenticatedPerson { person, groups, why_no_groups })
    }
}

//! The authorization code flow with PKCE (RFC 6749 section 4.1, RFC 7636).

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use reqwest::Url;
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
    verifier: String,
}

impl SignInAttempt {
    pub fn of(cookie: &str, provider: &SsoProvider, keyring: &Keyring) -> SignInAttempt {
        let derive = |name: &str| {
            let message = format!("{name} {} {cookie}", provider.fingerprint());
            BASE64_URL_SAFE_NO_PAD.encode(keyring.keyed_hash(b"revoq: single sign-on", message.as_bytes()))
        };
        SignInAttempt { state: derive("state"), nonce: derive("nonce"), verifier: derive("verifier") }
    }

    pub fn has_state(&self, state: &str) -> bool {
        verify_slices_are_equal(self.state.as_bytes(), state.as_bytes()).is_ok()
    }
}

impl RelyingParty {
    /// The URL at which the browser signs in.
    pub fn authorization_url(&self, attempt: SignInAttempt) -> Result<String, Error> {
        let provider = &self.provider;
        let SignInAttempt { state, nonce, verifier } = attempt;
        let redirect = provider.redirect_url();
        let scopes = provider.scopes.join(" ");
        Url::parse(&redirect).map_err(unusable("redirect URL"))?;
        let mut url =
            Url::parse(&provider.endpoints.authorization).map_err(unusable("authorization endpoint"))?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &provider.client_id)
            .append_pair("state", &state)
            .append_pair("code_challenge", &code_challenge(&verifier))
            .append_pair("code_challenge_method", "S256")
            .append_pair("redirect_uri", &redirect)
            .extend_pairs((!scopes.is_empty()).then_some(("scope", scopes.as_str())))
            .append_pair("nonce", &nonce);
        Ok(url.into())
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
        let tokens = self.redeem(&code, &attempt.verifier, &secret).await?;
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
            tracing::info!(
                person = %person.name,
                %refusal,
                "the userinfo endpoint refused; using only the ID token"
            );
        }
        let why_no_groups =
            groups.is_empty().then(|| claims::explain_missing_groups(&token, provider, refusal.as_deref()));
        Ok(AuthenticatedPerson { person, groups, why_no_groups })
    }
}

/// The method `S256` (RFC 7636 section 4.2).
fn code_challenge(verifier: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbound::{AllowList, HttpClient};
    use crate::sso::TIMEOUT;

    const VERIFIER: &str = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    const CHALLENGE: &str = "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM";

    #[test]
    fn the_code_challenge_matches_rfc_7636_appendix_b() {
        assert_eq!(code_challenge(VERIFIER), CHALLENGE);
    }

    #[test]
    fn the_authorization_url_extends_the_query_of_the_endpoint() {
        let mut provider = SsoProvider {
            client_id: "a&b".to_owned(),
            console_url: "https://console.example".to_owned(),
            scopes: vec!["openid".to_owned(), "email".to_owned()],
            ..SsoProvider::default()
        };
        provider.endpoints.authorization = "https://sso.example/auth?p=1".to_owned();
        let http = HttpClient {
            allowed: AllowList::default(),
            roots: Vec::new(),
            body_bytes_max: 0,
            timeout: TIMEOUT,
        };
        let [state, nonce, verifier] = ["s", "n", VERIFIER].map(String::from);
        let url = RelyingParty { provider, http }.authorization_url(SignInAttempt { state, nonce, verifier });
        let expected = format!(
            "https://sso.example/auth?p=1&response_type=code&client_id=a%26b&state=s&code_challenge={CHALLENGE}\
             &code_challenge_method=S256&redirect_uri=https%3A%2F%2Fconsole.example%2Fsso%2Fcallback\
             &scope=openid+email&nonce=n"
        );
        assert_eq!(url.expect("valid URLs"), expected);
    }
}

//! The authorization code flow with PKCE (RFC 6749 section 4.1, RFC 7636).

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use oauth2::basic::{
    BasicErrorResponse, BasicRequestTokenError, BasicRevocationErrorResponse,
    BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::http::{Request, header};
use oauth2::{
    AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, Client, ClientId, ClientSecret, CsrfToken,
    ExtraTokenFields, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope,
    StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
};
use revoq_api::shortened;
use revoq_credentials::Millis;
use revoq_credentials::login::jwt::UnverifiedJwt;
use revoq_pki::{Keyring, Seal as _};
use revoq_state::sso::{SsoPerson, SsoProvider};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{RelyingParty, claims, unusable};
use crate::error::Error;
use crate::outbound::HttpError;

const TOKEN_ENDPOINT: &str = "token endpoint";
const USERINFO: &str = "userinfo endpoint";

#[derive(Debug, Deserialize, Serialize)]
struct IdTokenField {
    id_token: String,
}

impl ExtraTokenFields for IdTokenField {}

type Tokens = StandardTokenResponse<IdTokenField, BasicTokenType>;
type OauthClient = Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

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
        let client = self.client()?.set_auth_uri(endpoint.map_err(unusable("authorization endpoint"))?);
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
    ) -> Result<(SsoPerson, BTreeSet<String>), Error> {
        let provider = &self.provider;
        let secret =
            ClientSecret::new(String::from_utf8_lossy(&keyring.open(&provider.sealed_secret)?).into_owned());
        let endpoint = TokenUrl::new(provider.endpoints.token.clone()).map_err(unusable(TOKEN_ENDPOINT))?;
        let client = self.client()?.set_client_secret(secret).set_token_uri(endpoint);
        let request = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(attempt.verifier);
        let tokens = request.request_async(&self.http).await.map_err(token_error)?;
        let token =
            UnverifiedJwt::parse(tokens.extra_fields().id_token.as_bytes()).map_err(unusable("ID token"))?;
        let token = token.signed_claims(&self.keys().await?).map_err(unusable("ID token"))?;
        claims::check(&token, provider, &attempt.nonce, now)?;
        let is_complete = claims::is_complete(&token, provider);
        let userinfo = match &provider.endpoints.userinfo {
            Some(url) if !is_complete => self.userinfo(url, tokens.access_token().secret()).await?,
            _ => Value::Null,
        };
        claims::person(&token, &userinfo, provider)
    }

    async fn userinfo(&self, url: &str, access_token: &str) -> Result<Value, Error> {
        let request = Request::get(url).header(header::AUTHORIZATION, format!("Bearer {access_token}"));
        let request = request.body(Vec::new()).map_err(unusable(USERINFO))?;
        let response = AsyncHttpClient::call(&self.http, request).await.map_err(unusable(USERINFO))?;
        if !response.status().is_success() {
            return Err(unusable(USERINFO)(HttpError::Status(response.status())));
        }
        serde_json::from_slice(response.body()).map_err(unusable(USERINFO))
    }

    fn client(&self) -> Result<OauthClient, Error> {
        let provider = &self.provider;
        let redirect = RedirectUrl::new(provider.redirect_url()).map_err(unusable("redirect URL"))?;
        let method =
            if provider.endpoints.posts_secret { AuthType::RequestBody } else { AuthType::BasicAuth };
        Ok(OauthClient::new(ClientId::new(provider.client_id.clone()))
            .set_redirect_uri(redirect)
            .set_auth_type(method))
    }
}

/// Anyone can see this error, so it has only the code of the provider's response, which might quote the secret.
fn token_error(error: BasicRequestTokenError<HttpError>) -> Error {
    unusable(TOKEN_ENDPOINT)(match error {
        RequestTokenError::ServerResponse(response) => match response.error().to_string().as_str() {
            "invalid_client" | "unauthorized_client" => {
                "it rejected the client ID or the client secret".to_owned()
            }
            "invalid_grant" => "it rejected the code, which may be used or expired; sign in again".to_owned(),
            other => format!("it responded with `{}`", shortened(other)),
        },
        RequestTokenError::Request(error) => error.to_string(),
        RequestTokenError::Parse(..) | RequestTokenError::Other(_) => {
            "its response is malformed or has no ID token".to_owned()
        }
    })
}

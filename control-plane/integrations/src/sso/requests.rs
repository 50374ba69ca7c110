//! Requests to the token and userinfo endpoints, and the provider's error messages.
//!
//! Only the members that a sign-in needs are read, because providers disagree about the types of the others.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use form_urlencoded::{Serializer, byte_serialize};
use http::{Request, Response, StatusCode, header};
use revoq_api::view::printable;
use serde::Deserialize;
use serde_json::Value;

use super::{RelyingParty, unusable};
use crate::error::Error;

const TOKEN_ENDPOINT: &str = "token endpoint";
const USERINFO: &str = "userinfo endpoint";
/// How much of a provider's error message is shown. An ellipsis replaces the rest.
const ERROR_CHARACTERS_MAX: usize = 500; // limit: sso

#[derive(Deserialize)]
pub(super) struct Tokens {
    pub(super) id_token: String,
    pub(super) access_token: Option<String>,
}

/// The body of an error response (RFC 6749 section 5.2). It is empty if the body is something else.
#[derive(Default, Deserialize)]
struct ErrorBody {
    error: Option<String>,
    error_description: Option<String>,
}

impl RelyingParty {
    /// Exchanges an authorization code for tokens.
    ///
    /// Discovery lists the provider's ways to send the secret, but a client may be registered for only one of them.
    /// After a rejection that is not about the code, the other way is therefore tried.
    pub(super) async fn redeem(&self, code: &str, verifier: &str, secret: &str) -> Result<Tokens, Error> {
        let posts_secret = self.provider.endpoints.posts_secret;
        let mut causes = Vec::new();
        for in_body in [posts_secret, !posts_secret] {
            let response = self.request_tokens(code, verifier, secret, in_body).await?;
            let status = response.status();
            let body = ErrorBody::of(&response);
            if status.is_success() {
                match serde_json::from_slice(response.body()) {
                    Ok(tokens) => return Ok(tokens),
                    // Some providers report errors with status 200.
                    Err(_) if body.error.is_some() => {}
                    Err(_) => {
                        return Err(unusable(TOKEN_ENDPOINT)("its response is malformed or has no ID token"));
                    }
                }
            }
            let text =
                body.describe(status, &[&self.basic_credentials(secret), &form_encoded(secret), secret]);
            let error = body.error.as_deref();
            causes.push(match error {
                Some("invalid_client" | "unauthorized_client") => {
                    format!("it rejected the client ID or the client secret with {text}")
                }
                Some("invalid_grant") => {
                    format!("it rejected the code, which may be used or expired, with {text}")
                }
                _ => format!("it responded with {text}"),
            });
            if error == Some("invalid_grant") || !is_refusal(status) {
                break;
            }
        }
        causes.dedup();
        Err(unusable(TOKEN_ENDPOINT)(causes.join("; with the other client authentication method, ")))
    }

    async fn request_tokens(
        &self,
        code: &str,
        verifier: &str,
        secret: &str,
        in_body: bool,
    ) -> Result<Response<Vec<u8>>, Error> {
        let redirect = self.provider.redirect_url();
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", redirect.as_str()),
        ];
        let mut request = Request::post(self.provider.endpoints.token.as_str())
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        if in_body {
            form.extend([("client_id", self.provider.client_id.as_str()), ("client_secret", secret)]);
        } else {
            request =
                request.header(header::AUTHORIZATION, format!("Basic {}", self.basic_credentials(secret)));
        }
        let body = Serializer::new(String::new()).extend_pairs(form).finish();
        let request = request.body(body.into_bytes()).map_err(unusable(TOKEN_ENDPOINT))?;
        self.http.exchange(request).await.map_err(unusable(TOKEN_ENDPOINT))
    }

    /// RFC 6749 section 2.3.1 encodes both parts first.
    fn basic_credentials(&self, secret: &str) -> String {
        BASE64_STANDARD.encode(format!("{}:{}", form_encoded(&self.provider.client_id), form_encoded(secret)))
    }

    /// Returns the claims, or the provider's refusal to send them.
    ///
    /// A temporary failure is an error. Otherwise it could give one session of a person another name than the rest,
    /// and `sso sign-out` would miss that session.
    pub(super) async fn userinfo(
        &self,
        url: &str,
        access_token: &str,
    ) -> Result<Result<Value, String>, Error> {
        let request = Request::get(url).header(header::AUTHORIZATION, format!("Bearer {access_token}"));
        let request = request.body(Vec::new()).map_err(unusable(USERINFO))?;
        let response = self.http.exchange(request).await.map_err(unusable(USERINFO))?;
        let status = response.status();
        if status.is_success() {
            return serde_json::from_slice(response.body()).map(Ok).map_err(unusable(USERINFO));
        }
        let text = ErrorBody::of(&response).describe(status, &[access_token]);
        if is_refusal(status) {
            Ok(Err(text))
        } else {
            Err(unusable(USERINFO)(format!("it responded with {text}")))
        }
    }
}

/// Whether the same request would fail again.
fn is_refusal(status: StatusCode) -> bool {
    status.is_client_error() && !matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

fn form_encoded(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect()
}

impl ErrorBody {
    fn of(response: &Response<Vec<u8>>) -> ErrorBody {
        serde_json::from_slice(response.body()).unwrap_or_default()
    }

    /// Anyone can cause and read this text, so it omits the `secrets` of the request, which a provider might quote.
    fn describe(&self, status: StatusCode, secrets: &[&str]) -> String {
        let hide = |text: &str| {
            secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret, "(hidden)"))
        };
        match &self.error {
            Some(error) => {
                describe_error(&hide(error), self.error_description.as_deref().map(hide).as_deref())
            }
            None => format!("status {status}"),
        }
    }
}

/// Quotes a provider's `error` and `error_description` as one line of plain text.
pub fn describe_error(error: &str, description: Option<&str>) -> String {
    let plain = |text: &str| {
        // The console would render a backtick as markup.
        let mut line = printable(&Vec::from_iter(text.split_whitespace()).join(" ")).replace('`', "'");
        if let Some((end, _)) = line.char_indices().nth(ERROR_CHARACTERS_MAX) {
            line.replace_range(end.., "…");
        }
        line
    };
    match description.map(plain).filter(|text| !text.is_empty()) {
        Some(description) => format!("`{}` ({description})", plain(error)),
        None => format!("`{}`", plain(error)),
    }
}

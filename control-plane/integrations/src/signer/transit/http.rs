//! Requests to the HTTP API of Vault, through standby nodes and rate limits.

use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER};
use reqwest::{Client, Response, StatusCode, Url, redirect};
use revoq_credentials::pem;
use revoq_limits::Backoff;
use revoq_proto::{input, net};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;

use super::TransitConfig;
use crate::outbound::{HttpError, read_body, redirect_target, tls};
use crate::signer::{RESPONSE_BYTES_MAX, SignerError};

/// How often a request is sent, including redirects.
const ATTEMPTS_MAX: u32 = 7;
/// The first wait before a repetition. It doubles, so that all of them take about 6 s.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// The longest `Retry-After` that is worth waiting for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);

pub(super) struct VaultClient {
    client: Client,
    address: String,
    namespace: Option<String>,
}

/// A request failed.
pub(super) enum VaultError {
    Transport(String),
    Status { path: String, status: StatusCode, errors: Vec<String> },
}

#[derive(Default, Deserialize)]
struct ErrorBody {
    errors: Vec<String>,
}

impl VaultClient {
    pub(super) fn new(config: &TransitConfig) -> Result<VaultClient, String> {
        let builder = Client::builder()
            .dns_resolver(SystemResolver)
            .http1_only()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .user_agent(concat!("revoq/", env!("CARGO_PKG_VERSION")));
        let tls = match &config.ca {
            Some(path) => {
                let invalid = |problem: String| format!("{}: {problem}", path.display());
                let content = input::read(path).map_err(|error| invalid(error.to_string()))?;
                let roots = pem::der_or_all_pem("certificate", pem::CERTIFICATE, &content);
                Some(tls::pinned_config(roots.map_err(|error| invalid(error.to_string()))?))
            }
            None => config.address.starts_with("https:").then(|| tls::client_config(Vec::new())),
        };
        let builder = match tls.transpose().map_err(|error| error.to_string())? {
            Some(tls) => builder.tls_backend_preconfigured(tls),
            None => builder.tls_certs_only([]),
        };
        let client = builder.build().map_err(|error| error.to_string())?;
        Ok(VaultClient { client, address: config.address.clone(), namespace: config.namespace.clone() })
    }

    /// Sends a POST request if there is a body, and a GET request otherwise. Returns the body of a success.
    pub(super) async fn send(
        &self,
        path: &str,
        token: Option<&HeaderValue>,
        body: Option<&Value>,
    ) -> Result<Vec<u8>, VaultError> {
        let failed = |error: HttpError| VaultError::Transport(format!("{}: {error}", self.address));
        let url = Url::parse(&format!("{}/v1/{path}", self.address));
        let mut url = url.map_err(|error| failed(HttpError::Url(error.to_string())))?;
        let mut attempt = 0;
        loop {
            attempt += 1;
            let is_last = attempt == ATTEMPTS_MAX;
            let response = match self.send_once(url.clone(), token, body).await {
                // The server may have closed an idle connection.
                Err(error) if attempt == 1 && !error.is_connect() => continue,
                sent => sent.map_err(|error| failed(error.into()))?,
            };
            let status = response.status();
            let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            // A standby node that does not forward the request names the active node.
            if let Some(location) = location.filter(|_| status == StatusCode::TEMPORARY_REDIRECT && !is_last)
            {
                url = redirect_target(&url, location).map_err(failed)?;
            } else if let Some(pause) = pause(&response, attempt).filter(|_| !is_last) {
                sleep(pause).await;
            } else {
                let content = read_body(response, RESPONSE_BYTES_MAX).await.map_err(failed)?;
                if status.is_success() {
                    return Ok(content);
                }
                let ErrorBody { errors } = serde_json::from_slice(&content).unwrap_or_default();
                return Err(VaultError::Status { path: path.to_owned(), status, errors });
            }
        }
    }

    async fn send_once(
        &self,
        url: Url,
        token: Option<&HeaderValue>,
        body: Option<&Value>,
    ) -> reqwest::Result<Response> {
        let mut request = match body {
            Some(body) => {
                self.client.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string())
            }
            None => self.client.get(url),
        };
        if let Some(token) = token {
            request = request.header("X-Vault-Token", token);
        }
        if let Some(namespace) = &self.namespace {
            request = request.header("X-Vault-Namespace", namespace);
        }
        // Vault's agent and proxy can require this header.
        request.header("X-Vault-Request", "true").send().await
    }
}

/// How long to wait before repeating a request that hit a rate limit (429), or a node that is behind (412).
fn pause(response: &Response, attempt: u32) -> Option<Duration> {
    if ![StatusCode::TOO_MANY_REQUESTS, StatusCode::PRECONDITION_FAILED].contains(&response.status()) {
        return None;
    }
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    let asked = Duration::from_secs(seconds.unwrap_or(0));
    (asked <= RETRY_AFTER_MAX)
        .then(|| asked.max(Backoff::new(2 * FIRST_PAUSE, RETRY_AFTER_MAX).after(attempt - 1, rand::random())))
}

impl VaultError {
    pub(super) fn is_forbidden(&self) -> bool {
        matches!(self, VaultError::Status { status: StatusCode::FORBIDDEN, .. })
    }
}

impl From<VaultError> for SignerError {
    fn from(error: VaultError) -> SignerError {
        let (path, status, errors) = match error {
            VaultError::Transport(detail) => return SignerError::unreachable(detail),
            VaultError::Status { path, status, errors } => (path, status, errors.join("; ")),
        };
        let advice = match status {
            StatusCode::FORBIDDEN => "check the token and its policy",
            StatusCode::NOT_FOUND => "check the name of the key, and the mount",
            StatusCode::TOO_MANY_REQUESTS => "raise Vault's rate limit",
            _ => "see Vault's log",
        };
        let errors = if errors.is_empty() { errors } else { format!(" ({})", errors.trim()) };
        let detail = format!("Vault responded to {path} with {status}{errors}; {advice}");
        SignerError { is_busy: status == StatusCode::TOO_MANY_REQUESTS, ..SignerError::refused(detail) }
    }
}

struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses: Addrs = Box::new(net::lookup(&format!("{}:0", name.as_str())).await?.into_iter());
            Ok(addresses)
        })
    }
}

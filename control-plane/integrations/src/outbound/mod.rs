//! The client for all outbound HTTP requests.
//!
//! Tenants and certificates supply the URLs. The client therefore resolves each host itself, including the
//! targets of redirects, and connects only to those of its addresses that the [`AllowList`] contains. It uses
//! no proxy, because a proxy would resolve the name again.

mod allow_list;
mod authorization;
mod exchange;
mod pinned;
mod post;
#[cfg(test)]
mod tests;
pub(crate) mod tls;

use std::error::Error as _;
use std::net::SocketAddr;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use reqwest::header::LOCATION;
use reqwest::{Client, Response, StatusCode, Url, redirect};
use revoq_credentials::limits::URL_BYTES_MAX;
use revoq_proto::net;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

pub use allow_list::AllowList;
pub use authorization::Authorization;
use pinned::PinnedAddresses;
pub use post::{HttpEndpoint, PostFailure, PostFailureKind, PostResponse};

/// The maximum number of redirects in a download of a JWKS or a CRL.
const REDIRECTS_MAX: usize = 5; // limit: jwks
/// The limit for connecting, and for each wait for data.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A request failed. The message contains nothing from the response body, which a tenant must not see.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    #[error("{0}")]
    Url(String),
    #[error(
        "requests to {0} are not allowed; a cluster administrator must allow its address with \
         `revoqctl setting add outbound_allow ADDRESS`"
    )]
    NotAllowed(String),
    #[error("the server responded with {0}")]
    Status(StatusCode),
    #[error(
        "the server redirected to a URL that responded with {0}; a redirect drops the Authorization \
         header, so use the final URL"
    )]
    UnauthorizedRedirect(StatusCode),
    #[error("the server redirected more than {REDIRECTS_MAX} times")]
    Redirects,
    #[error("the server redirected from https to http")]
    Downgrade,
    #[error("the response is larger than the limit of {0} bytes")]
    TooLarge(usize),
    #[error("the response was not complete after {0:?}")]
    Timeout(Duration),
    #[error("the request failed: {0}")]
    Transport(String),
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> HttpError {
        let error = error.without_url();
        let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last();
        HttpError::Transport(cause.map_or_else(|| error.to_string(), ToString::to_string))
    }
}

impl From<rustls::Error> for HttpError {
    fn from(error: rustls::Error) -> HttpError {
        HttpError::Transport(error.to_string())
    }
}

/// Sends requests within limits.
#[derive(Clone)]
pub struct HttpClient {
    pub allowed: AllowList,
    /// CA certificates in DER that are trusted for HTTPS, in addition to those of the system. A server may
    /// also present one of them as its own certificate.
    pub roots: Vec<Vec<u8>>,
    pub body_bytes_max: usize,
    /// The limit for a whole request, including redirects. Name lookups have their own limit.
    pub timeout: Duration,
}

impl HttpClient {
    /// Downloads a resource. Only status 200 is a success.
    #[boxed]
    pub async fn get(&self, url: &str) -> Result<Vec<u8>, HttpError> {
        self.get_authorized(url, Authorization::default()).await
    }

    /// Like [`HttpClient::get`]. The header is sent to `url`, but not to the target of a redirect.
    #[boxed]
    pub async fn get_authorized(
        &self,
        url: &str,
        authorization: Authorization,
    ) -> Result<Vec<u8>, HttpError> {
        let mut url = parse_url(url)?;
        let Authorization(mut headers) = authorization;
        let mut left = self.timeout;
        let timed_out = |_| HttpError::Timeout(self.timeout);
        let has_header = !headers.is_empty();
        for redirects in 0..=REDIRECTS_MAX {
            let request = self.client_for(&url).await?.get(url.clone());
            let deadline = Instant::now() + left;
            let sent = request.headers(std::mem::take(&mut headers)).send();
            let response = timeout_at(deadline, sent).await.map_err(timed_out)??;
            left = deadline.saturating_duration_since(Instant::now());
            let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
            url = match (response.status(), location) {
                (StatusCode::OK, _) => {
                    return timeout_at(deadline, read_body(response, self.body_bytes_max))
                        .await
                        .map_err(timed_out)?;
                }
                (status, Some(location)) if status.is_redirection() => redirect_target(&url, location)?,
                (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _)
                    if has_header && redirects > 0 =>
                {
                    return Err(HttpError::UnauthorizedRedirect(status));
                }
                (status, _) => return Err(HttpError::Status(status)),
            };
        }
        Err(HttpError::Redirects)
    }

    /// Returns a client that is pinned to the allowed addresses of the URL's host.
    async fn client_for(&self, url: &Url) -> Result<Client, HttpError> {
        let mut addresses = resolve(&self.allowed, url.host_str().unwrap_or_default()).await?;
        let port = url.port_or_known_default().unwrap_or_default();
        addresses.iter_mut().for_each(|address| address.set_port(port));
        let builder = Client::builder()
            .dns_resolver(PinnedAddresses(addresses))
            .http1_only()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .user_agent(concat!("revoq/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(IDLE_TIMEOUT)
            .read_timeout(IDLE_TIMEOUT);
        let roots = (url.scheme() == "https").then(|| self.roots.clone());
        // Configuring TLS reads the system's CA certificates.
        let built = spawn_blocking(move || -> Result<Client, HttpError> {
            let builder = match roots {
                Some(roots) => builder.tls_backend_preconfigured(tls::client_config(roots)?),
                // Plain HTTP must also work on a system without CA certificates.
                None => builder.tls_certs_only([]),
            };
            Ok(builder.build()?)
        });
        built.await.map_err(|error| HttpError::Transport(error.to_string()))?
    }
}

/// Reads the body of a response, up to a limit.
pub(crate) async fn read_body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, HttpError> {
    let too_large = || HttpError::TooLarge(bytes_max);
    let announced = usize::try_from(response.content_length().unwrap_or(0)).ok();
    let announced = announced.filter(|bytes| *bytes <= bytes_max).ok_or_else(too_large)?;
    let mut body = Vec::with_capacity(announced);
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > bytes_max {
            return Err(too_large());
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Returns the allowed addresses of a host, with port 0, which stands for the port of the URL.
#[boxed]
pub async fn resolve(allowed: &AllowList, host: &str) -> Result<Vec<SocketAddr>, HttpError> {
    let mut addresses = Vec::new();
    // A DNS query is outbound traffic too.
    if !allowed.is_empty() {
        let resolved = net::lookup(&format!("{host}:0")).await;
        let resolved = resolved.map_err(|error| HttpError::Transport(format!("{host}: {error}")))?;
        addresses.extend(resolved.into_iter().filter(|address| allowed.allows(address.ip())));
    }
    if addresses.is_empty() { Err(HttpError::NotAllowed(host.to_owned())) } else { Ok(addresses) }
}

/// Parses a URL that the client supports. The error does not repeat the URL, which may contain a password.
pub fn parse_url(text: &str) -> Result<Url, HttpError> {
    let invalid = |problem: String| Err(HttpError::Url(problem));
    match Url::parse(text) {
        _ if text.len() > URL_BYTES_MAX => invalid(format!("the URL is longer than {URL_BYTES_MAX} bytes")),
        Err(error) => invalid(format!("the URL must start with http:// or https:// and a host ({error})")),
        Ok(url) if !["http", "https"].contains(&url.scheme()) => {
            invalid(format!("{}: URLs are not supported; use http or https", url.scheme()))
        }
        Ok(url) if !url.username().is_empty() || url.password().is_some() => {
            invalid("a URL must not contain a username or password, because it is audited".to_owned())
        }
        Ok(url) => Ok(url),
    }
}

pub(crate) fn redirect_target(from: &Url, location: &str) -> Result<Url, HttpError> {
    let invalid = |error| HttpError::Url(format!("the server redirected to an invalid URL: {error}"));
    let target = parse_url(from.join(location).map_err(invalid)?.as_str())?;
    if from.scheme() == "https" && target.scheme() != "https" {
        return Err(HttpError::Downgrade);
    }
    Ok(target)
}

//! Repeated POST requests to one URL.

use std::time::{Duration, SystemTime};

use async_recursion::async_recursion as boxed;
use reqwest::header::{CONTENT_TYPE, DATE, HeaderMap, HeaderName, RETRY_AFTER};
use reqwest::{Client, StatusCode, Url};
use tokio::time::{Instant, timeout_at};

use super::{Authorization, HttpClient, HttpError, parse_url, read_body};

/// A URL with its allowed addresses, as they were resolved at its creation. It reuses its connection.
pub struct HttpEndpoint {
    limits: HttpClient,
    client: Client,
    url: Url,
    authorization: Authorization,
}

/// The parts of a response that the sender may act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PostResponse {
    pub status: StatusCode,
    pub retry_after: Option<Duration>,
}

/// The reason why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostFailure {
    pub error: String,
    pub kind: PostFailureKind,
}

/// The content of a request may have caused any of these but the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PostFailureKind {
    NotSent,
    /// The server closed an established connection.
    Closed,
    TimedOut,
}

impl From<String> for PostFailure {
    fn from(error: String) -> PostFailure {
        PostFailure { error, kind: PostFailureKind::NotSent }
    }
}

impl HttpClient {
    /// Resolves a URL, and checks its addresses against the allow list. Opens no connection.
    #[boxed]
    pub async fn endpoint(self, url: &str) -> Result<HttpEndpoint, HttpError> {
        let url = parse_url(url)?;
        let client = self.client_for(&url).await?;
        Ok(HttpEndpoint {
            limits: HttpClient { roots: Vec::new(), ..self },
            client,
            url,
            authorization: Authorization::default(),
        })
    }
}

impl HttpEndpoint {
    /// Sends a header with every request.
    pub fn with_authorization(self, authorization: Authorization) -> HttpEndpoint {
        HttpEndpoint { authorization, ..self }
    }

    /// Posts JSON. Redirects are not followed.
    #[boxed]
    pub async fn post(&self, headers: &[(&str, String)], body: Vec<u8>) -> Result<PostResponse, PostFailure> {
        let request = self.client.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(body);
        let request = request.headers(self.authorization.0.clone());
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let deadline = Instant::now() + self.limits.timeout;
        let response = timeout_at(deadline, request.send()).await;
        let response = response.map_err(|_| PostFailure {
            error: HttpError::Timeout(self.limits.timeout).to_string(),
            kind: PostFailureKind::TimedOut,
        })?;
        let response = response.map_err(|error| PostFailure {
            kind: match (error.is_connect(), error.is_timeout()) {
                (true, _) => PostFailureKind::NotSent,
                (false, true) => PostFailureKind::TimedOut,
                (false, false) => PostFailureKind::Closed,
            },
            error: HttpError::from(error).to_string(),
        })?;
        let status = response.status();
        let retry_after = retry_after(response.headers(), SystemTime::now());
        // The body is read only so that the connection can be reused.
        _ = timeout_at(deadline, read_body(response, self.limits.body_bytes_max)).await;
        Ok(PostResponse { status, retry_after })
    }
}

/// Parses `Retry-After` (RFC 9110 section 10.2.3). A date is compared with the server's clock, if it is known.
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok().map(str::trim);
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    let seconds = text(RETRY_AFTER)?.parse().ok().map(Duration::from_secs);
    seconds.or_else(|| date(RETRY_AFTER)?.duration_since(date(DATE).unwrap_or(now)).ok())
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn a_request_without_a_response_has_timed_out() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}/", listener.local_addr().expect("bound"));
        let allowed = "127.0.0.1".parse().expect("an allow list");
        let timeout = Duration::from_secs(60);
        let client = HttpClient { allowed, roots: Vec::new(), body_bytes_max: 0, timeout };
        let mut endpoint = client.endpoint(&url).await.expect("an allowed address");
        endpoint.limits.timeout = Duration::from_millis(100);
        let failure = endpoint.post(&[], Vec::new()).await.expect_err("no response");
        assert_eq!(failure.kind, PostFailureKind::TimedOut, "{}", failure.error);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let [early, late] = ["Thu, 01 Jan 1970 00:01:00 GMT", "Thu, 01 Jan 1970 00:01:30 GMT"];
        for (value, date, seconds) in [
            ("120", "", Some(120)),
            (late, "", Some(90)),
            (late, early, Some(30)),
            (early, late, None),
            ("-1", "", None),
            ("soon", "", None),
        ] {
            let headers = [(RETRY_AFTER, value), (DATE, date)];
            let headers =
                HeaderMap::from_iter(headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
            let parsed = retry_after(&headers, SystemTime::UNIX_EPOCH);
            assert_eq!(parsed, seconds.map(Duration::from_secs), "{value}");
        }
    }
}

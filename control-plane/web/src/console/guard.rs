//! Checks `Host` on every request and `Origin` on mutating ones, and adds security headers.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::{Problem, WebConsoleState};

/// The content security policy: same-origin resources only, nothing inline, and no framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
];

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

pub(super) async fn guard(State(console): State<WebConsoleState>, request: Request, next: Next) -> Response {
    let mut response = match check(&console.hosts, request.method(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Rejects DNS rebinding and cross-site request forgery.
///
/// Another site can make a browser send a request to any address, also by resolving its own name to ours, but
/// it cannot forge `Origin`, `Host` or `Sec-Fetch-Site`.
fn check(hosts: &[String], method: &Method, headers: &HeaderMap) -> Result<(), Problem> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let host = text(header::HOST).and_then(|host| host.parse::<Authority>().ok());
    let Some(host) = host.filter(|host| is_allowed_host(hosts, host.host())) else {
        let remedy = "The console does not accept this host name. Add it to `console_hosts` in the \
                      configuration of each replica, or open the console through localhost.";
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, remedy));
    };
    if matches!(*method, Method::GET | Method::HEAD) {
        return Ok(());
    }
    let origin = text(header::ORIGIN).and_then(|origin| origin.parse::<Uri>().ok());
    if origin.is_some_and(|origin| is_own_origin(hosts, &host, &origin, text(FETCH_SITE))) {
        return Ok(());
    }
    let remedy = match text(header::ORIGIN) {
        None => {
            "The request has no `Origin` header. A proxy must pass it on, and a script should use the REST API."
        }
        Some(_) => {
            "If the console is behind a proxy, add the proxy's host name and port to `console_hosts` in the \
             configuration of each replica."
        }
    };
    let text = format!("Cross-site request rejected. Nothing was changed. {remedy}");
    Err(Problem::new(StatusCode::FORBIDDEN, text))
}

/// Whether a page of the console made the request. A proxy may have replaced `Host` with the replica's address.
fn is_own_origin(hosts: &[String], host: &Authority, origin: &Uri, fetch_site: Option<&str>) -> bool {
    let (Some(scheme), Some(from)) = (origin.scheme_str(), origin.authority()) else { return false };
    let port = from.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
    let is_origin = |ours: Authority| ours.host() == from.host() && ours.port_u16().unwrap_or(443) == port;
    match fetch_site {
        // After DNS rebinding, another site is same-origin too.
        Some("same-origin") => is_allowed_host(hosts, from.host()),
        Some("same-site" | "cross-site") => false,
        // Browsers from before 2023 may not send the header.
        _ => from == host || hosts.iter().any(|ours| ours.parse().is_ok_and(is_origin)),
    }
}

fn is_allowed_host(hosts: &[String], host: &str) -> bool {
    let without_port = |ours: &String| ours.parse::<Authority>().is_ok_and(|ours| ours.host() == host);
    is_loopback(host) || hosts.iter().any(without_port)
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

/// Whether the browser reaches the console over loopback without TLS. `Origin` has the browser's own scheme,
/// even behind a proxy that terminates TLS.
pub(super) fn is_plain_loopback(headers: &HeaderMap) -> bool {
    let origin = headers.get(header::ORIGIN).and_then(|value| value.to_str().ok());
    let authority = origin.and_then(|origin| origin.strip_prefix("http://")?.parse::<Authority>().ok());
    authority.is_some_and(|authority| is_loopback(authority.host()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection_status(method: &Method, host: &str, origin: Option<&str>) -> Option<StatusCode> {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().expect("a host"));
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, origin.parse().expect("an origin"));
        }
        check(&["revoq.example:8443".to_owned()], method, &headers).err().map(|problem| problem.status)
    }

    #[test]
    fn only_loopback_and_configured_hosts_are_accepted() {
        for host in ["localhost:1", "127.0.0.1:9442", "[::1]:9442", "revoq.example", "revoq.example:8443"] {
            assert_eq!(rejection_status(&Method::GET, host, None), None, "{host}");
        }
        for host in [
            "evil.example",
            "10.0.0.1",
            "localhost.evil.example",
            "revoq.example.evil",
            "127.0.0.1.evil.example",
        ] {
            assert_eq!(
                rejection_status(&Method::GET, host, None),
                Some(StatusCode::MISDIRECTED_REQUEST),
                "{host}"
            );
        }
    }

    #[test]
    fn only_http_to_loopback_is_plain_loopback() {
        let is_plain = |origin| {
            is_plain_loopback(&HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_static(origin))]))
        };
        assert_eq!(["http://localhost:9442", "http://127.0.0.1", "http://[::1]:1"].map(is_plain), [true; 3]);
        assert_eq!(
            ["https://localhost", "http://revoq.example", "http://localhost.example"].map(is_plain),
            [false; 3]
        );
    }

    #[test]
    fn cross_origin_posts_are_rejected() {
        let post = |origin| rejection_status(&Method::POST, "localhost:9442", origin);
        assert_eq!(post(Some("https://localhost:9442")), None);
        for origin in [None, Some("null"), Some("https://evil.example"), Some("https://localhost:9443")] {
            assert_eq!(post(origin), Some(StatusCode::FORBIDDEN), "{origin:?}");
        }
    }
}

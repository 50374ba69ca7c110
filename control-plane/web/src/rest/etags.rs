//! Entity tags (RFC 9110 section 8.8.3), for conditional requests.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::Problem;

/// The number of hash bytes in an entity tag.
const TAG_HASH_BYTES: usize = 16;

/// Returns the entity tag of a body. A `revision` field is ignored, which makes the tag weak.
pub(super) fn tag(answer: &[u8]) -> String {
    let of = |bytes: &[u8]| format!("\"{}\"", hex::encode(&Sha256::digest(bytes)[..TAG_HASH_BYTES]));
    let mut value = serde_json::from_slice(answer).unwrap_or(Value::Null);
    match value.as_object_mut().and_then(|fields| fields.remove("revision")) {
        Some(_) => format!("W/{}", of(value.to_string().as_bytes())),
        None => of(answer),
    }
}

/// Whether a header lists `tag` or `*`.
pub(super) fn header_matches(headers: &HeaderMap, header: HeaderName, tag: &str) -> bool {
    let values = headers.get_all(header).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).any(|named| named == "*" || named == tag)
}

/// Adds an `ETag` to JSON responses to GET, and handles `If-None-Match`.
pub(super) async fn add(request: Request, next: Next) -> Response {
    if request.method() != Method::GET {
        return next.run(request).await;
    }
    let given = request.headers().clone();
    let response = next.run(request).await;
    let is_json =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|of| of.as_bytes() == b"application/json");
    if response.status() != StatusCode::OK || !is_json {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    // The body is already in memory.
    let Ok(answer) = to_bytes(body, usize::MAX).await else {
        return Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "cannot read the response").into_response();
    };
    let tag = tag(&answer);
    let value = HeaderValue::from_str(&tag).expect("hexadecimal digits");
    if header_matches(&given, header::IF_NONE_MATCH, &tag) {
        return (StatusCode::NOT_MODIFIED, [(header::ETAG, value)]).into_response();
    }
    parts.headers.insert(header::ETAG, value);
    Response::from_parts(parts, answer.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_depends_on_the_content_but_not_the_revision() {
        let [one, later, other] = [
            r#"{"revision":1,"items":[1]}"#,
            r#"{"revision":2,"items":[1]}"#,
            r#"{"revision":2,"items":[2]}"#,
        ]
        .map(|answer| tag(answer.as_bytes()));
        assert_eq!(one, later);
        assert_ne!(later, other);
        assert!(one.starts_with("W/\"") && tag(br#"{"key":"lease"}"#).starts_with('"'));
        let headers = HeaderMap::from_iter([(
            header::IF_NONE_MATCH,
            format!("\"x\", {one}").parse().expect("a header"),
        )]);
        assert!(
            header_matches(&headers, header::IF_NONE_MATCH, &one)
                && !header_matches(&headers, header::IF_NONE_MATCH, &other)
        );
    }
}

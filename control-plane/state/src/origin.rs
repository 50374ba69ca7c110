//! The origin of a URL (RFC 6454), which is the only destination of a stored `Authorization` header.

use revoq_credentials::Refusal;

/// The scheme, host and port of a normalized URL.
pub fn of(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(path, _)| &url[..path])
}

/// Checks that a header that was stored for the URL `old` may be sent to `new`. Otherwise, anyone who can change
/// the URL could read the header.
pub fn check_same(old: &str, new: &str) -> Result<(), Refusal> {
    if of(old) == of(new) {
        return Ok(());
    }
    Err(Refusal::precondition(
        "the stored Authorization header",
        "is not sent to another scheme, host or port",
        "give the header again together with the new URL, or remove it",
    ))
}

//! Builds page URLs.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes a path segment or query value.
pub(super) fn escaped(text: &str) -> impl std::fmt::Display + '_ {
    utf8_percent_encode(text, ESCAPED)
}

/// Returns the URL of a device's page.
pub(super) fn device(tenant: &str, name: &str) -> String {
    format!("/devices/{}/{}", escaped(tenant), escaped(name))
}

/// Returns the URL of a client's page. The identifier is not in the path, because it can be `..`.
pub(super) fn client(tenant: &str, client_id: &str) -> String {
    with("/client", &[("tenant", tenant), ("id", client_id)])
}

/// Appends a query string to `path`, omitting empty values.
pub(super) fn with(path: &str, values: &[(&str, &str)]) -> String {
    let given = values.iter().filter(|(_, value)| !value.is_empty());
    let pairs: Vec<_> = given.map(|(name, value)| format!("{name}={}", escaped(value))).collect();
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_segments_and_query_values_are_percent_encoded() {
        assert_eq!(device("default", "Pumpe 7/ä?"), "/devices/default/Pumpe%207%2F%C3%A4%3F");
        assert_eq!(with("/devices", &[("label", "a=b&c"), ("cursor", "")]), "/devices?label=a%3Db%26c");
        assert_eq!(with("/devices", &[]), "/devices");
    }
}

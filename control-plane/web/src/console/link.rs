//! Builds page URLs.

use axum::http::{HeaderMap, Uri, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use revoq_credentials::TenantName;

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes a path segment or query value.
pub(super) fn escaped(text: &str) -> impl std::fmt::Display + '_ {
    utf8_percent_encode(text, ESCAPED)
}

/// Returns the URL of a device's page.
pub(super) fn device(tenant: &str, name: &str) -> String {
    about_device("devices", tenant, name)
}

/// Returns the URL of a page about a device, such as `/labels/TENANT/NAME`.
pub(super) fn about_device(page: &str, tenant: &str, name: &str) -> String {
    // Browsers resolve dot segments, even percent-encoded ones. Parsing the name trims the space.
    let padding = if matches!(name, "." | "..") { "%20" } else { "" };
    format!("/{page}/{}/{}{padding}", escaped(tenant), escaped(name))
}

/// Returns the tenant that a page's URL names.
pub(super) fn tenant_of(uri: &Uri) -> Option<TenantName> {
    if let ["", "devices" | "dismiss" | "labels" | "password" | "register" | "token" | "values", tenant, _] =
        uri.path().split('/').collect::<Vec<_>>()[..]
    {
        return tenant.parse().ok();
    }
    form_urlencoded::parse(uri.query()?.as_bytes()).find(|(name, _)| name == "tenant")?.1.parse().ok()
}

/// Returns the URL of a client's page. The identifier is not in the path, because it can be `..`.
pub(super) fn client(tenant: &str, client_id: &str) -> String {
    with("/client", &[("tenant", tenant), ("id", client_id)])
}

/// Returns the URL of an anonymous client's diagnosis.
pub(super) fn diagnosis(tenant: &str, client_id: &str) -> String {
    with("/diagnosis", &[("tenant", tenant), ("id", client_id)])
}

/// Returns the URL that starts a trace. `by` is `device`, `client_id` or `address`.
pub(super) fn trace(tenant: &str, by: &str, target: &str) -> String {
    with("/trace", &[("tenant", tenant), ("by", by), ("target", target)])
}

/// Returns the URL of a page in a tenant.
pub(super) fn in_tenant(path: &str, tenant: &str) -> String {
    with(path, &[("tenant", tenant)])
}

/// Returns the URL of a page about a named object of a tenant, such as a bridge.
pub(super) fn named(path: &str, tenant: &str, name: &str) -> String {
    with(path, &[("tenant", tenant), ("name", name)])
}

/// Accepts only a path of the console, so that a crafted link cannot lead to another site.
pub(super) fn local_path(address: &str) -> Option<&str> {
    let rest = address.strip_prefix('/')?;
    let is_path = rest.is_empty() || rest.starts_with(|c: char| c.is_ascii_lowercase() || c == '?');
    (is_path && address.bytes().all(|byte| byte.is_ascii_graphic())).then_some(address)
}

/// Returns the referring page with its query, unless that page is a step of a change.
pub(super) fn back(headers: &HeaderMap) -> Option<String> {
    let from: Uri = headers.get(header::REFERER)?.to_str().ok()?.parse().ok()?;
    let steps = ["/change", "/selection", "/undo", "/sessions/remove", "/policy/preview", "/sign-in"];
    let is_step = steps.iter().any(|step| from.path().starts_with(step));
    local_path(from.path_and_query()?.as_str()).filter(|_| !is_step).map(str::to_owned)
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
        assert_eq!(device("default", ".."), "/devices/default/..%20");
    }

    #[test]
    fn only_console_paths_are_returned_to() {
        assert!(["/values/default/a%20b", "/", "/?tenant=acme"].map(local_path).iter().all(Option::is_some));
        assert_eq!(
            ["", "//a.example", "/\\a.example", "https://a.example", "/a\nb"].map(local_path),
            [None; 5]
        );
    }

    #[test]
    fn the_tenant_comes_from_the_path_or_the_query() {
        let tenant = |uri| tenant_of(&Uri::from_static(uri)).map_or_default(|name| name.to_string());
        assert_eq!(
            ["/devices/acme/pump", "/clients?a=b&tenant=acme", "/devices"].map(tenant),
            ["acme", "acme", ""]
        );
    }
}

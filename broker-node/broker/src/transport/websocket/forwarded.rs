//! Finds the client's address in the `Forwarded` (RFC 7239) and `X-Forwarded-For` headers of a trusted proxy.
//!
//! Each proxy appends the address of its peer, so a header is read from the right, up to the first address
//! that is not trusted. The client itself may have written everything to the left of that.

use std::net::{IpAddr, SocketAddr};

use tungstenite::http::{HeaderMap, HeaderValue};

use crate::config::TrustedProxies;
use crate::transport::canonical;

/// The two headers name different clients. One was written by the client, and nothing shows which.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConflictingHeaders;

/// Returns the client's address, with port 0 if the header has no port. `peer` is the address of the connection.
pub(crate) fn client_address(
    headers: &HeaderMap,
    peer: SocketAddr,
    trusted: &TrustedProxies,
) -> Result<SocketAddr, ConflictingHeaders> {
    let last_untrusted = |name: &str, parse: fn(&str) -> Option<SocketAddr>| {
        let lines = headers.get_all(name).iter().rev();
        let hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = peer;
        for hop in hops.map(<[u8]>::trim_ascii).filter(|hop| !hop.is_empty()) {
            match std::str::from_utf8(hop).ok().and_then(parse) {
                Some(hop) if trusted.contains(client.ip()) => client = canonical(hop),
                _ => break,
            }
        }
        headers.contains_key(name).then_some(client)
    };
    // Some proxies use `Forwarded` only for the protocol or the host.
    let has_node =
        |line: &HeaderValue| line.as_bytes().windows(4).any(|key| key.eq_ignore_ascii_case(b"for="));
    let forwarded = last_untrusted("forwarded", parse_element)
        .filter(|_| headers.get_all("forwarded").iter().any(has_node));
    match (forwarded, last_untrusted("x-forwarded-for", parse_node)) {
        (Some(one), Some(other)) if one.ip() != other.ip() => Err(ConflictingHeaders),
        (one, other) => Ok(one.or(other).unwrap_or(peer)),
    }
}

/// Parses an element of `Forwarded`, such as `for="[2001:db8::7]:4711";proto=https`.
fn parse_element(element: &str) -> Option<SocketAddr> {
    let mut pairs = element.split(';').filter_map(|pair| pair.split_once('='));
    let (_, node) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("for"))?;
    parse_node(node.trim().trim_matches('"'))
}

/// Parses an address with an optional port. Returns `None` for `unknown` and for an obfuscated name.
fn parse_node(node: &str) -> Option<SocketAddr> {
    node.parse().ok().or_else(|| {
        let host = node.split_once(":_").map_or(node, |(host, _obfuscated_port)| host);
        Some(SocketAddr::new(host.trim_matches(['[', ']']).parse::<IpAddr>().ok()?, 0))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const XFF: &str = "x-forwarded-for";

    fn client(peer: &str, lines: &[(&'static str, &str)]) -> Result<String, ConflictingHeaders> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a header value"));
        }
        let trusted = "10.0.0.0/8, fd00::1".parse().expect("networks");
        client_address(&headers, peer.parse().expect("an address"), &trusted).map(|client| client.to_string())
    }

    #[test]
    fn the_client_is_the_last_untrusted_hop() {
        for (lines, expected) in [
            (&[][..], "10.0.0.1:9"),
            (&[(XFF, "192.0.2.1")], "192.0.2.1:0"),
            (&[(XFF, "6.6.6.6, 192.0.2.1:4711,10.1.1.1")], "192.0.2.1:4711"),
            (&[(XFF, "6.6.6.6"), (XFF, "2001:db8::7, fd00::1")], "[2001:db8::7]:0"),
            (&[(XFF, "é\", ::ffff:192.0.2.1")], "192.0.2.1:0"),
            (&[(XFF, "6.6.6.6, unknown, 10.1.1.1")], "10.1.1.1:0"),
            (&[("forwarded", "for=6.6.6.6, proto=https;For=\"[2001:db8::7]:4711\"")], "[2001:db8::7]:4711"),
            (&[("forwarded", "for=\"6.6.6.6, for=\"192.0.2.1:_port\"")], "192.0.2.1:0"),
            (&[("forwarded", "for=6.6.6.6, proto=https")], "10.0.0.1:9"),
            (&[("forwarded", "proto=https"), (XFF, "192.0.2.1")], "192.0.2.1:0"),
            (&[("forwarded", "for=192.0.2.1"), (XFF, "192.0.2.1")], "192.0.2.1:0"),
        ] {
            assert_eq!(client("10.0.0.1:9", lines).as_deref(), Ok(expected), "{lines:?}");
            assert_eq!(
                client("11.0.0.1:9", lines).as_deref(),
                Ok("11.0.0.1:9"),
                "an untrusted peer: {lines:?}"
            );
        }
        assert_eq!(
            client("10.0.0.1:9", &[("forwarded", "for=6.6.6.6"), (XFF, "192.0.2.1")]),
            Err(ConflictingHeaders)
        );
    }

    proptest! {
        #[test]
        fn a_client_cannot_choose_its_address(sent in "(for=|6\\.6\\.6\\.6|10\\.0\\.0\\.2|[ -~é]){0,12}") {
            for (name, appended) in [(XFF, "192.0.2.1"), ("forwarded", "for=192.0.2.1")] {
                let found = client("10.0.0.1:9", &[(name, &format!("{sent}, {appended}"))]);
                prop_assert_eq!(found, Ok("192.0.2.1:0".to_owned()));
            }
        }
    }
}

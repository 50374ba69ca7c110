//! Reads arbitrary bytes as a PROXY header of either version.

#[path = "../../../broker-node/broker/src/transport/proxy/header.rs"]
#[expect(dead_code, reason = "only the parsers are used")]
mod header;

use std::mem::discriminant;

use super::EventPairCoverage;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let parsed = match data.split_first_chunk() {
        Some((head, body)) if data.starts_with(&header::SIGNATURE) => {
            header::body_size(head).and_then(|size| {
                let body = &body[..body.len().min(size)];
                let parsed = header::parse_binary(head, body);
                let addresses = &body[..body.len().min(header::ADDRESSES_SIZE)];
                assert_eq!(header::parse_binary(head, addresses), parsed, "extensions have no effect");
                coverage.note((head[12], head[13], addresses.len() / 12));
                parsed
            })
        }
        _ => {
            coverage.note(data.split(|byte| *byte == b' ').count());
            header::parse_text(data)
        }
    };
    if let Ok(Some(client)) = parsed {
        let family = if client.is_ipv4() { 4 } else { 6 };
        let line = format!("PROXY TCP{family} {} ::1 {} 1\r\n", client.ip(), client.port());
        assert_eq!(header::parse_text(line.as_bytes()), parsed, "both versions name the same clients");
    }
    coverage.note(
        parsed.map(|client| client.map(|client| client.is_ipv4())).map_err(|error| discriminant(&error)),
    );
    coverage
}

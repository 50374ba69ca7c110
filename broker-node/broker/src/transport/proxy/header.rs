//! Parses a PROXY header that has been read.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The start of a version 2 header.
pub(super) const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The size of the fixed part of a version 2 header: signature, version and command, family, and length.
pub(super) const HEADER_SIZE: usize = 16;
/// The start of a version 1 header. The shortest such header is longer than the version 2 signature.
pub(super) const PREFIX: &[u8] = b"PROXY ";
/// The maximum size of a version 1 header in bytes (section 2.1).
pub(super) const LINE_MAX: usize = 107;
/// The size of the longest addresses and ports in a version 2 header. Extensions follow, and are skipped.
pub(super) const ADDRESSES_SIZE: usize = 36;

/// An error reading the header, which closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProxyHeaderError {
    #[error("the peer disconnected before the PROXY header was complete")]
    Disconnected,
    #[error("the listener requires a PROXY header, but the peer sent none")]
    Missing,
    #[error("the PROXY header is malformed or too long")]
    Malformed,
}

/// Parses a version 1 header: one line of fields separated by single spaces (section 2.1).
pub(super) fn parse_text(line: &[u8]) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    let line = line
        .strip_prefix(PREFIX)
        .and_then(|line| line.strip_suffix(b"\r\n"))
        .ok_or(ProxyHeaderError::Malformed)?;
    let line = std::str::from_utf8(line).map_err(|_| ProxyHeaderError::Malformed)?;
    let parts: Vec<&str> = line.split(' ').collect();
    match parts[..] {
        // The rest of the line must be ignored.
        ["UNKNOWN", ..] => Ok(None),
        // The destination is not used. nginx writes the family of the source, even if the two differ.
        ["TCP4", from, _, from_port, to_port] => text_address::<Ipv4Addr>(from, from_port, to_port),
        ["TCP6", from, _, from_port, to_port] => text_address::<Ipv6Addr>(from, from_port, to_port),
        _ => Err(ProxyHeaderError::Malformed),
    }
}

fn text_address<A: std::str::FromStr + Into<IpAddr>>(
    from: &str,
    from_port: &str,
    to_port: &str,
) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    let from = from.parse::<A>().map_err(|_| ProxyHeaderError::Malformed)?;
    let port = |text: &str| {
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u16>().ok().filter(|_| is_number).ok_or(ProxyHeaderError::Malformed)
    };

    let from_port = port(from_port)?;
    let _ = port(to_port)?;
    Ok(Some(SocketAddr::new(from.into(), from_port)))
}

/// Returns the size of the variable part of a version 2 header (section 2.2).
pub(super) fn body_size(head: &[u8; HEADER_SIZE]) -> Result<usize, ProxyHeaderError> {
    let size = usize::from(u16::from_be_bytes([head[14], head[15]]));
    // Require version 2 and a known command.
    if head[12] & 0xfe != 0x20 { Err(ProxyHeaderError::Malformed) } else { Ok(size) }
}

pub(super) fn parse_binary(
    head: &[u8; HEADER_SIZE],
    body: &[u8],
) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    const LOCAL: u8 = 0x20;
    if head[12] == LOCAL {
        return Ok(None);
    }
    match head[13] {
        // AF_UNSPEC, AF_UNIX.
        0x00 | 0x31 | 0x32 => Ok(None),
        // Addresses, then ports, each with the client's first.
        0x11 => {
            let Some(([a, b, c, d, _, _, _, _, high, low, _, _], _)) = body.split_first_chunk::<12>() else {
                return Err(ProxyHeaderError::Malformed);
            };
            let port = u16::from_be_bytes([*high, *low]);
            Ok(Some(SocketAddr::from(([*a, *b, *c, *d], port))))
        }
        0x21 => {
            let (addresses, _) =
                body.split_first_chunk::<ADDRESSES_SIZE>().ok_or(ProxyHeaderError::Malformed)?;
            let (client, rest) = addresses.split_first_chunk::<16>().ok_or(ProxyHeaderError::Malformed)?;
            let port = u16::from_be_bytes([rest[16], rest[17]]);
            Ok(Some(SocketAddr::from((*client, port))))
        }
        // MQTT only runs over stream sockets.
        _ => Err(ProxyHeaderError::Malformed),
    }
}

//! The PROXY protocol, versions 1 and 2 (haproxy.org, `doc/proxy-protocol.txt`), which identifies the client
//! behind a load balancer. A listener that expects the header rejects connections without it. Nothing beyond
//! the header is consumed.
//!
//! The crates `ppp` 2.3 and `proxy-header` 0.1 are not used because both parse the two addresses of a version 1
//! header as the same family. They reject `PROXY TCP6 ::1 127.0.0.1 …`, which nginx can send.

#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::io::{AsyncReadExt, copy, sink};
use tokio::net::TcpStream;

/// The start of a version 2 header.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The size of the fixed part of a version 2 header: signature, version and command, family, and length.
const HEADER_SIZE: usize = 16;
/// The start of a version 1 header. The shortest such header is longer than the version 2 signature.
const PREFIX: &[u8] = b"PROXY ";
/// The maximum size of a version 1 header in bytes (section 2.1).
const LINE_MAX: usize = 107;
/// The size of the longest addresses and ports in a version 2 header. Extensions follow, and are skipped.
const ADDRESSES_SIZE: usize = 36;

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

impl From<std::io::Error> for ProxyHeaderError {
    fn from(_: std::io::Error) -> ProxyHeaderError {
        ProxyHeaderError::Disconnected
    }
}

/// Returns whether these bytes start with a header of either version.
pub(super) fn is_header(bytes: &[u8]) -> bool {
    bytes.starts_with(PREFIX) || bytes.starts_with(&SIGNATURE)
}

/// Reads a header and returns the client's address. Returns `None` if the load balancer does not know it, or
/// connects on its own behalf, as for a health check. The caller sets the timeout.
pub(crate) async fn read(socket: &mut TcpStream) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    let mut head = [0; HEADER_SIZE];
    // Check the first byte, so that a peer that waits for our response or uses another protocol fails before
    // the timeout.
    if socket.peek(&mut head[..1]).await? == 0 {
        return Err(ProxyHeaderError::Disconnected);
    }
    if ![PREFIX[0], SIGNATURE[0]].contains(&head[0]) {
        return Err(ProxyHeaderError::Missing);
    }
    let (signature, rest) = head.split_at_mut(SIGNATURE.len());
    socket.read_exact(signature).await?;
    if signature == SIGNATURE {
        socket.read_exact(rest).await?;
        let size = body_size(&head)?;
        let mut body = vec![0; size.min(ADDRESSES_SIZE)];
        socket.read_exact(&mut body).await?;
        let extensions = (size - body.len()) as u64;
        if extensions > 0 && copy(&mut socket.take(extensions), &mut sink()).await? < extensions {
            return Err(ProxyHeaderError::Disconnected);
        }
        return parse_binary(&head, &body);
    }
    if !signature.starts_with(PREFIX) {
        return Err(ProxyHeaderError::Missing);
    }
    let mut line = signature.to_vec();
    while !line.ends_with(b"\n") {
        let mut next = [0; LINE_MAX];
        let room = LINE_MAX - line.len();
        if room == 0 {
            return Err(ProxyHeaderError::Malformed);
        }
        let seen = socket.peek(&mut next[..room]).await?;
        if seen == 0 {
            return Err(ProxyHeaderError::Disconnected);
        }
        let end = next[..seen].iter().position(|byte| *byte == b'\n').map_or(seen, |at| at + 1);
        socket.read_exact(&mut next[..end]).await?;
        line.extend_from_slice(&next[..end]);
    }
    parse_text(&line)
}

/// Parses a version 1 header: one line of fields separated by single spaces (section 2.1).
fn parse_text(line: &[u8]) -> Result<Option<SocketAddr>, ProxyHeaderError> {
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

    let (from_port, _) = (port(from_port)?, port(to_port)?);
    Ok(Some(SocketAddr::new(from.into(), from_port)))
}

/// Returns the size of the variable part of a version 2 header (section 2.2).
fn body_size(head: &[u8; HEADER_SIZE]) -> Result<usize, ProxyHeaderError> {
    let size = usize::from(u16::from_be_bytes([head[14], head[15]]));
    // Require version 2 and a known command.
    if head[12] & 0xfe != 0x20 { Err(ProxyHeaderError::Malformed) } else { Ok(size) }
}

fn parse_binary(head: &[u8; HEADER_SIZE], body: &[u8]) -> Result<Option<SocketAddr>, ProxyHeaderError> {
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

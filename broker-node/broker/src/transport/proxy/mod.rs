//! The PROXY protocol, versions 1 and 2 (haproxy.org, `doc/proxy-protocol.txt`), which identifies the client
//! behind a load balancer. A listener that expects the header rejects connections without it. Nothing beyond
//! the header is consumed.
//!
//! The crates `ppp` 2.3 and `proxy-header` 0.1 are not used because both parse the two addresses of a version 1
//! header as the same family. They reject `PROXY TCP6 ::1 127.0.0.1 …`, which nginx can send.

mod header;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, copy, sink};
use tokio::net::TcpStream;

pub(crate) use header::ProxyHeaderError;
use header::{ADDRESSES_SIZE, HEADER_SIZE, LINE_MAX, PREFIX, SIGNATURE, body_size, parse_binary, parse_text};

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

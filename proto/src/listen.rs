//! Helpers for listening sockets.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd as _;

use tokio::net::TcpListener;

/// Returns the default listen address for `port` on all interfaces: dual-stack `[::]` if it is available,
/// otherwise `0.0.0.0`.
#[must_use]
pub fn everywhere(port: u16) -> SocketAddr {
    // An IPv4-mapped address can be bound only if IPv6 sockets are dual-stack (RFC 3493 section 5.3).
    let takes_both = UdpSocket::bind((Ipv4Addr::UNSPECIFIED.to_ipv6_mapped(), 0)).is_ok();
    if takes_both { (Ipv6Addr::UNSPECIFIED, port).into() } else { (Ipv4Addr::UNSPECIFIED, port).into() }
}

/// Returns the address to bind for `address`, replacing `[::]` with `0.0.0.0` if the host has no IPv6.
#[must_use]
pub fn present(address: SocketAddr) -> SocketAddr {
    let every = address.ip() == Ipv6Addr::UNSPECIFIED;
    if every && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}

/// Duplicates a listener, so that a temporary server can use it until the real server is ready.
///
/// # Errors
/// Fails if there are too many open files.
pub fn again(listener: &TcpListener) -> std::io::Result<TcpListener> {
    TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_default_address_accepts_ipv4_and_ipv6() {
        let listener = TcpListener::bind(everywhere(0)).expect("a free port");
        let port = listener.local_addr().expect("a bound socket").port();
        TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("an IPv4 connection");
        if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            TcpStream::connect((Ipv6Addr::LOCALHOST, port)).expect("an IPv6 connection");
        }
    }
}

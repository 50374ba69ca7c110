//! Listening sockets. All are bound first, so that a port conflict is reported immediately, but they only
//! listen once the node is ready. Until then, clients are refused immediately and try the next node.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use revoq_proto::listen::present;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use crate::config::{Config, Listener, ListenerKind};
use crate::error::Error;

/// The listen backlog. The kernel caps it at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
/// The send and receive buffer size of a UDP socket, in bytes.
const UDP_BUFFER: usize = 4 * 1024 * 1024;

/// The node's bound sockets. The MQTT sockets do not accept clients yet.
pub(crate) struct ListenerSockets {
    pub(crate) mqtt: Vec<(Listener, BoundSocket)>,
    pub(crate) http: Option<TcpListener>,
    pub(crate) est: Option<Socket>,
    /// The listener for other broker nodes.
    pub(crate) mesh: Option<TcpListener>,
}

/// A bound socket.
pub(crate) enum BoundSocket {
    Tcp(Socket),
    Udp(UdpSocket),
}

impl ListenerSockets {
    /// Binds all configured sockets. Must be called within a tokio runtime.
    pub(crate) fn bind(config: &Config) -> Result<ListenerSockets, Error> {
        let listeners = config.all_listeners();
        let bind_one = |listener: Listener| {
            let is_udp = listener.kind == ListenerKind::Quic;
            let others = listeners.iter().filter(|other| (other.kind == ListenerKind::Quic) == is_udp);
            let addresses = others.map(|other| other.address);
            let what = listener.kind.description();
            let address = listener.address;
            let socket = if is_udp {
                BoundSocket::Udp(bind_udp(what, address, is_shared(address, addresses))?)
            } else {
                let only_v6 = is_shared(address, addresses.chain(config.http_listen));
                let socket = bind_tcp(address, only_v6);
                BoundSocket::Tcp(socket.map_err(|source| Error::Listen { what, address, source })?)
            };
            Ok((listener, socket))
        };
        let bind_http = |address| {
            let others = listeners.iter().filter(|other| other.kind != ListenerKind::Quic);
            let is_shared = is_shared(address, others.map(|other| other.address));
            bind("health and metrics", address, is_shared)
        };
        let bind_est = |address| {
            bind_tcp(address, false).map_err(|source| Error::Listen { what: "EST", address, source })
        };
        Ok(ListenerSockets {
            est: config.est_listen.map(bind_est).transpose()?,
            mqtt: listeners.iter().cloned().map(bind_one).collect::<Result<_, Error>>()?,
            http: config.http_listen.map(bind_http).transpose()?,
            mesh: config.mesh_listen.map(|address| bind("other broker nodes", address, false)).transpose()?,
        })
    }

    /// Finds two listeners whose addresses conflict, without binding them.
    pub(crate) fn check(config: &Config) -> Result<(), Error> {
        let others = [
            ("EST", config.est_listen),
            ("health and metrics", config.http_listen),
            ("other broker nodes", config.mesh_listen),
        ];
        let mqtt = config.all_listeners().into_iter();
        let all: Vec<_> = mqtt
            .map(|one| (one.kind.description(), one.address, one.kind == ListenerKind::Quic))
            .chain(others.into_iter().filter_map(|(what, address)| Some((what, address?, false))))
            .collect();
        for (position, &(what, address, is_udp)) in all.iter().enumerate() {
            let mut earlier = all[..position].iter().filter(|other| other.2 == is_udp);
            if let Some((other, ..)) = earlier.find(|other| overlap(address, other.1)) {
                let source =
                    io::Error::new(io::ErrorKind::AddrInUse, format!("the port is also set for {other}"));
                return Err(Error::Listen { what, address, source });
            }
        }
        Ok(())
    }

    /// Returns the bound addresses, with the ephemeral port in place of port 0.
    pub(crate) fn addresses(&self) -> Vec<(ListenerKind, SocketAddr)> {
        self.bound().map(|(listener, address)| (listener.kind, address)).collect()
    }

    /// Returns each MQTT listener with the address that it is bound to.
    pub(crate) fn bound(&self) -> impl Iterator<Item = (&Listener, SocketAddr)> {
        let address = |socket: &BoundSocket| match socket {
            BoundSocket::Tcp(socket) => socket.local_addr().ok()?.as_socket(),
            BoundSocket::Udp(socket) => socket.local_addr().ok(),
        };
        self.mqtt.iter().filter_map(move |(listener, socket)| Some((listener, address(socket)?)))
    }
}

/// Returns whether two addresses of one family cannot both be bound.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let is_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() != 0
        && (one == other || (is_wildcard && one.port() == other.port() && one.is_ipv4() == other.is_ipv4()))
}

/// Returns whether an IPv4 socket uses the same port as this IPv6 address. If so, each serves its own address
/// family. Otherwise `[::]` serves both, as is the default on Linux.
fn is_shared(address: SocketAddr, mut taken: impl Iterator<Item = SocketAddr>) -> bool {
    let port = address.port();
    address.is_ipv6() && port != 0 && taken.any(|other| other.is_ipv4() && other.port() == port)
}

/// Binds a TCP socket and listens on it. Must be called within a tokio runtime.
pub(crate) fn bind(what: &'static str, address: SocketAddr, only_v6: bool) -> Result<TcpListener, Error> {
    let listening = bind_tcp(address, only_v6).and_then(|socket| listen(&socket));
    listening.map_err(|source| Error::Listen { what, address, source })
}

/// Binds a TCP socket without listening, so that connections are refused.
fn bind_tcp(address: SocketAddr, only_v6: bool) -> io::Result<Socket> {
    let address = present(address);
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // Small packets must not wait for earlier ones to be acknowledged. Accepted sockets inherit this option.
    socket.set_tcp_nodelay(true)?;
    if only_v6 {
        socket.set_only_v6(true)?;
    }
    let address = address.into();
    match socket.bind(&address) {
        // The port may be in use merely because connections of an earlier process remain. `SO_REUSEADDR` is
        // only a fallback, because two nodes that both set it could bind the same port until they listen.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            socket.set_reuse_address(true)?;
            socket.bind(&address)?;
        }
        bound => bound?,
    }
    Ok(socket)
}

/// Starts listening on a bound socket. Must be called within a tokio runtime.
pub(super) fn listen(socket: &Socket) -> io::Result<TcpListener> {
    // Accepted sockets inherit this option, so they do not stop the next process from binding the port.
    socket.set_reuse_address(true)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.try_clone()?.into())
}

/// Binds a UDP socket.
pub(crate) fn bind_udp(what: &'static str, address: SocketAddr, only_v6: bool) -> Result<UdpSocket, Error> {
    let bind = || -> io::Result<UdpSocket> {
        let address = present(address);
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_nonblocking(true)?;
        if only_v6 {
            socket.set_only_v6(true)?;
        }
        // All connections share these buffers. The kernel caps the receive buffer at `net.core.rmem_max`.
        socket.set_recv_buffer_size(UDP_BUFFER)?;
        socket.set_send_buffer_size(UDP_BUFFER)?;
        socket.bind(&address.into())?;
        Ok(socket.into())
    };
    bind().map_err(|source| Error::Listen { what, address, source })
}

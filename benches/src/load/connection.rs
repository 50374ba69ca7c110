//! A TCP or TLS connection that is blocking during setup and non-blocking afterwards.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{
    Connect, Packet, PacketId, PacketType, QoS, Subscribe, SubscribeOptions, Subscription, Version,
};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, RootCertStore};
use socket2::{Domain, Protocol, Socket, Type};

use super::wire::{ParsedPacket, frame, put};
use super::{ClientTlsCredentials, ServerTarget};

/// The read timeout of the socket while it is blocking.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than any run, so that no PINGREQ is needed. Some servers reject a keep-alive of 0.
const KEEPALIVE_S: u16 = 60_000;
/// A complete DISCONNECT packet.
const DISCONNECT: [u8; 2] = [(PacketType::Disconnect as u8) << 4, 0];
const SETUP_BUFFER_BYTES: usize = 8 * 1024;
/// Connections per source address, well below the number of ephemeral ports.
const PER_ADDRESS: usize = 4_000;
/// The number of clients that connect at once while a job is set up.
pub(crate) const CONNECTS_IN_FLIGHT: usize = 32;

/// A connection to a server.
pub(super) struct LoadConnection {
    socket: TcpStream,
    tls: Option<Box<ClientConnection>>,
    /// Bytes that were read but not yet consumed.
    input: Vec<u8>,
    /// Plaintext to write, starting at `written`.
    output: Vec<u8>,
    written: usize,
}

impl LoadConnection {
    /// Connects, from `source` if given, and waits for a successful CONNACK.
    pub(super) fn open(
        target: &ServerTarget,
        tls: Option<&Arc<ClientConfig>>,
        source: Option<IpAddr>,
        client_id: &str,
    ) -> Result<LoadConnection> {
        let socket = Socket::new(Domain::for_address(target.address), Type::STREAM, Some(Protocol::TCP))?;
        if let Some(source) = source {
            socket
                .bind(&SocketAddr::new(source, 0).into())
                .with_context(|| format!("binding to {source}"))?;
        }
        socket
            .connect(&target.address.into())
            .with_context(|| format!("connecting to {}", target.address))?;
        let socket = TcpStream::from(socket);
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        let tls = match tls {
            None => None,
            Some(config) => {
                let name = ServerName::try_from("localhost").expect("a valid server name");
                let mut tls = ClientConnection::new(config.clone(), name)?;
                tls.set_buffer_limit(None);
                tls.complete_io(&mut &socket).context("TLS handshake")?;
                Some(Box::new(tls))
            }
        };
        let mut link = LoadConnection { socket, tls, input: Vec::new(), output: Vec::new(), written: 0 };
        let mut connect =
            Connect { keepalive_s: KEEPALIVE_S, ..Connect::new(Version::V311, client_id.parse()?) };
        connect.clean_start = !target.is_kept;
        if let Some((username, password)) = target.login.as_deref() {
            (connect.username, connect.password) = (Some(username.parse()?), Some(password.clone().into()));
        }
        let answer = link.request(&Packet::Connect(Box::new(connect)), PacketType::ConnAck)?;
        ensure!(
            answer.get(3) == Some(&0),
            "the connection of {client_id} was rejected: CONNACK {answer:02x?}"
        );
        Ok(link)
    }

    /// Returns `true` if the TLS session was resumed.
    pub(super) fn is_resumed(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.handshake_kind() == Some(HandshakeKind::Resumed))
    }

    /// Subscribes and waits for a successful SUBACK.
    pub(super) fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<()> {
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        let subscribe = Subscribe {
            packet_id: PacketId::FIRST,
            subscription_id: None,
            user_properties: Default::default(),
            subscriptions: vec![Subscription { filter: filter.parse()?, options }],
        };
        let answer = self.request(&Packet::Subscribe(subscribe), PacketType::SubAck)?;
        ensure!(answer.last() == Some(&(qos as u8)), "subscribing to {filter} failed: SUBACK {answer:02x?}");
        Ok(())
    }

    /// Sends DISCONNECT, `close_notify` and FIN. Errors are ignored, because the server may close first.
    pub(super) fn close(mut self) {
        self.output.extend_from_slice(&DISCONNECT);
        let flushed = self.flush();
        if let (Ok(_), Some(tls)) = (flushed, &mut self.tls) {
            tls.send_close_notify();
            let _ = self.flush();
        }
    }

    fn request(&mut self, packet: &Packet, expected: PacketType) -> Result<Vec<u8>> {
        put(packet, &mut self.output)?;
        self.flush()?;
        let mut scratch = [0; SETUP_BUFFER_BYTES];
        loop {
            if let Some((frame, size)) = frame(&self.input)? {
                ensure!(frame == ParsedPacket::Other(expected), "expected {expected:?}, got {frame:?}");
                return Ok(self.input.drain(..size).collect());
            }
            ensure!(self.read_once(&mut scratch)? > 0, "no {expected:?} within {READ_TIMEOUT:?}");
        }
    }

    /// Switches the socket to non-blocking mode.
    pub(super) fn set_nonblocking(&self) -> io::Result<()> {
        self.socket.set_nonblocking(true)
    }

    /// Returns the buffer of packets for [`LoadConnection::flush`] to write.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Returns `true` if output is pending.
    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Writes pending output. Returns `true` if all of it was written.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        if let Some(tls) = &mut self.tls {
            tls.writer().write_all(&self.output)?;
            self.output.clear();
            while tls.wants_write() {
                match tls.write_tls(&mut &self.socket) {
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                    Err(error) => return Err(error),
                }
            }
            return Ok(true);
        }
        while self.written < self.output.len() {
            match (&self.socket).write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.output.clear();
        self.written = 0;
        Ok(true)
    }

    /// Reads all available input.
    pub(super) fn read(&mut self, scratch: &mut [u8]) -> Result<()> {
        while self.read_once(scratch)? == scratch.len() {}
        Ok(())
    }

    /// Returns the number of bytes read, which is 0 after a timeout or if a non-blocking socket has none.
    pub(super) fn read_once(&mut self, scratch: &mut [u8]) -> Result<usize> {
        let count = match (&self.socket).read(scratch) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(0),
            Err(error) => return Err(error).context("reading"),
        };
        let Some(tls) = &mut self.tls else {
            self.input.extend_from_slice(&scratch[..count]);
            return Ok(count);
        };
        let mut records = &scratch[..count];
        while !records.is_empty() {
            tls.read_tls(&mut records)?;
            let state = tls.process_new_packets()?;
            let (start, plain) = (self.input.len(), state.plaintext_bytes_to_read());
            self.input.resize(start + plain, 0);
            tls.reader().read_exact(&mut self.input[start..])?;
            ensure!(!state.peer_has_closed(), "the server closed the TLS session");
        }
        Ok(count)
    }

    /// Takes the input buffer.
    pub(super) fn take_input(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.input)
    }

    /// Restores the input buffer, without its first `taken` bytes.
    pub(super) fn put_back(&mut self, mut input: Vec<u8>, taken: usize) {
        input.drain(..taken);
        self.input = input;
    }
}

impl AsFd for LoadConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Returns the source address of connection `n`, for jobs that need more ports than one address has.
pub(super) fn loopback_source(n: usize) -> Result<IpAddr> {
    let host = u8::try_from(2 + n / PER_ADDRESS).context("too many connections")?;
    Ok(IpAddr::V4(Ipv4Addr::new(127, 0, 0, host)))
}

/// Connects `count` clients to `targets` in turn, and returns them in order. `prepare` receives each client's
/// index and its new connection.
pub(super) fn open_spread(
    targets: &[ServerTarget],
    name: &str,
    count: usize,
    prepare: impl Fn(usize, &mut LoadConnection) -> Result<()> + Sync,
) -> Result<Vec<LoadConnection>> {
    let configs = targets.iter().map(|target| target.tls.as_ref().map(|own| tls(own, false)).transpose());
    let configs = configs.collect::<Result<Vec<_>>>()?;
    let threads = CONNECTS_IN_FLIGHT.min(count);
    let groups = open_in_parallel(threads, count, |_, n| {
        let (server, client_id) = (n % targets.len(), format!("{name}-{n}"));
        LoadConnection::open(&targets[server], configs[server].as_ref(), None, &client_id)
            .and_then(|mut link| prepare(n, &mut link).map(|()| link))
            .context(client_id)
    })?;
    let mut groups: Vec<_> = groups.into_iter().map(Vec::into_iter).collect();
    Ok((0..count).filter_map(|n| groups[n % threads].next()).collect())
}

/// Opens `count` connections on `threads` threads and returns them grouped by thread. `open` receives the
/// thread index and the connection index.
pub(super) fn open_in_parallel(
    threads: usize,
    count: usize,
    open: impl Fn(usize, usize) -> Result<LoadConnection> + Sync,
) -> Result<Vec<Vec<LoadConnection>>> {
    let open = &open;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads)
            .map(|thread| {
                let mine = (thread..count).step_by(threads);
                scope.spawn(move || mine.map(|n| open(thread, n)).collect::<Result<Vec<_>>>())
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().expect("the thread does not panic")).collect()
    })
}

/// Configures TLS 1.3 with X25519, which all servers support.
pub(crate) fn tls(credentials: &ClientTlsCredentials, resume: bool) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(credentials.root.clone()))?;
    let chain = credentials.leaf.chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(credentials.leaf.key.clone()));
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups = vec![aws_lc_rs::kx_group::X25519];
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    if !resume {
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

//! Runs clients without an async runtime. A socket is blocking until the event loop takes it over.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::FutureExt as _;
use revoq_mqtt::{Connect, PacketType, Version};
use rustls::ClientConfig;
use socket2::{Domain, Protocol, Type};

use super::ServerTarget;
use crate::client::tls::to_localhost;
use crate::client::{BufferedStream, MqttClient, QuicStream, Socket, Waiting};

/// The read timeout of the socket while it is blocking.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than any run, so that no PINGREQ is needed. Some servers reject a keep-alive of 0.
const KEEPALIVE_S: u16 = 60_000;
/// A complete DISCONNECT packet.
const DISCONNECT: [u8; 2] = [(PacketType::Disconnect as u8) << 4, 0];
/// Connections per source address, well below the number of ephemeral ports.
const PER_ADDRESS: usize = 4_000;
/// The number of clients that connect at once while a job is set up.
pub(crate) const CONNECTS_IN_FLIGHT: usize = 32;

/// Completes an operation on a blocking socket, which is pending only after a timeout.
pub(super) fn blocking<T, E: Into<anyhow::Error>>(
    operation: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    let result = operation.now_or_never().with_context(|| format!("no response within {READ_TIMEOUT:?}"))?;
    result.map_err(Into::into)
}

/// Connects, from `source` if given, and waits for a successful CONNACK.
pub(super) fn connect(
    target: &ServerTarget,
    tls: Option<&Arc<ClientConfig>>,
    source: Option<IpAddr>,
    client_id: &str,
) -> Result<MqttClient> {
    let stream = match tls {
        Some(tls) if target.is_quic => {
            let source = source.unwrap_or(Ipv4Addr::LOCALHOST.into());
            let stream = QuicStream::connect(source, target.address, tls, Waiting::Block(READ_TIMEOUT))?;
            blocking(BufferedStream::open(Socket::Quic(stream), None))?
        }
        _ => connect_tcp(target.address, tls, source)?,
    };
    let version = if target.is_v5 { Version::V5 } else { Version::V311 };
    let mut connect = Connect { keepalive_s: KEEPALIVE_S, ..Connect::new(version, client_id.parse()?) };
    connect.clean_start = !target.is_kept;
    connect.properties.session_expiry_s = (target.is_v5 && target.is_kept).then_some(u32::MAX);
    if let Some((username, password)) = target.login.as_deref() {
        connect.username = Some(username.parse()?);
        connect.password = Some(password.clone().into());
    }
    Ok(blocking(MqttClient::over(stream, connect))?.0)
}

fn connect_tcp(
    address: SocketAddr,
    tls: Option<&Arc<ClientConfig>>,
    source: Option<IpAddr>,
) -> Result<BufferedStream> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if let Some(source) = source {
        socket.bind(&SocketAddr::new(source, 0).into()).with_context(|| format!("binding to {source}"))?;
    }
    socket.connect(&address.into()).with_context(|| format!("connecting to {}", address))?;
    let socket = TcpStream::from(socket);
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let tls = tls.cloned().map(to_localhost).transpose()?;
    blocking(BufferedStream::open(Socket::Plain(socket), tls)).context("TLS handshake")
}

/// Sends DISCONNECT, `close_notify` and FIN. Errors are ignored, because the server may close first.
pub(super) fn disconnect(client: MqttClient) {
    let mut stream = client.stream;
    stream.output.extend_from_slice(&DISCONNECT);
    if let (Ok(()), Some(tls)) = (blocking(stream.flush()), &mut stream.tls) {
        tls.send_close_notify();
        let _ = blocking(stream.flush());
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
    in_flight: usize,
    prepare: impl Fn(usize, &mut MqttClient) -> Result<()> + Sync,
) -> Result<Vec<MqttClient>> {
    let configs = targets.iter().map(|target| target.tls.as_ref().map(|own| own.config(false)).transpose());
    let configs = configs.collect::<Result<Vec<_>>>()?;
    let threads = in_flight.min(count);
    let groups = open_in_parallel(threads, count, |_, n| {
        let server = n % targets.len();
        let client_id = format!("{name}-{n}");
        connect(&targets[server], configs[server].as_ref(), None, &client_id)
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
    open: impl Fn(usize, usize) -> Result<MqttClient> + Sync,
) -> Result<Vec<Vec<MqttClient>>> {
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

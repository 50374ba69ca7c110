//! Channels to the control plane, with mutual TLS and failover between replicas.
mod attempts;
mod dialer;
mod failover;
mod frames;
mod identity;
mod persistence;
mod replica;
mod rotation;

use std::time::Duration;

use tonic::transport::Endpoint;

#[doc(hidden)]
pub use dialer::ReplicaDialer;
pub use failover::ControlChannel;
pub use frames::with_small_frames;
pub use identity::{Identity, Tls};
pub use persistence::{Persistence, is_unsent};

use crate::Error;

/// HTTP/2 flow-control windows, large enough that a snapshot does not wait for a window update every 64 KiB.
const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;

/// The HTTP/2 `SETTINGS_MAX_FRAME_SIZE` of connections that carry only traffic of the message log. A replica
/// recognizes them by this value, and serves them on the message log's threads.
pub const MESSAGE_LOG_FRAME_SIZE: u32 = 256 * 1024;

/// Connection timeouts. They release the connection to a dead replica, which [`ControlChannel`] has bypassed long before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The timeout for the TCP connection, and again for the TLS handshake. It excludes the name lookup.
    pub connect_timeout: Duration,
    /// How long a connection may be idle before it is pinged.
    pub keep_alive_interval: Duration,
    /// How long to wait for the response to a ping before closing the connection.
    pub keep_alive_timeout: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            connect_timeout: Duration::from_secs(2),
            keep_alive_interval: Duration::from_secs(2),
            keep_alive_timeout: Duration::from_secs(2),
        }
    }
}

/// Configures an endpoint for one replica: TLS with [`crate::SERVER_NAME`], `TCP_NODELAY`, keep-alive and
/// flow-control windows. Calling `connect_lazy` on it requires a tokio runtime.
///
/// # Errors
/// [`Error::Address`], [`Error::Pem`] or [`Error::Tls`].
pub fn endpoint(address: &str, tls: &Tls, options: Options) -> Result<Endpoint, Error> {
    Ok(endpoint_without_tcp(address, tls, options)?
        .connect_timeout(options.connect_timeout)
        .tcp_nodelay(true)
        .tcp_keepalive(Some(options.keep_alive_interval)))
}

/// Sets no connect timeout, which tonic would apply to the whole of a custom connector, including its lookup.
fn endpoint_without_tcp(address: &str, tls: &Tls, options: Options) -> Result<Endpoint, Error> {
    check_address(address)?;
    let wrong = |_| Error::Address { value: address.to_owned() };
    Endpoint::from_shared(format!("https://{address}"))
        .map_err(wrong)?
        .http2_keep_alive_interval(options.keep_alive_interval)
        .keep_alive_timeout(ping_timeout(options.keep_alive_timeout))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .tls_config(tls.config(options.connect_timeout)?)
        .map_err(Error::Tls)
}

/// Returns the timeout of HTTP/2 pings. In a debug build, a test can make it an hour with `TEST_REVOQ_NO_PING_TIMEOUT`, to
/// show that nothing depends on it.
#[doc(hidden)]
#[must_use]
pub fn ping_timeout(configured: Duration) -> Duration {
    let is_extended = cfg!(debug_assertions) && std::env::var_os("TEST_REVOQ_NO_PING_TIMEOUT").is_some();
    if is_extended { Duration::from_secs(3_600) } else { configured }
}

/// Checks that `address` is `host:port`. An IPv6 address must be in brackets.
///
/// # Errors
/// [`Error::Address`] if it is not.
pub fn check_address(address: &str) -> Result<(), Error> {
    let is_valid = address.parse::<http::uri::Authority>().is_ok_and(|authority| {
        !matches!(authority.host(), "" | "[]")
            && authority.port_u16().is_some_and(|port| port != 0)
            && !address.contains('@')
    });
    is_valid.then_some(()).ok_or_else(|| Error::Address { value: address.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for good in ["10.0.0.1:9440", "[::1]:9440", "replica-0.revoq.svc:1"] {
            check_address(good).expect(good);
        }
        for bad in
            ["", "10.0.0.1", ":9440", "::1:9440", "a:0", "a:65536", "https://a:1", "a b:1", "[]:1", "a:"]
        {
            let error = check_address(bad).expect_err(bad).to_string();
            assert!(error.contains(&format!("{bad:?}")), "{error}");
        }
    }
}

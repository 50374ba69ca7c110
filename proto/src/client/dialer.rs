//! Channels that connect through [`crate::net`].
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle};
use tokio::net::TcpStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint, Uri};

use super::{Options, Tls, endpoint_without_tcp};
use crate::{Error, net};

/// Creates channels to one replica. Unlike those of [`endpoint`](super::endpoint), they do not wait for a slow
/// name server at each reconnection, or for an address that is silent.
#[derive(Clone)]
pub struct ReplicaDialer {
    endpoint: Endpoint,
    connector: TcpConnector,
}

impl ReplicaDialer {
    /// Configures the channels, without connecting.
    ///
    /// # Errors
    /// Those of [`endpoint`](super::endpoint).
    pub fn new(address: &str, tls: &Tls, options: Options) -> Result<ReplicaDialer, Error> {
        let connector = TcpConnector { address: address.into(), options };
        Ok(ReplicaDialer { endpoint: endpoint_without_tcp(address, tls, options)?, connector })
    }

    /// Changes the HTTP/2 settings.
    #[must_use]
    pub fn with(self, configure: impl FnOnce(Endpoint) -> Endpoint) -> ReplicaDialer {
        ReplicaDialer { endpoint: configure(self.endpoint), ..self }
    }

    /// Returns a channel that connects on first use. Must be called within a tokio runtime.
    #[must_use]
    pub fn connect_lazy(&self) -> Channel {
        self.endpoint.connect_with_connector_lazy(self.connector.clone())
    }
}

#[derive(Clone)]
struct TcpConnector {
    address: Arc<str>,
    options: Options,
}

impl Service<Uri> for TcpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let TcpConnector { address, options } = self.clone();
        Box::pin(async move {
            let socket = net::connect_node(&address, options.connect_timeout).await?;
            // If this fails, HTTP/2 pings still detect a dead replica.
            _ = set_tcp_keepidle(&socket, options.keep_alive_interval)
                .and_then(|()| set_socket_keepalive(&socket, true));
            Ok(TokioIo::new(socket))
        })
    }
}

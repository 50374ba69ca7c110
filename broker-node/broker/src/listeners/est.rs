//! The EST listener, which shares its TLS setup and connection limits with the MQTT listeners.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use socket2::Socket;

use super::{ListenerStarter, wait_until_ready};
use crate::error::Error;
use crate::transport::tls::AlpnProtocol;
use crate::transport::{EstOptions, TransportLayers};

impl ListenerStarter {
    /// Accepts EST connections from when the node is ready until it stops.
    pub(crate) fn serve_est(&self, socket: Socket, options: EstOptions) -> Result<(), Error> {
        let mut tls = self.tls.clone().expect("a node with an EST listener has a server certificate");
        tls.verifier = tls.verifier.always_optional();
        let layers = TransportLayers {
            proxy: self.proxy_protocol,
            tls: Some(tls.acceptor(AlpnProtocol::Http)?),
            est: Some(options),
            ..TransportLayers::default()
        };
        self.unopened.fetch_add(1, Ordering::SeqCst);
        self.serve_tcp(
            "EST",
            socket,
            Arc::new(layers),
            wait_until_ready(self.server.clone(), Some(tls.certificate)),
        );
        Ok(())
    }
}

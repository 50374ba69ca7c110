//! Driver: serves the console and the REST API, with TLS if a certificate is configured.

use std::future::ready;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::serve::IncomingStream;
use futures_util::stream::once;
use revoq_api::Api;
use revoq_credentials::pem;
use revoq_credentials::x509;
use revoq_proto::input;
use revoq_replica::Error;
use revoq_replica::expiry::NodeCertificateReports;
use revoq_replica::plane::ControlPlane;
use revoq_web::ConnectionAdmission;
use rustls::crypto::aws_lc_rs;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;
use tower::{ServiceExt as _, service_fn};

use crate::config::{Config, ServerFiles};
use crate::connections::{ConnectionPool, PooledConnection};
use crate::listener::{TlsConnection, TlsListener};
use crate::metrics::Metrics;

/// How often the certificate files are reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the host names that browsers may use: the configured ones and the listen address.
fn hosts(config: &Config) -> Arc<[String]> {
    let address = config.web_listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    let address = address.map(|ip| if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() });
    config.console_hosts.iter().cloned().chain(address).collect()
}

/// The REST API and the console, which share one address.
pub(crate) struct WebServer {
    router: Router,
    /// The connections of a listener without TLS, which is on loopback and limits only those of tenants.
    plain: Arc<ConnectionPool>,
    reports: Arc<NodeCertificateReports>,
    /// Receives the address of the console.
    console: Arc<OnceLock<String>>,
    /// The scheme and host of login links. A host without a port uses the listener's.
    origin: (&'static str, Option<String>),
}

impl WebServer {
    pub(crate) fn new(
        config: &Config,
        plane: &ControlPlane,
        api: &Api,
        console: Arc<OnceLock<String>>,
        metrics: Arc<Metrics>,
        shutdown: CancellationToken,
    ) -> WebServer {
        let scheme = if config.web_files.is_some() { "https" } else { "http" };
        WebServer {
            router: revoq_web::router(api.clone(), hosts(config), shutdown),
            plain: ConnectionPool::new(config.limits.connections, metrics),
            reports: plane.expiry.reports.clone(),
            console,
            origin: (scheme, config.console_hosts.first().cloned()),
        }
    }

    /// Returns the URL of the console that listens on `address`.
    fn console_address(&self, address: SocketAddr) -> String {
        let (scheme, host) = &self.origin;
        let host = match host {
            // Without a certificate the listener is on loopback, so another name belongs to a proxy. Browsers
            // accept the session cookie from it only over HTTPS.
            Some(host) if *scheme == "http" && !is_local(host) => return format!("https://{host}"),
            Some(host) if host.contains(':') => host.clone(),
            Some(host) => format!("{host}:{}", address.port()),
            None if address.ip().is_unspecified() => format!("localhost:{}", address.port()),
            None => address.to_string(),
        };
        format!("{scheme}://{host}")
    }

    /// Serves until `shutdown`. Returns the server's task and the bound address. `limited` wraps the socket
    /// in a listener with connection limits.
    pub(crate) async fn serve(
        self,
        address: SocketAddr,
        files: Option<ServerFiles>,
        limited: impl FnOnce(TcpListener, TlsAcceptor) -> TlsListener,
        shutdown: CancellationToken,
    ) -> Result<(JoinHandle<()>, SocketAddr), Error> {
        let failed = |cause| Error::Listen { address: address.to_string(), cause };
        let tcp = TcpListener::bind(address).await.map_err(failed)?;
        let address = tcp.local_addr().map_err(failed)?;
        let _ = self.console.set(self.console_address(address));
        let router = self.router;
        let Some(files) = files else {
            let pool = self.plain;
            return Ok((spawn(tcp, move |_| pool.add(CancellationToken::new()), router, shutdown), address));
        };
        let current = Arc::new(ReloadableCertificate { key: ArcSwap::from_pointee(files.read()?) });
        tokio::spawn(reload_certificate(files, Arc::clone(&current), self.reports, shutdown.clone()));
        let listener = limited(tcp, TlsAcceptor::from(Arc::new(tls(current)?)));
        let accepted = AcceptedConnections { connections: listener.incoming(shutdown.clone()), address };
        Ok((spawn(accepted, |connection| connection.connect_info().connection, router, shutdown), address))
    }
}

/// Whether browsers take `host` or `host:port` for their own machine.
fn is_local(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.rsplit('.').next() == Some("localhost")
            || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    })
}

fn tls(certificate: Arc<ReloadableCertificate>) -> Result<ServerConfig, Error> {
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Tls(error.to_string()))?;
    let mut config = config.with_no_client_auth().with_cert_resolver(certificate);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn spawn<L>(
    listener: L,
    pooled: impl Fn(&L::Io) -> Arc<PooledConnection> + Send + 'static,
    router: Router,
    shutdown: CancellationToken,
) -> JoinHandle<()>
where
    L: axum::serve::Listener<Addr = SocketAddr>,
{
    tokio::spawn(async move {
        let connect = service_fn(move |incoming: IncomingStream<'_, L>| {
            let connection = pooled(incoming.io());
            let peer = *incoming.remote_addr();
            let router = router.clone();
            let service =
                service_fn(move |request| respond(router.clone(), Arc::clone(&connection), peer, request));
            ready(Ok::<_, !>(service))
        });
        let serving = axum::serve(listener, connect).with_graceful_shutdown(shutdown.cancelled_owned());
        if let Err(error) = serving.await {
            tracing::error!(%error, "the web server failed");
        }
    })
}

/// Serves a request, and closes its connection if the caller's tenant has too many.
async fn respond(
    router: Router,
    connection: Arc<PooledConnection>,
    peer: SocketAddr,
    mut request: Request,
) -> Result<Response, !> {
    let admitting = Arc::clone(&connection);
    request.extensions_mut().insert(ConnectionAdmission(Arc::new(move |caller| admitting.admit(caller))));
    request.extensions_mut().insert(ConnectInfo(peer));
    let mut response = router.oneshot(request).await?;
    let abort = connection.abort();
    if connection.is_refused() || abort.is_cancelled() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    if response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    // Without TLS, nothing else ends an aborted connection. A body that fails does.
    let aborted =
        once(abort.cancelled_owned()).map(|()| Some(Err(axum::Error::new("the connection was replaced"))));
    Ok(response.map(|body| {
        let items = body.into_data_stream().map(Some).chain(tokio_stream::once(None));
        Body::from_stream(items.merge(aborted).map_while(|item| item))
    }))
}

/// Connections that have completed the TLS handshake.
struct AcceptedConnections {
    connections: ReceiverStream<io::Result<TlsConnection>>,
    address: SocketAddr,
}

impl axum::serve::Listener for AcceptedConnections {
    type Io = TlsConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TlsConnection, SocketAddr) {
        loop {
            match self.connections.next().await {
                Some(Ok(connection)) => {
                    if let Ok(peer) = connection.peer_address() {
                        return (connection, peer);
                    }
                }
                Some(Err(_)) => {}
                // The server is shutting down.
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// The certificate in use.
#[derive(Debug)]
struct ReloadableCertificate {
    key: ArcSwap<CertifiedKey>,
}

impl ResolvesServerCert for ReloadableCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.key.load_full())
    }
}

/// Reloads the files periodically, because certificates are renewed in place.
async fn reload_certificate(
    files: ServerFiles,
    current: Arc<ReloadableCertificate>,
    reports: Arc<NodeCertificateReports>,
    shutdown: CancellationToken,
) {
    loop {
        reports.set_https_chain(&current.key.load().cert);
        tokio::select! {
            () = sleep(RELOAD_INTERVAL) => {}
            () = shutdown.cancelled() => return,
        }
        match files.read() {
            Ok(key) => current.key.store(Arc::new(key)),
            // The previous certificate stays in use.
            Err(error) => tracing::warn!(%error, "cannot reload the server certificate"),
        }
    }
}

impl ServerFiles {
    pub(crate) fn read(&self) -> Result<CertifiedKey, Error> {
        let text = |path: &PathBuf| input::read_pem(path).map_err(Error::file(path));
        let wrong = |path: &PathBuf, problem: String| Error::ConfigFile { path: path.clone(), problem };
        let chain = pem::decode_all("certificate", pem::CERTIFICATE, &text(&self.certificate)?);
        let chain = chain.map_err(|error| wrong(&self.certificate, error.to_string()))?;
        let key = PrivateKeyDer::from_pem_slice(text(&self.key)?.as_bytes());
        let key = key.map_err(|error| wrong(&self.key, format!("no private key found: {error}")))?;
        let chain = chain.into_iter().map(CertificateDer::from).collect();
        let key = aws_lc_rs::default_provider().key_provider.load_private_key(key);
        let certified = CertifiedKey::new(chain, key.map_err(|error| wrong(&self.key, error.to_string()))?);
        let matches = match certified.cert.first().map(|leaf| x509::parse(leaf)) {
            // rustls parses only version 3, and `openssl x509 -req` before OpenSSL 3.2 writes version 1.
            Some(Ok(leaf)) if leaf.version < 3 => match certified.key.public_key() {
                Some(key) if *key == *leaf.spki => Ok(()),
                _ => Err(InconsistentKeys::KeyMismatch.into()),
            },
            _ => certified.keys_match(),
        };
        let mismatch = |error| wrong(&self.key, format!("the key does not match the certificate: {error}"));
        matches.map(|()| certified).map_err(mismatch)
    }
}

//! Keeps the server certificates current: from files, or from the control plane.

use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::Millis;
use revoq_limits::Backoff;
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1;
use tokio::sync::watch;

use super::files::CertificateFiles;
use super::{ServerCertificate, new_request};
use crate::clock;
use crate::config::Config;
use crate::error::Error;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// The longest sleep between renewal checks, whatever the certificate's lifetime, because the wall clock may
/// be adjusted.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// The server certificates, and where they come from.
pub(crate) struct ServerCertificateSource {
    certificate: Arc<ServerCertificate>,
    origin: CertificateOrigin,
}

enum CertificateOrigin {
    Files(CertificateFiles),
    /// The control plane issues a certificate for these names.
    Issued(Vec<String>),
}

impl ServerCertificateSource {
    /// Reads the configured files. If there are none, validates the names, and the certificate is issued
    /// later.
    ///
    /// # Errors
    /// Fails if a file or a name is invalid.
    pub(crate) fn open(config: &Config) -> Result<ServerCertificateSource, Error> {
        let record_size_max =
            config.all_listeners().iter().filter_map(|listener| config.record_size_max(listener)).min();
        let certificate = Arc::new(ServerCertificate::new(record_size_max));
        let origin = match CertificateFiles::new(config) {
            Some(mut files) => {
                files.load(&certificate)?;
                CertificateOrigin::Files(files)
            }
            None => {
                let own = std::slice::from_ref(&config.name);
                let names = if config.tls_names.is_empty() { own } else { &config.tls_names };
                new_request(names)?;
                CertificateOrigin::Issued(names.to_vec())
            }
        };
        Ok(ServerCertificateSource { certificate, origin })
    }

    pub(crate) fn certificate(&self) -> Arc<ServerCertificate> {
        self.certificate.clone()
    }

    /// Keeps the certificates current. An issued one is also replaced when an overlap of two cluster
    /// authorities begins or ends. Never returns.
    pub(crate) async fn keep_current(
        self,
        channel: ControlChannel,
        issuers: watch::Receiver<Option<v1::ClusterIssuers>>,
    ) {
        match self.origin {
            CertificateOrigin::Files(files) => files.watch(self.certificate).await,
            CertificateOrigin::Issued(names) => {
                renew_from_control_plane(&channel, &names, &self.certificate, issuers).await;
            }
        }
    }
}

async fn renew_from_control_plane(
    channel: &ControlChannel,
    names: &[String],
    current: &ServerCertificate,
    mut issuers: watch::Receiver<Option<v1::ClusterIssuers>>,
) {
    let mut backoff = BACKOFF;
    let mut renew = Millis(0);
    loop {
        let left = Duration::from_millis(renew.0.saturating_sub(clock::now().wall));
        if !left.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(left.min(SLEEP_MAX)) => {}
                Ok(()) = issuers.changed() => {}
            }
            if issuers.borrow().as_ref().is_none_or(|issuers| current.has_chain_for(issuers)) {
                continue;
            }
        }
        match issue(channel, names, current).await {
            Ok(next) => {
                // Avoid a busy loop if the new certificate is already past two thirds of its lifetime.
                renew = next.max(Millis(clock::now().wall + 60_000));
                backoff.reset();
            }
            Err(reason) => {
                tracing::warn!(reason, "cannot obtain a server certificate from the control plane");
                tokio::time::sleep(backoff.fail(rand::random())).await;
            }
        }
    }
}

/// Requests and installs a certificate, and returns its renewal time.
async fn issue(
    channel: &ControlChannel,
    names: &[String],
    current: &ServerCertificate,
) -> Result<Millis, String> {
    let (csr, key) = new_request(names).map_err(|error| error.to_string())?;
    let request = v1::IssueServerCertificateRequest { csr: csr.into(), names: names.to_vec() };
    let issued = channel.call(Persistence::READ, |channel| {
        let mut client = v1::node_client::NodeClient::new(channel);
        let request = request.clone();
        async move { client.issue_server_certificate(request).await }
    });
    let issued = issued.await.map_err(|status| status.message().to_owned())?.into_inner();
    let chain = issued.certificates.iter().map(|der| der.to_vec()).collect();
    let renew = current.set_issued(chain, &key, clock::now().millis()).map_err(|error| error.to_string())?;
    tracing::info!("server certificate issued");
    Ok(renew)
}

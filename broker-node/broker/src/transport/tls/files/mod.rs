//! Server certificates from files, which are reloaded when they change.

mod encrypted;
mod pair;
mod pkcs12;

use std::fs::Metadata;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::sign::CertifiedKey;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;

use super::ServerCertificate;
use crate::config::{Config, Passphrase};
use crate::error::Error;

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

const PASSPHRASE_MISSING: &str =
    "is encrypted, and its passphrase is missing: set tls_passphrase_file or tls_passphrase";
const PASSPHRASE_WRONG: &str =
    "is encrypted, and the passphrase is wrong: correct tls_passphrase_file or tls_passphrase";

/// The configured certificate files.
pub(crate) struct CertificateFiles {
    /// Never empty.
    pairs: Vec<CertificateAndKeyPaths>,
    passphrase: Option<Passphrase>,
    /// The files' stamps when they were last read.
    seen: Vec<FileStamp>,
}

/// The modification time and size, used to detect changes. `None` for anything but a regular file, such as a
/// pipe.
type FileStamp = Option<(SystemTime, u64)>;

/// The files of one certificate.
struct CertificateAndKeyPaths {
    certificate: PathBuf,
    /// `None` if the certificate file also holds the key.
    key: Option<PathBuf>,
}

impl CertificateFiles {
    /// Returns `None` if no certificate files are configured.
    pub(crate) fn new(config: &Config) -> Option<CertificateFiles> {
        let mut keys = config.tls_key.iter().cloned();
        let pair = |certificate: &PathBuf| CertificateAndKeyPaths {
            certificate: certificate.clone(),
            key: keys.next(),
        };
        let pairs: Vec<CertificateAndKeyPaths> = config.tls_certificate.iter().map(pair).collect();
        (!pairs.is_empty()).then(|| CertificateFiles {
            pairs,
            passphrase: config.tls_passphrase.clone(),
            seen: Vec::new(),
        })
    }

    /// Loads and installs all certificates. If any is unusable, the old ones all stay in place.
    pub(crate) fn load(&mut self, current: &ServerCertificate) -> Result<(), Error> {
        self.seen = self.stamps();
        install(self.read()?, current);
        Ok(())
    }

    /// Reloads the files when one changes, and on SIGHUP. Never returns.
    pub(crate) async fn watch(self, current: Arc<ServerCertificate>) {
        let mut hangup = signal(SignalKind::hangup()).ok();
        let mut seen = self.seen.clone();
        let files = Arc::new(self);
        loop {
            let is_hangup = wait(hangup.as_mut()).await;
            let stamps = files.stamps();
            if !is_hangup && stamps == seen {
                continue;
            }
            seen = stamps;
            let reader = files.clone();
            // Decrypting a file is slow by design.
            match spawn_blocking(move || reader.read()).await {
                Ok(Ok(read)) => {
                    install(read, &current);
                    tracing::info!("server certificates reloaded");
                }
                // Only one file of a pair may have been written so far. Keep serving the old certificates.
                Ok(Err(error)) => tracing::warn!(%error, "server certificates not reloaded"),
                Err(error) => tracing::error!(%error, "server certificates not reloaded"),
            }
        }
    }

    fn read(&self) -> Result<Vec<CertifiedKey>, Error> {
        let passphrase = self.passphrase.as_ref().map(Passphrase::latest).transpose();
        let passphrase = passphrase
            .map_err(|problem| Error::Certificate { what: "tls_passphrase_file".to_owned(), problem })?;
        self.pairs.iter().map(|pair| pair.read(passphrase.as_ref())).collect()
    }

    fn stamps(&self) -> Vec<FileStamp> {
        let pairs = self.pairs.iter().flat_map(|pair| std::iter::once(&pair.certificate).chain(&pair.key));
        pairs.chain(self.passphrase.as_ref().and_then(Passphrase::file)).map(|path| stamp(path)).collect()
    }
}

fn stamp(path: &Path) -> FileStamp {
    let metadata = std::fs::metadata(path).ok().filter(Metadata::is_file)?;
    Some((metadata.modified().ok()?, metadata.len()))
}

fn install(read: Vec<CertifiedKey>, current: &ServerCertificate) {
    let mut read = read.into_iter();
    if let Some(first) = read.next() {
        current.set(first, read.collect());
    }
}

/// Returns `true` on SIGHUP, or `false` when the next check is due.
async fn wait(hangup: Option<&mut Signal>) -> bool {
    let Some(hangup) = hangup else {
        tokio::time::sleep(POLL_INTERVAL).await;
        return false;
    };
    tokio::select! {
        _ = hangup.recv() => true,
        () = tokio::time::sleep(POLL_INTERVAL) => false,
    }
}

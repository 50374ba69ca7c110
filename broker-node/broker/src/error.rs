//! Errors that prevent a broker node from starting.

use std::net::SocketAddr;
use std::path::PathBuf;

use revoq_credentials::pem::PemError;
use revoq_process::config::Error as LoadError;

/// Why the node cannot start. The messages include a remedy where there is one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A configuration value is invalid.
    #[error("{origin}: {key} = {value:?}: {problem}")]
    Config {
        /// The source of the value: a file, a flag or an environment variable.
        origin: String,
        /// The key, as spelled in a file.
        key: String,
        /// The value, truncated. Secrets are redacted.
        value: String,
        /// The problem, and the expected form of the value.
        problem: String,
    },
    /// The configuration file is unreadable or invalid.
    #[error("configuration file {}: {problem}", path.display())]
    ConfigFile {
        /// The path of the file.
        path: PathBuf,
        /// The problem with the file.
        problem: String,
    },
    /// The configuration is incomplete or inconsistent.
    #[error("configuration: {0}")]
    Incomplete(String),
    /// The command line is invalid, or requests help. The message includes the usage.
    #[error(transparent)]
    CommandLine(#[from] clap::Error),
    /// A file or directory in the configuration cannot be accessed.
    #[error("{what} {}", path.display())]
    File {
        /// The purpose of the file.
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// A certificate or key is unusable.
    #[error("{what}: {problem}")]
    Certificate {
        /// A description of the certificate or key.
        what: String,
        /// The problem with it.
        problem: String,
    },
    /// The control plane client rejected an address, token or certificate.
    #[error(transparent)]
    Proto(#[from] revoq_proto::Error),
    /// The control plane refused to let this node join.
    #[error("the control plane refused the join token: {0}")]
    Join(String),
    /// The control plane refused the node's `join_secret`.
    #[error(
        "the control plane refused this node: {0}; `join_secret` must match the replicas' `broker_secret`"
    )]
    Uninvited(String),
    /// The cluster has removed this node.
    #[error(
        "this node is no longer a member of the cluster; restart it with a valid token or secret to rejoin"
    )]
    Removed,
    /// A listener cannot be opened.
    #[error("cannot listen on {address} for {what}")]
    Listen {
        /// The purpose of the listener.
        what: &'static str,
        /// The configured address.
        address: SocketAddr,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The TLS library refused its configuration.
    #[error("TLS configuration")]
    Tls(#[from] rustls::Error),
    /// A thread or runtime could not be created.
    #[error("cannot start the thread {0}")]
    Thread(&'static str, #[source] std::io::Error),
}

impl From<PemError> for Error {
    fn from(error: PemError) -> Error {
        Error::Proto(error.into())
    }
}

impl From<LoadError> for Error {
    fn from(error: LoadError) -> Error {
        match error {
            LoadError::UnreadableFile(path, cause) => Error::ConfigFile { path, problem: cause.to_string() },
            LoadError::InvalidFile(path, problem) => Error::ConfigFile { path, problem },
            LoadError::Value { origin, key, value, problem } => Error::Config { origin, key, value, problem },
        }
    }
}

//! Errors in addresses, PEM text, bundles and tokens.

/// An invalid input.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An endpoint that is not `host:port`.
    #[error("control-plane endpoint {value:?}: expected host:port, for example 10.0.0.7:9440")]
    Address {
        /// The invalid endpoint.
        value: String,
    },
    /// The list of endpoints is empty.
    #[error("no control-plane endpoint is configured: specify at least one host:port")]
    NoEndpoint,
    /// PEM text that is malformed or lacks the required block.
    #[error(transparent)]
    Pem(#[from] revoq_credentials::pem::PemError),
    /// The TLS library rejected the certificate or the key.
    #[cfg(feature = "grpc")]
    #[error("the certificate and key cannot be used for TLS: check that the key matches the certificate")]
    Tls(#[source] tonic::transport::Error),
    /// A bundle whose TOML does not parse or lacks a field.
    #[error("not an administrator bundle: {0}")]
    Bundle(String),
    /// A malformed join token.
    #[error("join token: {0}; create a new one with `revoqctl cluster join`")]
    Token(&'static str),
    /// A key that none of the given secrets decrypts.
    #[error("its key is encrypted with the replicas' `secret`, which is missing or differs")]
    EncryptedKey,
    /// The cryptography libraries failed to derive a key from a shared secret.
    #[error("cannot derive a key from the shared secret")]
    Secret,
}

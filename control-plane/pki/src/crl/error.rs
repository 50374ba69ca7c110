//! The reasons for rejecting a CRL.

use revoq_credentials::Millis;
use revoq_credentials::x509::PublicKeyType;
use revoq_proto::CRL_BYTES_MAX;

/// A CRL cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrlError {
    #[error("the CRL is larger than the limit of {} MiB; have the CA partition it", CRL_BYTES_MAX >> 20)]
    TooLarge,
    #[error("the content is not a CRL in DER or PEM; check the file or URL")]
    NotACrl,
    /// The message is truncated, because it can name every block of the file.
    #[error("{0:.300}")]
    Pem(String),
    #[error("the file contains {0} CRLs; split it, and import each CRL separately")]
    Several(usize),
    #[error("the CRL is truncated; get a complete copy")]
    Truncated,
    #[error("{0} bytes follow the CRL; give exactly one CRL")]
    TrailingBytes(usize),
    #[error("the content is not a valid CRL: its field {0} is malformed; check it with `openssl crl -text`")]
    Malformed(&'static str),
    #[error("the CRL has the unsupported critical extension {0}; have the CA omit it")]
    CriticalExtension(String),
    #[error("indirect CRLs are not supported; use a CRL that the certificates' own issuer signs")]
    Indirect,
    #[error("the CRL covers only attribute certificates; use the CA's CRL for public-key certificates")]
    AttributeCertificates,
    #[error("the CRL's thisUpdate, {0}, is in the future; check the clocks of the CA and the replicas")]
    Future(Millis),
    #[error(
        "the CRL was issued by \"{0}\", which is neither an authority nor a registered intermediate of the \
         tenant; trust that CA, or give its certificate as the issuer"
    )]
    UnknownIssuer(String),
    #[error("the CRL was issued by \"{found}\", not by \"{expected}\"; use one source for each CA")]
    OtherIssuer { found: String, expected: String },
    #[error(
        "the CRL's signature algorithm {0} is not supported; have the CA sign with SHA-256, SHA-384, SHA-512 \
         or Ed25519, and with RSA-PSS only if the salt is as long as the hash"
    )]
    Algorithm(String),
    #[error(
        "the CRL cannot be verified, because its issuer's key type ({0}) is not supported; check it with \
         `openssl crl`, and revoke its serial numbers with `revoqctl certificate revoke --from`"
    )]
    Key(PublicKeyType),
    #[error(
        "the CRL's signature does not match the key of \"{0}\": the CRL is forged or damaged, or the CA has a \
         new key, which needs its own source"
    )]
    Signature(String),
    #[error("the key usage of \"{0}\" lacks cRLSign; reissue the CA certificate with it")]
    KeyUsage(String),
}

//! Human-readable causes of handshake failures. Each is counted, and logged with a remedy.

use std::io;

use quinn::{ConnectionError, TransportErrorCode};
use revoq_credentials::Cause;
use revoq_credentials::x509::X509Error;
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use super::CertificateRejection;
use super::records::LargeMessage;

/// Why a handshake failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HandshakeFailureCause {
    /// The name used in metrics and logs.
    pub(crate) name: &'static str,
    /// Advice for the operator, or empty if there is none.
    pub(crate) remedy: &'static str,
    kind: FailureKind,
}

/// The failures that have a [`Cause`] of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FailureKind {
    Other,
    TlsAlert,
    TlsAbandoned,
    Denied,
    Expired,
    Overloaded,
}

const fn cause(name: &'static str, remedy: &'static str) -> HandshakeFailureCause {
    HandshakeFailureCause::new(name, remedy)
}

const SERVER_CERTIFICATE_REFUSED: HandshakeFailureCause = cause(
    "server certificate refused",
    "make the client trust the issuing CA, and connect to a name in the certificate (tls_names)",
)
.of_kind(FailureKind::TlsAlert);
const CLOSED_BY_BROWSER: HandshakeFailureCause = cause(
    "connection closed after the certificate request",
    "browsers need a listener with request_certificate = false (ERR_SSL_CLIENT_AUTH_CERT_NEEDED); \
     other clients may not trust the server certificate",
);

impl HandshakeFailureCause {
    pub(crate) const NO_TLS: HandshakeFailureCause =
        cause("no TLS", "the client did not use TLS; plain MQTT needs a separate port (tcp_listen)");
    pub(crate) const TOO_SLOW: HandshakeFailureCause =
        cause("too slow", "the handshake timed out; raise handshake_timeout, or check for packet loss");

    pub(crate) const NOTHING_RECEIVED: HandshakeFailureCause = cause(
        "nothing received",
        "the peer sent no complete request within handshake_timeout; check for packet loss",
    );
    pub(crate) const NO_PROXY_HEADER: HandshakeFailureCause = cause(
        "no PROXY header",
        "make the load balancer send a valid header, or turn off proxy_protocol on this listener",
    );
    pub(crate) const CONFLICTING_HEADERS: HandshakeFailureCause = cause(
        "Forwarded and X-Forwarded-For differ",
        "make the proxy remove the header that it does not set",
    );

    const WRONG_KEY: HandshakeFailureCause = cause(
        "wrong private key",
        "the client's private key does not match its certificate, or its chip signed with another scheme",
    );

    pub(crate) const fn new(name: &'static str, remedy: &'static str) -> HandshakeFailureCause {
        HandshakeFailureCause { name, remedy, kind: FailureKind::Other }
    }

    pub(crate) const fn of_kind(self, kind: FailureKind) -> HandshakeFailureCause {
        HandshakeFailureCause { kind, ..self }
    }

    pub(crate) fn cause(self) -> Cause {
        let failure = self.name.to_owned();
        match self.kind {
            FailureKind::Other => Cause::HandshakeFailed { failure },
            FailureKind::TlsAlert => Cause::TlsAlert { failure: Some(failure) },
            FailureKind::TlsAbandoned => Cause::TlsAbandoned { failure: Some(failure) },
            FailureKind::Denied => {
                Cause::Denied { subject: "certificate".to_owned(), state: None, tenant: None }
            }
            FailureKind::Expired => Cause::Expired,
            FailureKind::Overloaded => Cause::Overloaded,
        }
    }

    /// Returns whether the client's certificate should name the client. Without the key, anyone can present one.
    pub(crate) fn identifies_client(self) -> bool {
        self != HandshakeFailureCause::WRONG_KEY
    }

    /// Classifies the error from a handshake over TCP. If the client gave up, also returns what is known about its
    /// reason. `may_be_browser` is set if a WebSocket client was asked for an optional certificate.
    pub(crate) fn of(
        error: &io::Error,
        known: &CertificateRejection,
        has_answered: bool,
        may_be_browser: bool,
    ) -> (HandshakeFailureCause, Option<String>) {
        let alert = match tls_error(error) {
            Some(Error::AlertReceived(alert)) => Some(*alert),
            Some(error) => return (HandshakeFailureCause::of_tls(error), None),
            None => None,
        };
        let (cause, detail) = match alert {
            None | Some(AlertDescription::InternalError) if known.has_certificate() => (
                cause("no signature", "check that the client can reach its key, and that the key signs with SHA-256")
                    .of_kind(FailureKind::TlsAbandoned),
                "the client sent its certificate but did not sign, so its TPM or secure element may have refused"
                    .to_owned(),
            ),
            Some(alert) => (rejected_by_client(alert), describe_alert(alert)),
            None if !has_answered => (
                cause("connection closed", "check for packet loss, and that the client sends TLS over TCP"),
                "the ClientHello was incomplete".to_owned(),
            ),
            None if may_be_browser => return (CLOSED_BY_BROWSER, None),
            None => (
                cause("connection closed", "the client may not trust the server certificate"),
                "the client left without an alert, and may not accept the server certificate's issuer, name or dates"
                    .to_owned(),
            ),
        };
        let is_understood = known.has_certificate() || cause == SERVER_CERTIFICATE_REFUSED;
        let size = known.large_message().filter(|_| !is_understood).map(describe_size);
        (cause, Some(detail + &size.unwrap_or_default()))
    }

    /// Classifies the error from a QUIC handshake, using any error that the verifier recorded.
    pub(crate) fn of_quic(
        error: &ConnectionError,
        rejection: &CertificateRejection,
    ) -> HandshakeFailureCause {
        if let Some(rejection) = rejection.error() {
            return HandshakeFailureCause::of_tls(rejection);
        }
        let (code, is_ours) = match error {
            ConnectionError::TransportError(error) => (error.code, true),
            ConnectionError::ConnectionClosed(close) => (close.error_code, false),
            _ => return cause("QUIC", ""),
        };
        match alert(code) {
            Some(alert) if !is_ours => rejected_by_client(alert),
            Some(AlertDescription::CertificateRequired) => {
                HandshakeFailureCause::of_tls(&Error::NoCertificatesPresented)
            }
            Some(AlertDescription::NoApplicationProtocol) => {
                HandshakeFailureCause::of_tls(&Error::NoApplicationProtocol)
            }
            _ => cause("QUIC", ""),
        }
    }

    fn of_tls(error: &Error) -> HandshakeFailureCause {
        match error {
            Error::PeerIncompatible(reason) => incompatible(reason),
            Error::InvalidCertificate(reason) => certificate(reason),
            Error::AlertReceived(alert) => rejected_by_client(*alert),
            Error::NoCertificatesPresented => cause(
                "no certificate",
                "give the client a certificate; or, to accept passwords and tokens but no anonymous clients, run \
                 `revoqctl setting set anonymous refuse` and then `revoqctl setting set client_certificate optional`",
            ),
            Error::NoApplicationProtocol => cause(
                "no common ALPN protocol",
                "the client must offer mqtt (http/1.1 for WebSocket); except over QUIC, it may omit ALPN",
            ),
            _ => cause("malformed", ""),
        }
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns the alert with which a client ended its connection, if that caused `error`.
pub(crate) fn received_alert(error: &io::Error) -> Option<AlertDescription> {
    if let Error::AlertReceived(alert) = tls_error(error)? { Some(*alert) } else { None }
}

/// Names an alert from a client, and says what it usually means (RFC 8446 section 6.2).
pub(crate) fn describe_alert(alert: AlertDescription) -> String {
    let meaning = match alert {
        AlertDescription::UnknownCA => "the client does not trust the issuer",
        AlertDescription::CertificateExpired => "the client's clock is outside the certificate's validity",
        AlertDescription::UnsupportedCertificate => {
            "the client does not support the certificate's key or extensions"
        }
        AlertDescription::CertificateRevoked => "the client found the certificate on a revocation list",
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "the client does not accept the certificate's name, issuer or dates"
        }
        AlertDescription::RecordOverflow => {
            "a record was too large for the client, so set tls_record_size_max"
        }
        AlertDescription::ProtocolVersion
        | AlertDescription::HandshakeFailure
        | AlertDescription::InsufficientSecurity
        | AlertDescription::IllegalParameter => {
            "the client does not accept the server's parameters or certificate"
        }
        AlertDescription::InternalError => "the client ran out of memory, or could not sign with its key",
        AlertDescription::CloseNotify | AlertDescription::UserCanceled => {
            "the client cancelled, perhaps at a timeout"
        }
        _ => "the client could not process what the server sent",
    };
    format!("TLS alert {alert:?}: {meaning}")
}

fn describe_size(LargeMessage { size, is_cut }: LargeMessage) -> String {
    let risk = if is_cut {
        "exceeds tls_record_size_max, and mbedTLS cannot join its parts"
    } else {
        "may be too large for it"
    };
    format!("; a handshake message of {size} bytes {risk}")
}

/// Extracts the TLS alert from a QUIC error code (RFC 9001 section 4.8).
fn alert(code: TransportErrorCode) -> Option<AlertDescription> {
    let alert = u64::from(code).checked_sub(0x100)?;
    u8::try_from(alert).ok().map(AlertDescription::from)
}

fn incompatible(reason: &PeerIncompatible) -> HandshakeFailureCause {
    match reason {
        // Versions before TLS 1.2 have no signature algorithms extension, which rustls checks for first.
        PeerIncompatible::Tls12NotOffered
        | PeerIncompatible::Tls12NotOfferedOrEnabled
        | PeerIncompatible::SignatureAlgorithmsExtensionRequired => {
            cause("old TLS version", "update the client: it must support TLS 1.3, or TLS 1.2 with SHA-256")
        }
        PeerIncompatible::NoCipherSuitesInCommon => cause(
            "no common cipher suite",
            "the client must support ECDHE with AES-GCM or ChaCha20-Poly1305; if it only accepts RSA, add an RSA certificate to tls_certificate",
        ),
        PeerIncompatible::NoKxGroupsInCommon | PeerIncompatible::NamedGroupsExtensionRequired => {
            cause("no common curve", "the client must support ECDHE with X25519, P-256 or P-384")
        }
        PeerIncompatible::NoSignatureSchemesInCommon => cause(
            "no common signature algorithm",
            "the client must support SHA-256 with the key type of tls_certificate (ECDSA or RSA)",
        ),
        _ => cause("incompatible", ""),
    }
}

fn certificate(reason: &CertificateError) -> HandshakeFailureCause {
    const EXPLAIN: &str = "run `revoqctl certificate explain` for the reason";
    const UNREADABLE: HandshakeFailureCause = cause(
        "certificate unreadable",
        "`revoqctl certificate explain FILE` names the part that is malformed",
    );
    match reason {
        CertificateError::Expired => {
            cause("certificate expired", "issue a new certificate").of_kind(FailureKind::Expired)
        }
        CertificateError::NotValidYet => {
            cause("certificate not valid yet", "check the clocks of the issuer and this node")
        }
        CertificateError::Revoked => cause("certificate denied", EXPLAIN).of_kind(FailureKind::Denied),
        CertificateError::BadSignature => HandshakeFailureCause::WRONG_KEY,
        CertificateError::BadEncoding => UNREADABLE,
        CertificateError::Other(other) => match other.0.downcast_ref::<X509Error>() {
            Some(X509Error::TooLong(_) | X509Error::Field { field: "issuer" | "subject", .. }) => cause(
                "certificate too large",
                "issue a certificate of at most 16 KiB, whose names have at most 4 KiB",
            ),
            Some(X509Error::Field { field: "serial number", .. }) => cause(
                "certificate serial number too long",
                "issue a certificate whose serial number has at most 20 bytes",
            ),
            Some(_) => UNREADABLE,
            // The `signature` module reports an unusable key this way.
            None => cause(
                "certificate key not usable",
                "use P-256, P-384, P-521, Ed25519, or RSA of 2048 to 8192 bits",
            ),
        },
        _ => cause("certificate refused", EXPLAIN),
    }
}

fn rejected_by_client(alert: AlertDescription) -> HandshakeFailureCause {
    match alert {
        AlertDescription::UnknownCA
        | AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateExpired
        | AlertDescription::CertificateUnknown => SERVER_CERTIFICATE_REFUSED,
        AlertDescription::RecordOverflow => {
            cause("record too large", "set tls_record_size_max to the size of the client's buffer")
        }
        _ => cause("refused by the client", ""),
    }
    .of_kind(FailureKind::TlsAlert)
}

//! The rustls client certificate verifier, backed by the view.

use std::borrow::Cow;
use std::sync::Arc;

use arc_swap::ArcSwap;
use revoq_credentials::{Cause, ClientCertificate, State, Verdict, View};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::trust::{Identity, Trust};
use super::{hello, objection, signature};
use crate::clock::{self, Now};

/// Rejects permanently denied certificates during the handshake. Suspended ones are rejected in CONNACK
/// instead, because clients retry after that, while many give up after a failed handshake.
///
/// An unknown leaf passes once its signature is verified. Checking its registration needs a lookup, which the
/// handshake cannot wait for.
///
/// A resumed handshake skips the verifier, so the verdict is repeated after every handshake.
#[derive(Clone, Debug)]
pub(crate) struct Verifier {
    view: Arc<ArcSwap<View>>,
    trust: Arc<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Whether the client's server name is hidden from rustls: see [`super::hello`].
    restores: bool,
}

impl Verifier {
    pub(crate) fn new(
        view: Arc<ArcSwap<View>>,
        trust: Arc<Trust>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Verifier {
        Verifier { view, trust, algorithms, restores: false }
    }

    /// Returns a verifier for clients whose server name is hidden from rustls.
    pub(super) fn restoring(&self) -> Verifier {
        Verifier { restores: true, ..self.clone() }
    }

    fn client_certificate(&self) -> ClientCertificate {
        self.view.load().settings().client_certificate
    }

    fn judge(&self, leaf: &CertificateDer<'_>, now: Now) -> Result<(), CertificateError> {
        let identity = self.trust.identify(leaf, now.millis())?;
        let view = self.view.load();
        match identity {
            Identity::Vouched(principal) => match view.verdict(&principal, now.millis()) {
                Verdict::Deny(cause) if !is_for_now(&cause) => {
                    objection::note_device(&principal);
                    Err(refusal(&cause))
                }
                Verdict::Allow | Verdict::Deny(_) => Ok(()),
            },
            Identity::Unknown { fingerprint, .. }
                if view.denied(&fingerprint).is_some_and(|denial| denial.state != State::Suspended) =>
            {
                Err(CertificateError::Revoked)
            }
            Identity::Unknown { not_after, .. } if now.millis() > not_after => Err(CertificateError::Expired),
            Identity::Unknown { .. } => Ok(()),
        }
    }
}

/// Returns whether a denial is temporary.
fn is_for_now(cause: &Cause) -> bool {
    let (Cause::Certificate(state) | Cause::Authority(state) | Cause::Tenant(state)) = cause else {
        return false;
    };
    *state == State::Suspended
}

/// Returns the error whose alert best describes a cause (RFC 8446 section 6.2).
fn refusal(cause: &Cause) -> CertificateError {
    match cause {
        Cause::Expired => CertificateError::Expired,
        Cause::NotYetValid => CertificateError::NotValidYet,
        Cause::AuthorityUnknown => CertificateError::UnknownIssuer,
        Cause::Certificate(_) | Cause::Authority(_) | Cause::Tenant(_) => CertificateError::Revoked,
        _ => CertificateError::ApplicationVerificationFailure,
    }
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.client_certificate() != ClientCertificate::Off
    }

    fn client_auth_mandatory(&self) -> bool {
        self.client_certificate() == ClientCertificate::Required
    }

    /// Sends no hints: the list may be long and changes at run time, and a client with one certificate does
    /// not need it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.judge(end_entity, clock::now()).map_err(|error| objection::noted(error.into()))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // TLS 1.2 signs the messages themselves, whereas TLS 1.3 signs their hash.
        let message = if self.restores { hello::restored(message) } else { Cow::Borrowed(message) };
        signature::verify_tls12(&message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signature::verify_tls13(message, cert, dss, &self.algorithms).map_err(objection::noted)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

//! Records whose handshake failed, and why.
//!
//! The verifier returns its error to rustls, but QUIC only passes on an alert, and neither reports whose
//! certificate it was. The verifier therefore also records the error and the device for the current
//! handshake.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use revoq_credentials::{Fingerprint, Principal, QualifiedDevice};
use rustls::Error;

use super::records::LargeMessage;

tokio::task_local! {
    /// The record for the handshake that this task performs.
    static HERE: Arc<CertificateRejection>;
}

/// The details of one handshake, recorded in case it fails.
#[derive(Debug, Default)]
pub(crate) struct CertificateRejection {
    device: OnceLock<QualifiedDevice>,
    certificate: OnceLock<Fingerprint>,
    error: OnceLock<Error>,
    large_message: OnceLock<LargeMessage>,
}

impl CertificateRejection {
    /// Runs a handshake, recording its verifier's findings here.
    pub(crate) fn scope<F: Future>(
        self: Arc<CertificateRejection>,
        handshake: F,
    ) -> impl Future<Output = F::Output> {
        HERE.scope(self, handshake)
    }

    /// Returns the certificate's device, if one of our authorities issued it.
    pub(crate) fn device(&self) -> Option<QualifiedDevice> {
        self.device.get().cloned()
    }

    /// Returns the certificate's fingerprint, if another authority issued it.
    pub(crate) fn certificate(&self) -> Option<Fingerprint> {
        self.certificate.get().copied()
    }

    pub(crate) fn error(&self) -> Option<&Error> {
        self.error.get()
    }

    /// Returns whether the client has sent a readable certificate. It need not have proved that it has the key.
    pub(super) fn has_certificate(&self) -> bool {
        self.device.get().is_some() || self.certificate.get().is_some()
    }

    pub(super) fn large_message(&self) -> Option<LargeMessage> {
        self.large_message.get().copied()
    }
}

/// Makes a new task inherit the current handshake's record, if there is one.
pub(crate) fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    HERE.try_with(Arc::clone).unwrap_or_default().scope(task)
}

/// Records the device whose certificate the client presents.
pub(super) fn record_device(principal: &Principal) {
    let device = principal.qualified_device();
    // Outside a handshake, nothing needs the record.
    let _ = HERE.try_with(|current| device.map(|device| current.device.set(device)));
}

/// Records an external certificate that the client presents.
pub(super) fn record_certificate(fingerprint: Fingerprint) {
    let _ = HERE.try_with(|current| current.certificate.set(fingerprint));
}

/// Records the first handshake message that a small device may be unable to read.
pub(super) fn record_large_message(message: LargeMessage) {
    let _ = HERE.try_with(|current| current.large_message.set(message));
}

/// Records an error, and returns it for rustls.
pub(super) fn record_error(error: Error) -> Error {
    let _ = HERE.try_with(|current| current.error.set(error.clone()));
    error
}

//! The generated fleet: one certificate per device, derived from its number.

use std::sync::LazyLock;

use revoq_credentials::{
    AuthorityName, CertificateId, Fingerprint, Millis, RevocationReason, Selector, Serial, TenantName,
    Transition,
};
use revoq_state::{NewCertificate, Operation};
use serde::{Deserialize, Serialize};

use crate::servers::admin::AUTHORITY;

/// About the size of a certificate that the control plane issues.
const DER_BYTES: usize = 640;
/// The incompressible part of a certificate: its serial number, public key and signature.
const RANDOM_BYTES: usize = 144;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

static AUTHORITY_NAME: LazyLock<AuthorityName> = LazyLock::new(|| AUTHORITY.parse().expect("a valid name"));

/// The size of the fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FleetSize {
    pub(crate) certificates: usize,
    /// At most `certificates`.
    pub(crate) denied: usize,
    /// Whether the denied certificates are revoked instead of suspended.
    pub(crate) revoke: bool,
}

impl FleetSize {
    /// Denials are spread evenly over the certificates.
    pub(super) fn is_denied(self, n: usize) -> bool {
        n * self.denied % self.certificates < self.denied
    }

    /// Returns the operation that denies certificate `n`, if it is denied.
    pub(super) fn denial(self, n: usize) -> Option<Operation> {
        let revoke = Transition::Revoke(RevocationReason::Superseded);
        self.is_denied(n).then(|| Operation::Transition {
            selector: Selector::Fingerprint(fingerprint(n)),
            transition: if self.revoke { revoke } else { Transition::Suspend },
            comment: String::new(),
        })
    }
}

/// Returns certificate `n`. Its ID and serial number are as scattered as those of an issued certificate.
pub(super) fn certificate(n: usize, issued: Millis) -> NewCertificate {
    let der = der(n);
    let device = device(n);
    NewCertificate {
        id: CertificateId(*der.last_chunk().expect("more than 16 bytes")),
        tenant: TenantName::default(),
        device: device.parse().expect("a valid device name"),
        authority: Some(AUTHORITY_NAME.clone()),
        fingerprint: Fingerprint::of(&der),
        serial: Serial::from_bytes(&der[DER_BYTES - RANDOM_BYTES - 1..][..16]).expect("16 bytes"),
        issuer: vec![0x30; 40],
        issuer_text: "CN=filled".to_owned(),
        subject_text: format!("CN={device}"),
        not_before: issued,
        not_after: issued.plus(YEAR_MS),
        der,
        registration: None,
        taken: None,
    }
}

pub(super) fn device(n: usize) -> String {
    format!("device-{n:08}")
}

pub(crate) fn fingerprint(n: usize) -> Fingerprint {
    Fingerprint::of(&der(n))
}

/// Returns filler in place of DER, which the state machine accepts without validating it.
pub(super) fn der(n: usize) -> Vec<u8> {
    let mut der = vec![0x40; DER_BYTES];
    let mut word = n as u64;
    for bytes in der[DER_BYTES - RANDOM_BYTES..].chunks_mut(8) {
        // SplitMix64 is a bijection, so certificates differ in every word.
        word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^= word >> 31;
        bytes.copy_from_slice(&word.to_be_bytes());
    }
    der
}

//! The administrators' inventory of names, certificates and nodes. It may be out of date.

use revoq_credentials::{
    Authority, CertificateId, Fingerprint, Millis, NameError, Principal, Serial, Status, TenantName,
    TransportCredential,
};
use revoq_state::NewCertificate;

use crate::broker::HandshakeIdentity;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// A certificate, with the index of the device that holds its key.
#[derive(Debug, Clone)]
pub(crate) struct HeldCertificate {
    pub(crate) holder: usize,
    pub(crate) certificate: NewCertificate,
}

/// The objects that administrators know about, including ones that were deleted or never created.
#[derive(Debug, Default)]
pub(crate) struct AdminInventory {
    /// Every certificate that was ever requested.
    pub(crate) certificates: Vec<HeldCertificate>,
    pub(crate) tenants: Vec<TenantName>,
    /// The tenant and name of each authority.
    pub(crate) authorities: Vec<(TenantName, String)>,
    /// `nodes` are running or may restart. The nodes in `gone` never restart.
    pub(crate) nodes: Vec<u64>,
    pub(crate) gone: Vec<u64>,
    numbers: u32,
}

/// Parses a name of any kind.
pub(crate) fn name<T: std::str::FromStr<Err = NameError>>(text: &str) -> T {
    text.parse().expect("a valid name")
}

impl AdminInventory {
    /// Creates an inventory whose unique numbers start after `numbers`.
    pub(super) fn with_number(numbers: u32) -> AdminInventory {
        AdminInventory { numbers, ..AdminInventory::default() }
    }

    /// Returns a unique number.
    pub(crate) fn number(&mut self) -> u32 {
        self.numbers += 1;
        self.numbers
    }

    /// Creates a certificate for a device, with or without an issuing authority.
    pub(crate) fn certificate(
        &mut self,
        tenant: &str,
        device: &str,
        authority: Option<&str>,
        now: Millis,
    ) -> NewCertificate {
        let number = self.number();
        let der = format!("certificate {number}").into_bytes();
        let fingerprint = Fingerprint::of(&der);
        let mut id = [0; 16];
        id.copy_from_slice(&fingerprint.0[..16]);
        let issuer = authority.unwrap_or(device);
        NewCertificate {
            id: CertificateId(id),
            tenant: name(tenant),
            device: name(device),
            authority: authority.map(name),
            fingerprint,
            serial: Serial::from_bytes(&number.to_be_bytes()).expect("a serial number"),
            issuer: issuer.as_bytes().to_vec(),
            issuer_text: format!("CN={issuer}"),
            subject_text: format!("CN={device}"),
            not_before: now.minus(DAY_MS),
            not_after: now.plus(365 * DAY_MS),
            der,
            registration: None,
            taken: None,
        }
    }
}

/// Creates an authority that has a signing key.
pub(crate) fn authority(tenant: &str, of: &str, now: Millis) -> Authority {
    let der = format!("{tenant}/{of}").into_bytes();
    Authority {
        tenant: name(tenant),
        name: name(of),
        status: Status::ACTIVE,
        fingerprint: Fingerprint::of(&der),
        der,
        not_before: now.minus(DAY_MS),
        not_after: now.plus(3_650 * DAY_MS),
        created: now,
        sealed_key: Some(vec![1]),
        first_use: None,
        changed: None,
        issuers: None,
    }
}

/// Returns the identity that a TLS handshake with this certificate establishes.
pub(crate) fn handshake_identity(new: &NewCertificate) -> HandshakeIdentity {
    let fingerprint = new.fingerprint;
    let not_after = new.not_after;
    let Some(authority) = &new.authority else { return HandshakeIdentity::Leaf { fingerprint, not_after } };
    let credential = TransportCredential::Certificate {
        fingerprint,
        twin: None,
        authority: Some(authority.clone()),
        chain: None,
        position: None,
        not_before: Millis(0),
        not_after,
    };
    HandshakeIdentity::IssuedByAuthority(Principal {
        tenant: new.tenant.clone(),
        device: Some(new.device.clone()),
        credential,
        secret: None,
    })
}

//! The CAs of a history, and the leaves that they sign on demand.

use std::sync::LazyLock;

use rcgen::{BasicConstraints, DnType, DnValue, IsCa, Issuer, SerialNumber};

use super::tenant;
use crate::NewCertificate;
use crate::model::pki::{GeneratedCertificate, key_pair, params};
use crate::model::steps::name;
use revoq_credentials::lineage::BACKDATED_MS;
use revoq_credentials::{Authority, CertificateId, Millis};

pub(super) const ROOT: usize = 0;
pub(super) const LINE: usize = 1;
/// A CA with the name and the issuer of [`LINE`], and another key.
pub(super) const REKEYED: usize = 2;
/// This CA and the next issue the cluster's own certificates.
pub(super) const OWN: usize = 3;
const NAMES: [&str; 5] = ["root", "line", "line", "own", "next"];
const FIRST_CA_KEY: usize = 200;

pub(super) static CAS: LazyLock<[GeneratedCertificate; 5]> = LazyLock::new(|| {
    std::array::from_fn(|ca| {
        let mut own = params(NAMES[ca], ca + 1);
        let above = matches!(ca, LINE | REKEYED).then_some(ROOT);
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let signer = above.unwrap_or(ca);
        let issuer = Issuer::new(params(NAMES[signer], 0), key_pair(FIRST_CA_KEY + signer));
        let signed = own.signed_by(&key_pair(FIRST_CA_KEY + ca), &issuer).expect("signing succeeds");
        GeneratedCertificate::new(signed.der(), above, FIRST_CA_KEY + ca)
    })
});

/// A property that makes the issuer of a leaf hard to recognize.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quirk {
    /// The issuer name is a `PrintableString` in upper case, where the CA has a `UTF8String`.
    OtherEncoding,
    /// The signature claims to be Ed448.
    Unverifiable,
}

pub(super) fn authority(ca: usize) -> Authority {
    Authority { sealed_key: (ca >= OWN).then(|| vec![4]), ..CAS[ca].authority(tenant(), name("a", ca)) }
}

/// A serial number that is unique to a credential, and names no predecessor.
pub(super) fn serial(index: usize) -> [u8; 16] {
    [u8::try_from(index + 1).expect("there are few credentials"); 16]
}

pub(super) fn leaf(
    ca: usize,
    serial: &[u8],
    quirk: Option<Quirk>,
    device: usize,
    now: Millis,
) -> NewCertificate {
    const ED25519: [u8; 5] = [6, 3, 0x2b, 0x65, 0x70];
    let mut own = params("leaf", 0);
    let mut issuer = params(NAMES[ca], 0);
    let key = usize::from(serial[0]);
    own.serial_number = Some(SerialNumber::from_slice(serial));
    own.not_before =
        rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_millis(now.0 - BACKDATED_MS);
    if quirk == Some(Quirk::OtherEncoding) {
        let printable = NAMES[ca].to_uppercase().try_into().expect("the name is printable");
        issuer.distinguished_name.push(DnType::CommonName, DnValue::PrintableString(printable));
    }
    let signed = own.signed_by(&key_pair(key), &Issuer::new(issuer, key_pair(CAS[ca].key)));
    let mut der = signed.expect("signing succeeds").der().to_vec();
    if quirk == Some(Quirk::Unverifiable) {
        let found: Vec<usize> = (0..der.len()).filter(|at| der[*at..].starts_with(&ED25519)).collect();
        // The identifier in between is that of the leaf's own key.
        for at in [found[0], found[2]] {
            der[at + ED25519.len() - 1] += 1;
        }
    }
    let made = GeneratedCertificate::new(&der, Some(ca), key);
    NewCertificate {
        authority: (ca >= OWN).then(|| name("a", ca)),
        ..made.new_certificate(CertificateId([serial[0]; 16]), tenant(), name("d", device))
    }
}

//! Test certificates of all kinds, generated in memory.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, SanType,
    SigningKey,
};
use revoq_credentials::lineage::{HistoryPosition, issued_serial};
use revoq_credentials::{AuthorityView, Change, Fingerprint, Millis, Revision, State, TenantName, View};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::clock;

/// A certificate with its key.
pub(crate) struct TestCertificate {
    pub(crate) der: Vec<u8>,
    key: Vec<u8>,
}

impl TestCertificate {
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.der)
    }

    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![CertificateDer::from(self.der.clone())]
    }

    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.key.clone()).into()
    }
}

pub(crate) fn key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key")
}

/// An authority of the tenant `default`.
pub(crate) struct TestAuthority {
    pub(crate) der: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl TestAuthority {
    pub(crate) fn new(name: &str) -> TestAuthority {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = key();
        let der = parameters.self_signed(&key).expect("signing failed").der().to_vec();
        TestAuthority { der, issuer: Issuer::new(parameters, key) }
    }

    /// Returns an authority signed by this one, valid until January 1 of `year`.
    pub(crate) fn intermediate(&self, name: &str, year: i32) -> TestAuthority {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = key();
        let der = parameters.signed_by(&key, &self.issuer).expect("signing failed").der().to_vec();
        TestAuthority { der, issuer: Issuer::new(parameters, key) }
    }

    /// Issues a leaf as the control plane does, with the owner in the subject alternative name.
    pub(crate) fn issue(&self, uri: &str) -> TestCertificate {
        self.issue_until(uri, 4000)
    }

    pub(crate) fn issue_until(&self, uri: &str, year: i32) -> TestCertificate {
        let mut parameters = CertificateParams::default();
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        self.sign(parameters, uri)
    }

    /// Issues a leaf that is valid for `life`, in whole seconds.
    pub(crate) fn issue_for(&self, uri: &str, life: std::time::Duration) -> TestCertificate {
        let mut parameters = CertificateParams::default();
        parameters.not_after = (std::time::SystemTime::now() + life).into();
        self.sign(parameters, uri)
    }

    /// Issues a leaf that is valid from January 1 of `year`.
    pub(crate) fn issue_from(&self, uri: &str, year: i32) -> TestCertificate {
        let mut parameters = CertificateParams::default();
        parameters.not_before = rcgen::date_time_ymd(year, 1, 1);
        self.sign(parameters, uri)
    }

    pub(crate) fn issue_at(&self, uri: &str, position: HistoryPosition) -> TestCertificate {
        let mut parameters = CertificateParams::default();
        parameters.serial_number = Some(issued_serial([0x40; 16], position, None).to_vec().into());
        self.sign(parameters, uri)
    }

    fn sign(&self, mut parameters: CertificateParams, uri: &str) -> TestCertificate {
        parameters.subject_alt_names = vec![SanType::URI(uri.try_into().expect("ASCII"))];
        let key = key();
        let der = parameters.signed_by(&key, &self.issuer).expect("signing failed").der().to_vec();
        TestCertificate { der, key: key.serialize_der() }
    }

    pub(crate) fn change(&self, name: &str, state: State, signs: bool) -> Change {
        Change::Authority(AuthorityView {
            tenant: TenantName::default(),
            name: name.parse().expect("a name"),
            state,
            der: self.der.clone(),
            fingerprint: Fingerprint::of(&self.der),
            not_before: Millis(0),
            not_after: Millis(u64::MAX),
            created: Millis(0),
            signs,
            first_use: None,
            changed: None,
            issuers: None,
        })
    }
}

/// `openssl req -x509`: self-signed and CA:TRUE.
pub(crate) fn self_signed_ca() -> TestCertificate {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = key();
    TestCertificate {
        der: parameters.self_signed(&key).expect("signing failed").der().to_vec(),
        key: key.serialize_der(),
    }
}

/// An X.509 v1 certificate, as from `openssl x509 -req` without extensions. No builder generates these any
/// more.
pub(crate) fn version_1() -> TestCertificate {
    version_1_from(b"200101000000Z")
}

/// Like `version_1`, but valid from `not_before`.
pub(crate) fn version_1_from(not_before: &[u8]) -> TestCertificate {
    let key = key();
    // ecdsa-with-SHA256
    let algorithm = tlv(0x30, &[&[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02]]);
    let common_name = tlv(0x30, &[&[0x06, 0x03, 0x55, 0x04, 0x03], &tlv(0x0c, &[b"meter"])]);
    let name = tlv(0x30, &[&tlv(0x31, &[&common_name])]);
    let validity = tlv(0x30, &[&tlv(0x17, &[not_before]), &tlv(0x17, &[b"491231235959Z"])]);
    let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
    let to_be_signed = tlv(0x30, &[&tlv(0x02, &[&[7]]), &algorithm, &name, &validity, &name, &spki]);
    let signature = key.sign(&to_be_signed).expect("signing failed");
    let der = tlv(0x30, &[&to_be_signed, &algorithm, &tlv(0x03, &[&[0], &signature])]);
    TestCertificate { der, key: key.serialize_der() }
}

fn tlv(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let length = u16::try_from(body.len()).expect("the length should fit").to_be_bytes();
    let head = match length {
        [0, short @ 0..0x80] => vec![tag, short],
        [0, short] => vec![tag, 0x81, short],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [head, body].concat()
}

/// A view with the tenant `default` and these changes.
pub(crate) fn view(changes: impl IntoIterator<Item = Change>) -> View {
    let tenant = Change::Tenant { name: TenantName::default(), state: State::Active, created: Millis(0) };
    View::from_snapshot(Revision(1), std::iter::once(tenant).chain(changes))
}

pub(crate) fn setting(key: &str, value: &str) -> Change {
    Change::Setting { key: key.to_owned(), value: value.to_owned() }
}

/// Returns the change that suspends `leaf`.
pub(crate) fn denied(leaf: &TestCertificate) -> Change {
    denied_as(leaf, State::Suspended)
}

pub(crate) fn revoked(leaf: &TestCertificate) -> Change {
    denied_as(leaf, State::Revoked)
}

fn denied_as(leaf: &TestCertificate, state: State) -> Change {
    let not_after = Millis(clock::now().wall + 1_000_000);
    Change::Denied(revoq_credentials::Denial {
        fingerprint: leaf.fingerprint(),
        state,
        reason: None,
        not_after,
    })
}

//! Real certificates, with the true relations between them.

use std::sync::LazyLock;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SerialNumber, date_time_ymd,
};

use revoq_credentials::x509::{self, ParsedCertificate};
use revoq_credentials::{Authority, AuthorityName, CertificateId, DeviceName, Millis, Status, TenantName};
use revoq_state::NewCertificate;

pub(super) const DAY: u64 = 86_400_000;
/// 2026-01-01.
pub(super) const START: Millis = Millis(1_767_225_600_000);

/// Name and issuer of each CA. Two hierarchies use the same names. The last two CAs are the tenants' own.
const CAS: [(&str, Option<usize>); 7] = [
    ("root", None),
    ("plant", Some(0)),
    ("line", Some(1)),
    ("root", None),
    ("plant", Some(3)),
    ("a", None),
    ("b", None),
];
/// CAs with a lower index are external.
pub(super) const FIRST_OWN_CA: usize = 5;
/// The issuer of each leaf.
const LEAVES: [usize; 20] = [0, 1, 1, 1, 1, 2, 2, 2, 2, 3, 4, 4, 5, 5, 5, 5, 6, 6, 0, 1];

pub(super) static PKI: LazyLock<TestPki> = LazyLock::new(TestPki::new);

pub(super) struct TestPki {
    pub(super) cas: Vec<GeneratedCertificate>,
    pub(super) leaves: Vec<GeneratedCertificate>,
}

pub(super) struct GeneratedCertificate {
    pub(super) der: Vec<u8>,
    pub(super) parsed: ParsedCertificate,
    /// Index of the CA; `None` for a root.
    pub(super) issuer: Option<usize>,
    /// Identifies the key pair. Certificates that share a key have the same value.
    pub(super) key: usize,
}

impl TestPki {
    fn new() -> TestPki {
        let mut cas = Vec::new();
        let mut issuers = Vec::<Issuer<'static, KeyPair>>::new();
        for (index, (name, issuer)) in CAS.into_iter().enumerate() {
            let mut params = params(name, 100 + index % 3);
            let key = 100 + index;
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let certificate = match issuer {
                Some(issuer) => params.signed_by(&key_pair(key), &issuers[issuer]),
                None => params.self_signed(&key_pair(key)),
            };
            cas.push(GeneratedCertificate::new(certificate.expect("signing succeeds").der(), issuer, key));
            issuers.push(Issuer::new(params, key_pair(key)));
        }
        let leaf = |(index, issuer): (usize, usize)| {
            // CAs with the same name use the same serial numbers, and the last leaves reuse keys.
            let serial = 1 + LEAVES[..index].iter().filter(|other| **other == issuer).count();
            let mut params = params(&format!("leaf-{index}"), serial);
            let key = index % 16;
            if index % 2 == 1 {
                params.not_after = date_time_ymd(2026, 1, 8);
            }
            let certificate = params.signed_by(&key_pair(key), &issuers[issuer]).expect("signing succeeds");
            GeneratedCertificate::new(certificate.der(), Some(issuer), key)
        };
        TestPki { leaves: LEAVES.into_iter().enumerate().map(leaf).collect(), cas }
    }

    /// The CAs above a leaf, nearest first.
    pub(super) fn above(&self, leaf: usize) -> Vec<usize> {
        std::iter::successors(self.leaves[leaf].issuer, |ca| self.cas[*ca].issuer).collect()
    }

    pub(super) fn is_issued_here(&self, leaf: usize) -> bool {
        self.leaves[leaf].issuer >= Some(FIRST_OWN_CA)
    }
}

impl GeneratedCertificate {
    pub(super) fn new(der: &[u8], issuer: Option<usize>, key: usize) -> GeneratedCertificate {
        GeneratedCertificate {
            der: der.to_vec(),
            parsed: x509::parse(der).expect("the certificate parses"),
            issuer,
            key,
        }
    }

    /// This CA as an external authority.
    pub(super) fn authority(&self, tenant: TenantName, name: AuthorityName) -> Authority {
        Authority {
            tenant,
            name,
            status: Status::ACTIVE,
            der: self.der.clone(),
            fingerprint: self.parsed.fingerprint,
            not_before: self.parsed.not_before,
            not_after: self.parsed.not_after,
            created: START,
            sealed_key: None,
            first_use: None,
            changed: None,
            issuers: None,
        }
    }

    /// This leaf, without an authority.
    pub(super) fn new_certificate(
        &self,
        id: CertificateId,
        tenant: TenantName,
        device: DeviceName,
    ) -> NewCertificate {
        NewCertificate {
            id,
            tenant,
            device,
            authority: None,
            fingerprint: self.parsed.fingerprint,
            serial: self.parsed.serial.clone(),
            issuer: self.parsed.issuer.clone(),
            issuer_text: self.parsed.issuer_text.clone(),
            subject_text: self.parsed.subject_text.clone(),
            not_before: self.parsed.not_before,
            not_after: self.parsed.not_after,
            der: self.der.clone(),
            registration: None,
            taken: None,
        }
    }
}

/// Another certificate for the name and key of an intermediate CA, in DER.
pub(super) fn reissued(ca: usize, serial: usize) -> Vec<u8> {
    let (name, issuer) = CAS[ca];
    let issuer = issuer.expect("the CA is an intermediate");
    let issuer = Issuer::new(params(CAS[issuer].0, 0), key_pair(PKI.cas[issuer].key));
    let mut params = params(name, serial);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.signed_by(&key_pair(PKI.cas[ca].key), &issuer).expect("signing succeeds").der().to_vec()
}

pub(super) fn params(name: &str, serial: usize) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SerialNumber::from(serial as u64));
    params
}

/// An Ed25519 key from a fixed seed, so that fingerprints, and therefore the order of rows, are the same in
/// every run.
pub(super) fn key_pair(number: usize) -> KeyPair {
    const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
    let seed = [u8::try_from(number).expect("there are few keys"); 32];
    KeyPair::try_from([&PKCS8_PREFIX[..], &seed].concat()).expect("the key is valid")
}

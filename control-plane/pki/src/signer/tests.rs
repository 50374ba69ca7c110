use std::sync::Arc;

use aws_lc_rs::signature::{
    KeyPair as _, ML_DSA_44_SIGNING, ML_DSA_65_SIGNING, ML_DSA_87_SIGNING, PqdsaKeyPair,
};
use rcgen::{
    CertificateParams, DnType, DnValue, KeyPair, PKCS_ED25519, PKCS_RSA_SHA256, PublicKeyData, SanType,
};
use revoq_credentials::{Millis, pem, x509};
use revoq_state::cluster::authority::AuthorityRenewals;
use rustls::pki_types::{CertificateDer, UnixTime, alg_id};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::csr::CSR_BYTES_MAX;
use super::*;
use crate::seal::KeyEncryptionKey;

const NOW: Millis = Millis(1_900_000_000_000);
const DAY_MS: u64 = 86_400_000;

fn signer() -> Result<SealedKeySigner, Error> {
    Ok(SealedKeySigner::new(Arc::new(KeyEncryptionKey::generate()?)))
}

fn authority(signer: &SealedKeySigner) -> Result<SealedAuthority, Error> {
    let profile = AuthorityProfile {
        common_name: "factory".into(),
        not_before: not_before(NOW),
        not_after: NOW.plus(10 * DAY_MS),
        path_length: 0,
    };
    signer.new_authority(&profile, None)
}

fn leaf(public_key: PublicKey) -> Result<LeafProfile, Error> {
    let parse = |text| SubjectAltName::parse("names", text);
    Ok(LeafProfile {
        serial: random_serial()?.into(),
        subject: CertificateSubject { organization: None, common_name: Some("pump-7".into()) },
        public_key,
        names: vec![
            SubjectAltName::Uri("urn:revoq:default:pump-7".into()),
            parse("DNS:pump.example")?,
            parse("IP:10.0.0.7")?,
            parse("IP:2001:db8::7")?,
            parse("URI:coap://pump/7")?,
            parse("email:pump@example.com")?,
        ],
        usage: LeafKeyUsage::Client,
        status_urls: None,
        not_before: not_before(NOW),
        not_after: NOW.plus(DAY_MS),
    })
}

/// Verifies `der` as a client certificate with webpki.
fn verify(der: &[u8], chain: &[Vec<u8>], root: &[u8], now: Millis) -> Result<(), webpki::Error> {
    let der = CertificateDer::from(der);
    let root = CertificateDer::from(root);
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
    let anchor = anchor_from_trusted_cert(&root)?;
    let time = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now.0));
    EndEntityCert::try_from(&der)?
        .verify_for_usage(
            webpki::ALL_VERIFICATION_ALGS,
            &[anchor],
            &chain,
            time,
            KeyUsage::client_auth(),
            None,
            None,
        )
        .map(|_| ())
}

#[test]
fn signed_certificates_verify_with_webpki() -> Result<(), Box<dyn std::error::Error>> {
    let signer = signer()?;
    let authority = authority(&signer)?;
    let issuing = IssuingAuthority { certificate: &authority.certificate, sealed_key: &authority.sealed_key };
    let key = GeneratedKey::new()?;
    let leaf = leaf(key.public())?;
    let der = signer.sign(issuing, &leaf)?;
    verify(&der, &[], &authority.certificate, NOW)?;
    verify(&der, &[], &authority.certificate, NOW.plus(DAY_MS))?;
    assert!(verify(&der, &[], &authority.certificate, NOW.plus(DAY_MS + 1_000)).is_err(), "expires");
    assert!(verify(&der, &[], &self::authority(&signer)?.certificate, NOW).is_err(), "another authority");
    let parsed = x509::parse(&der)?;
    assert_eq!(parsed.serial.as_bytes(), leaf.serial);
    assert_eq!(parsed.serial.as_bytes().len(), 16);
    assert_eq!(parsed.device_uri().map(|uri| uri.to_string()).as_deref(), Some("urn:revoq:default:pump-7"));
    assert_eq!(KeyPair::try_from(key.private().as_slice())?.der_bytes(), leaf.public_key.der_bytes());
    Ok(())
}

#[test]
fn signing_fails_with_the_wrong_key_encryption_key() -> Result<(), Error> {
    let authority = authority(&signer()?)?;
    let issuing = IssuingAuthority { certificate: &authority.certificate, sealed_key: &authority.sealed_key };
    let signed = signer()?.sign(issuing, &leaf(GeneratedKey::new()?.public())?);
    assert!(matches!(signed, Err(Error::Sealed)));
    Ok(())
}

#[test]
fn the_lint_finds_every_difference() -> Result<(), Box<dyn std::error::Error>> {
    let signer = signer()?;
    let authority = authority(&signer)?;
    let issuing = IssuingAuthority { certificate: &authority.certificate, sealed_key: &authority.sealed_key };
    let good = leaf(GeneratedKey::new()?.public())?;
    let der = CertificateDer::from(signer.sign(issuing, &good)?);
    lint::check(&der, &good, &authority.certificate)?;
    let other = GeneratedKey::new()?.public();
    let cases: [(&str, LeafProfile); 8] = [
        ("serial number", LeafProfile { serial: random_serial()?.into(), ..good.clone() }),
        ("public key", LeafProfile { public_key: other, ..good.clone() }),
        ("start of validity", LeafProfile { not_before: NOW, ..good.clone() }),
        ("end of validity", LeafProfile { not_after: NOW.plus(2 * DAY_MS), ..good.clone() }),
        ("subject common name", LeafProfile { subject: CertificateSubject::default(), ..good.clone() }),
        (
            "subject organization",
            LeafProfile {
                subject: CertificateSubject { organization: Some("x".into()), ..good.subject.clone() },
                ..good.clone()
            },
        ),
        ("extended key usage", LeafProfile { usage: LeafKeyUsage::Both, ..good.clone() }),
        ("subject alternative names", LeafProfile { names: good.names[1..].to_vec(), ..good.clone() }),
    ];
    for (what, profile) in cases {
        let error = lint::check(&der, &profile, &authority.certificate).expect_err(what).to_string();
        assert!(error.ends_with(what), "{error}");
    }
    // An authority with the same name but a different key.
    let impostor = self::authority(&signer)?;
    assert!(lint::check(&der, &good, &impostor.certificate).is_err());
    let long = LeafProfile { not_after: NOW.plus(11 * DAY_MS), ..good };
    let error = signer.sign(issuing, &long).expect_err("outlives its authority").to_string();
    assert!(error.contains("within the authority's"), "{error}");
    Ok(())
}

#[test]
fn a_cluster_authority_signs_nodes_below_its_root() -> Result<(), Box<dyn std::error::Error>> {
    let signer = signer()?;
    let bootstrapped = new_cluster_authority(&signer, "north", NOW)?;
    let authority = ClusterAuthority::open(signer, &bootstrapped.cluster)?;
    let key = GeneratedKey::new()?;
    let request = |role| ClusterCertificateRequest {
        role,
        name: "one",
        public_key: key.public(),
        now: NOW,
        ttl_ms: None,
    };
    for role in [ClusterRole::Replica, ClusterRole::Broker] {
        let chain = authority.issue(request(role))?;
        verify(&chain[0], &chain[1..], authority.root(), NOW)?;
        let peer = crate::PeerCertificate::read(&chain[0]).expect("a certificate");
        assert_eq!((peer.role, peer.name.as_str()), (Some(role), "one"));
        assert_eq!(peer.fingerprint, revoq_credentials::Fingerprint::of(&chain[0]));
    }
    let server =
        authority.issue_server("one", key.public(), vec![SubjectAltName::Dns("localhost".into())], NOW)?;
    assert!(verify(&server[0], &server[1..], authority.root(), NOW).is_err(), "not valid for client auth");
    let later = authority.issue_server("one", key.public(), Vec::new(), NOW.plus(365 * DAY_MS))?;
    let start = |der: &[u8]| revoq_credentials::expiry::Validity::of(der).map(|validity| validity.not_before);
    assert_eq!(start(&later[0]), start(&later[1]), "a device with a saved time must accept it");
    let ten_years = authority.issue(request(ClusterRole::Broker))?;
    assert!(verify(&ten_years[0], &ten_years[1..], authority.root(), NOW.plus(9 * 365 * DAY_MS)).is_ok());
    Ok(())
}

fn request(key: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "asked");
    params.subject_alt_names.push(SanType::DnsName("asked.example".try_into()?));
    Ok(params.serialize_request(key)?.der().to_vec())
}

fn refusal(csr: &[u8]) -> String {
    let error = VerifiedCsr::parse(csr).expect_err("refused");
    assert!(matches!(error, Error::Invalid { field: "csr", .. }), "{error}");
    error.to_string()
}

#[test]
fn requests_with_supported_keys_are_accepted_as_der_and_pem() -> Result<(), Box<dyn std::error::Error>> {
    let keys = [
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?,
        KeyPair::generate_for(&PKCS_ED25519)?,
        KeyPair::generate_for(&PKCS_RSA_SHA256)?,
    ];
    for key in &keys {
        let der = request(key)?;
        let csr = VerifiedCsr::parse(&der)?;
        assert_eq!(csr.common_name?.as_deref(), Some("asked"));
        assert_eq!(csr.names?, [SubjectAltName::Dns("asked.example".into())]);
        assert_eq!(csr.public_key.der_bytes(), key.der_bytes());
        for label in ["CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST"] {
            let text = pem::encode(label, &der);
            assert_eq!(VerifiedCsr::parse(text.as_bytes())?.public_key, csr.public_key);
        }
        let signer = signer()?;
        let authority = authority(&signer)?;
        let issuing =
            IssuingAuthority { certificate: &authority.certificate, sealed_key: &authority.sealed_key };
        let der = signer.sign(issuing, &leaf(csr.public_key)?)?;
        verify(&der, &[], &authority.certificate, NOW)?;
    }
    Ok(())
}

#[test]
fn bad_requests_are_refused() -> Result<(), Box<dyn std::error::Error>> {
    let good = request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let mut forged = good.clone();
    *forged.last_mut().expect("not empty") ^= 1;
    assert!(refusal(&forged).contains("signature"), "a forged signature");
    let trailing = [good.as_slice(), &[0]].concat();
    assert!(refusal(&trailing).contains("1 bytes after the request"));
    assert!(refusal(&good[..good.len() - 1]).contains("not a PKCS#10 request"));
    assert!(refusal(b"").contains("is needed"));
    assert!(refusal(b"nonsense").contains("not a PKCS#10 request"));
    assert!(refusal(&vec![0; CSR_BYTES_MAX + 1]).contains("at most 16384 bytes"));
    assert!(refusal(pem::encode("CERTIFICATE", &good).as_bytes()).contains("CERTIFICATE REQUEST"));
    let p521 = request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512)?)?;
    assert!(refusal(&p521).contains("csr `P-521` is not valid"));
    let mut reserved = CertificateParams::default();
    reserved.subject_alt_names.push(SanType::URI("urn:revoq:default:other".try_into()?));
    let reserved = reserved.serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    let names = VerifiedCsr::parse(reserved.der())?.names.expect_err("refused").to_string();
    assert!(names.contains("reserved for the control plane"), "{names}");
    Ok(())
}

/// A request as Windows creates them, with a legacy string type and a user principal name.
#[test]
fn unsupported_names_in_a_request_fail_only_when_used() -> Result<(), Box<dyn std::error::Error>> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, DnValue::TeletexString("Pump 7".try_into()?));
    let principal = (vec![1, 3, 6, 1, 4, 1, 311, 20, 2, 3], "pump@example.com".into());
    params.subject_alt_names.push(SanType::OtherName(principal));
    let csr = VerifiedCsr::parse(
        params.serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?.der(),
    )?;
    assert_eq!(csr.common_name?.as_deref(), Some("Pump 7"));
    let names = csr.names.expect_err("unsupported name type").to_string();
    assert!(names.contains("1.3.6.1.4.1.311.20.2.3") && names.contains("--san"), "{names}");
    Ok(())
}

/// The fixture is from `openssl req -new -newkey rsa:1024`, because our libraries cannot generate such a key.
#[test]
fn rsa_1024_is_refused_by_name() {
    let weak = include_str!("rsa1024.csr.pem");
    let message = refusal(weak.as_bytes());
    assert!(message.contains("RSA of 1024 bits") && message.contains("2048"), "{message}");
    let sha1 = include_str!("sha1.csr.pem");
    assert!(refusal(sha1.as_bytes()).contains("SHA-1"));
}

/// Returns a public key of every type whose signatures the TLS library can verify in a handshake.
fn usable_keys() -> Result<Vec<Vec<u8>>, Box<dyn std::error::Error>> {
    let kinds = [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &PKCS_ED25519,
        &PKCS_RSA_SHA256,
    ];
    let mut keys = Vec::new();
    for kind in kinds {
        keys.push(KeyPair::generate_for(kind)?.subject_public_key_info());
    }
    let sequence = |parts: &[&[u8]]| {
        let body = parts.concat();
        let length = u16::try_from(body.len()).expect("short").to_be_bytes();
        [&[0x30, 0x82][..], &length, &body].concat()
    };
    for (identifier, kind) in [
        (alg_id::ML_DSA_44, &ML_DSA_44_SIGNING),
        (alg_id::ML_DSA_65, &ML_DSA_65_SIGNING),
        (alg_id::ML_DSA_87, &ML_DSA_87_SIGNING),
    ] {
        let key = PqdsaKeyPair::generate(kind)?;
        let bits = key.public_key().as_ref();
        let length = u16::try_from(bits.len() + 1)?.to_be_bytes();
        let algorithm = [&[0x30, u8::try_from(identifier.as_ref().len())?][..], identifier.as_ref()].concat();
        keys.push(sequence(&[&algorithm, &[0x03, 0x82], &length, &[0], bits]));
    }
    Ok(keys)
}

#[test]
fn every_key_type_that_tls_verifies_can_be_registered() -> Result<(), Box<dyn std::error::Error>> {
    let keys = usable_keys()?;
    for spki in &keys {
        let (_, key) = SubjectPublicKeyInfo::from_der(spki).expect("a public key");
        assert!(x509::PublicKeyType::of(&key).can_authenticate(), "{}", x509::PublicKeyType::of(&key));
    }
    let verifiers = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    for verifier in verifiers.mapping.iter().flat_map(|(_, verifiers)| *verifiers) {
        let identifier = verifier.public_key_alg_id().as_ref().to_vec();
        let is_of = |key: &Vec<u8>| key.windows(identifier.len()).any(|part| part == identifier);
        assert!(keys.iter().any(is_of), "rustls supports a new key type: {verifier:?}");
    }
    Ok(())
}

#[test]
fn serial_numbers_are_positive_and_have_no_leading_zero() -> Result<(), Error> {
    for _ in 0..1_000 {
        let serial = random_serial()?;
        assert!((0x40..0x80).contains(&serial[0]), "{serial:?}");
    }
    Ok(())
}

#[test]
fn the_new_root_vouches_for_the_previous_keys_for_only_a_week() -> Result<(), Box<dyn std::error::Error>> {
    let signer = signer()?;
    let old = ClusterAuthority::open(signer.clone(), &new_cluster_authority(&signer, "north", NOW)?.cluster)?;
    let renewed = old.renew("north", NOW)?;
    let renewals = AuthorityRenewals { count: 1, previous: Some(renewed.previous), ..Default::default() };
    let new = ClusterAuthority::open(signer, &renewed.cluster)?.with_renewals(renewals);
    let role = ClusterRole::Replica;
    let public_key = GeneratedKey::new()?.public();
    let request = ClusterCertificateRequest { role, name: "one", public_key, now: NOW, ttl_ms: None };
    let first = old.issue(request)?.remove(0);

    let second = new.renew_node(revoq_credentials::NodeKind::Replica, &first, NOW)?;
    for anchor in [new.root(), new.issuing(), old.issuing()] {
        verify(&second[0], &second[1..], anchor, NOW)?;
    }
    let listener = new.issue_replica_server(&first, NOW, ListenerIssuer::Previous)?;
    for anchor in [new.root(), old.root(), old.issuing()] {
        verify(&listener[0], &listener[1..], anchor, NOW)?;
    }
    verify(&first, &listener[1..], new.root(), NOW.plus(6 * DAY_MS))?;
    assert!(verify(&first, &listener[1..], new.root(), NOW.plus(8 * DAY_MS)).is_err());
    assert!(
        verify(&first, &listener[1..], new.issuing(), NOW).is_err(),
        "nodes ignore the cross-certificate"
    );
    Ok(())
}
